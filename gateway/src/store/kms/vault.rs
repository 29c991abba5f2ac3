//! A client for the transit secrets engine of Vault and OpenBao.
//!
//! Vault generates a key-encryption key for each object, which seals the data key here. Unlike
//! `encrypt`, the `datakey` endpoint never creates a transit key, so a misspelled name fails.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_crypto::DataKey;
use enfilade_crypto::tls::http::HttpsClient;
use http::{HeaderValue, Request, StatusCode};
use http_body_util::Full;
use parking_lot::RwLock;
use serde::Deserialize;
use serde_json::json;

use super::{KmsError, check_name};

const MAX_RESPONSE_LEN: usize = 64 * 1024;

/// How to reach a transit secrets engine.
pub struct VaultSettings {
    /// The server's URL, such as `https://vault.example.com:8200`.
    pub address: String,
    /// The path at which the engine is mounted, usually `transit`.
    pub mount: String,
    /// The token, which needs `update` on `MOUNT/datakey/plaintext/*` and `MOUNT/decrypt/*`.
    pub token: String,
    /// The transit key for SSE-S3 and the default KMS key. Without one, they use the keyring.
    pub default_key: Option<String>,
    /// The time limit of one request.
    pub timeout: Duration,
    /// The HTTP client, which trusts the server's certificate.
    pub client: HttpsClient,
}

pub(super) struct Vault {
    base: String,
    token: RwLock<String>,
    default_key: Option<String>,
    timeout: Duration,
    client: HttpsClient,
    /// Whether the last connection failed, so that an outage is logged once.
    unreachable: AtomicBool,
}

#[derive(Default, Deserialize)]
struct Reply {
    data: Option<Data>,
    #[serde(default)]
    errors: Vec<String>,
}

#[derive(Deserialize)]
struct Data {
    plaintext: String,
    ciphertext: Option<String>,
}

impl Vault {
    pub(super) fn new(settings: VaultSettings) -> Self {
        let VaultSettings {
            address,
            mount,
            token,
            default_key,
            timeout,
            client,
        } = settings;
        let base = format!(
            "{}/v1/{}",
            address.trim_end_matches('/'),
            mount.trim_matches('/')
        );
        Self {
            base,
            token: RwLock::new(token),
            default_key,
            timeout,
            client,
            unreachable: AtomicBool::new(false),
        }
    }

    pub(super) fn default_key(&self) -> Option<&str> {
        self.default_key.as_deref()
    }

    pub(super) fn set_token(&self, token: String) {
        *self.token.write() = token;
    }

    /// Returns `name | newline | Vault's ciphertext | newline | sealed data key`.
    pub(super) async fn wrap(
        &self,
        name: &str,
        context: &[u8],
        key: &DataKey,
    ) -> Result<Vec<u8>, KmsError> {
        let data = self
            .call("datakey/plaintext", name, json!({ "bits": 256 }))
            .await?;
        let ciphertext = data
            .ciphertext
            .filter(|text| !text.is_empty() && !text.contains('\n'));
        let ciphertext = ciphertext.ok_or_else(|| failure(name, "its reply has no ciphertext"))?;
        let sealed = decode(name, &data.plaintext)?.seal(context, key.expose());
        Ok([format!("{name}\n{ciphertext}\n").as_bytes(), &sealed].concat())
    }

    pub(super) async fn unwrap_key(
        &self,
        context: &[u8],
        wrapped: &[u8],
    ) -> Result<DataKey, KmsError> {
        let mut fields = wrapped.splitn(3, |&byte| byte == b'\n');
        let mut text = || str::from_utf8(fields.next()?).ok();
        let (Some(name), Some(ciphertext), Some(sealed)) = (text(), text(), fields.next()) else {
            return Err(KmsError::Corrupt);
        };
        check_name(name).map_err(|_| KmsError::Corrupt)?;
        let data = match self
            .call("decrypt", name, json!({ "ciphertext": ciphertext }))
            .await
        {
            // The request is not at fault: the key existed when the object was written.
            Err(KmsError::NoSuchKey(_)) => Err(failure(name, "the key no longer exists")),
            other => other,
        }?;
        Ok(DataKey::from_opened(
            decode(name, &data.plaintext)?.open(context, sealed)?,
        )?)
    }

    async fn call(
        &self,
        operation: &str,
        name: &str,
        body: serde_json::Value,
    ) -> Result<Data, KmsError> {
        let mut token = HeaderValue::from_str(&self.token.read())
            .map_err(|_| failure(name, "the token contains invalid characters"))?;
        token.set_sensitive(true);
        let request = Request::post(format!("{}/{operation}/{name}", self.base))
            .header("x-vault-token", token)
            .header("x-vault-request", "true")
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body.to_string())))
            .map_err(|error| failure(name, error))?;
        let sent = tokio::time::timeout(self.timeout, self.client.send(request, MAX_RESPONSE_LEN));
        let response = sent
            .await
            .map_err(|_| failure(name, format_args!("no reply within {:?}", self.timeout)))?
            .map_err(|error| {
                // The cause names internal addresses, which S3 clients need not learn.
                if !self.unreachable.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%error, url = self.base, "cannot reach Vault");
                }
                failure(name, "the connection failed or its certificate was refused")
            })?;
        self.unreachable.store(false, Ordering::Relaxed);
        let status = response.status();
        let reply: Reply = serde_json::from_slice(response.body()).unwrap_or_default();
        let errors: String = reply.errors.join("; ").chars().take(200).collect();
        match reply.data {
            Some(data) if status.is_success() => Ok(data),
            _ if status == StatusCode::BAD_REQUEST && errors.contains("key not found") => {
                Err(KmsError::NoSuchKey(name.into()))
            }
            _ => Err(failure(
                name,
                format_args!("it answered {status} {errors:?}"),
            )),
        }
    }
}

impl fmt::Debug for Vault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vault")
            .field("base", &self.base)
            .finish_non_exhaustive()
    }
}

fn decode(name: &str, plaintext: &str) -> Result<DataKey, KmsError> {
    let key = STANDARD
        .decode(plaintext)
        .ok()
        .and_then(|key| DataKey::from_opened(key).ok());
    key.ok_or_else(|| failure(name, "its reply has no 256-bit key"))
}

fn failure(name: &str, cause: impl fmt::Display) -> KmsError {
    KmsError::Unavailable(format!(
        "cannot use the key {name:?} in Vault: {cause}; check that Vault is running and unsealed, \
         and that the gateway's token is valid"
    ))
}

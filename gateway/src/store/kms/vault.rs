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
use enfilade_meta::env::Env;
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::Full;
use parking_lot::{Mutex, RwLock};
use prometheus::IntGauge;
use serde::Deserialize;
use serde_json::json;

use super::{KmsError, check_name};

const MAX_RESPONSE_LEN: usize = 64 * 1024;

/// The pauses between the attempts of one request.
const RETRY_PAUSES_MS: [u64; 3] = [50, 200, 800];

/// The longest time between two renewals, and that after a failure.
const RENEWAL_PERIOD: Duration = Duration::from_secs(60);
const RENEWAL_RETRY: Duration = Duration::from_secs(5);

/// A failed request is reported until one succeeds, or for this long.
const FAULT_AGE_MAX: Duration = Duration::from_secs(600);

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
    /// The URL at which the token renews itself.
    renewal: String,
    /// Whether the token has been renewed before.
    is_renewable: AtomicBool,
    faults: Mutex<Faults>,
    env: Env,
    failing: IntGauge,
}

/// The causes for which the last request and the last renewal failed.
#[derive(Default)]
struct Faults {
    request: Option<(String, Duration)>,
    renewal: Option<String>,
}

impl Faults {
    fn cause(&self) -> Option<&String> {
        let request = self.request.as_ref().map(|(cause, _)| cause);
        request.or(self.renewal.as_ref())
    }
}

#[derive(Default, Deserialize)]
struct Reply {
    data: Option<Data>,
    #[serde(default)]
    errors: Vec<String>,
    auth: Option<Auth>,
}

impl Reply {
    fn errors(&self) -> String {
        self.errors.join("; ").chars().take(200).collect()
    }

    fn refusal(&self, status: StatusCode) -> String {
        format!("it answered {status} {:?}", self.errors())
    }
}

#[derive(Deserialize)]
struct Auth {
    lease_duration: u64,
}

#[derive(Deserialize)]
struct Data {
    plaintext: String,
    ciphertext: Option<String>,
}

impl Vault {
    pub(super) fn new(settings: VaultSettings, failing: IntGauge) -> Self {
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
            renewal: format!("{}/v1/auth/token/renew-self", address.trim_end_matches('/')),
            is_renewable: AtomicBool::new(false),
            faults: Mutex::default(),
            env: Env::real(),
            failing,
        }
    }

    pub(super) fn default_key(&self) -> Option<&str> {
        self.default_key.as_deref()
    }

    /// Returns whether the token differs from the previous one.
    pub(super) fn set_token(&self, token: &str) -> bool {
        let is_new = std::mem::replace(&mut *self.token.write(), token.to_owned()) != token;
        self.is_renewable.fetch_and(!is_new, Ordering::Relaxed);
        is_new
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
        let url = format!("{}/{operation}/{name}", self.base);
        let (outcome, is_fault) = match self.post(url, &body).await {
            Ok((
                status,
                Reply {
                    data: Some(data), ..
                },
            )) if status.is_success() => (Ok(data), false),
            // The key or the ciphertext is at fault, not the server or the token.
            Ok((StatusCode::BAD_REQUEST, reply)) if reply.errors().contains("key not found") => {
                return Err(KmsError::NoSuchKey(name.into()));
            }
            Ok((status, reply)) => (
                Err(reply.refusal(status)),
                status != StatusCode::BAD_REQUEST,
            ),
            Err(cause) => (Err(cause), true),
        };
        if is_fault || outcome.is_ok() {
            let now = Some(self.env.clock.now());
            self.note(|faults| faults.request = outcome.as_ref().err().cloned().zip(now));
        }
        outcome.map_err(|cause| failure(name, cause))
    }

    /// Renews the token, which also shows whether Vault works. Returns the pause that follows.
    pub(super) async fn renew(&self) -> Duration {
        let outcome = self.post(self.renewal.clone(), &json!({})).await;
        let lease = outcome.as_ref().ok().and_then(|it| it.1.auth.as_ref());
        let lease = lease.map(|auth| Duration::from_secs(auth.lease_duration));
        let was_renewed = self
            .is_renewable
            .fetch_or(lease.is_some(), Ordering::Relaxed);
        let fault = match outcome {
            // A token need not be renewable, or be allowed to renew itself.
            Ok((status, _)) if status.is_success() || status.is_client_error() && !was_renewed => {
                None
            }
            Ok((status, reply)) => Some(reply.refusal(status)),
            Err(cause) => Some(cause),
        };
        let pause = fault.as_ref().map_or(RENEWAL_PERIOD, |_| RENEWAL_RETRY);
        self.note(|faults| {
            faults.renewal = fault.map(|cause| format!("cannot renew the token: {cause}"));
            faults
                .request
                .take_if(|(_, at)| self.env.clock.now() > *at + FAULT_AGE_MAX);
        });
        let third = lease
            .filter(|lease| !lease.is_zero())
            .map(|lease| lease / 3);
        third.map_or(pause, |third| third.min(pause))
    }

    /// Checks the token without a key. A valid one may lack either permission, but hardly both.
    pub(super) async fn check_token(&self) -> Result<(), String> {
        for url in [self.renewal.clone(), format!("{}/decrypt/any", self.base)] {
            if self.post(url, &json!({})).await?.0 != StatusCode::FORBIDDEN {
                return Ok(());
            }
        }
        Err("it refuses the token; check that it is current, and may decrypt".to_owned())
    }

    /// The cause of its current failure.
    pub(super) fn fault(&self) -> Option<String> {
        self.faults.lock().cause().cloned()
    }

    fn note(&self, change: impl FnOnce(&mut Faults)) {
        let mut faults = self.faults.lock();
        change(&mut faults);
        if let Some(cause) = faults.cause().filter(|_| self.failing.get() == 0) {
            tracing::warn!(cause, url = self.base, "Vault is failing");
        }
        self.failing.set(faults.cause().is_some().into());
    }

    /// Sends a request, and repeats it after an error that usually passes.
    async fn post(
        &self,
        mut url: String,
        body: &serde_json::Value,
    ) -> Result<(StatusCode, Reply), String> {
        let attempts = async {
            let mut pauses = RETRY_PAUSES_MS.into_iter().map(Duration::from_millis);
            loop {
                let response = self.send(&url, body).await;
                let passes = response.as_ref().map_or(true, |response| {
                    matches!(
                        response.status().as_u16(),
                        307 | 412 | 429 | 500 | 502..=504
                    )
                });
                let Some(pause) = pauses.next().filter(|_| passes) else {
                    let response = response?;
                    let reply = serde_json::from_slice(response.body()).unwrap_or_default();
                    return Ok((response.status(), reply));
                };
                let active = response
                    .ok()
                    .and_then(|response| redirection(&url, &response));
                url = active.unwrap_or(url);
                tokio::time::sleep(pause).await;
            }
        };
        let late = |_| format!("no reply within {:?}", self.timeout);
        tokio::time::timeout(self.timeout, attempts)
            .await
            .map_err(late)?
    }

    async fn send(&self, url: &str, body: &serde_json::Value) -> Result<Response<Bytes>, String> {
        let mut token = HeaderValue::from_str(&self.token.read())
            .map_err(|_| "the token contains invalid characters")?;
        token.set_sensitive(true);
        let request = Request::post(url)
            .header("x-vault-token", token)
            .header("x-vault-request", "true")
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body.to_string())))
            .map_err(|error| error.to_string())?;
        let sent = self.client.send(request, MAX_RESPONSE_LEN).await;
        if let (false, Err(error)) = (
            self.unreachable.swap(sent.is_err(), Ordering::Relaxed),
            &sent,
        ) {
            tracing::warn!(%error, url = self.base, "cannot reach Vault");
        }
        // The cause names internal addresses, which S3 clients need not learn.
        sent.map_err(|_| "the connection failed or its certificate was refused".to_owned())
    }
}

/// The active server that a standby names. The token goes to another host only over TLS.
fn redirection(url: &str, response: &Response<Bytes>) -> Option<String> {
    let location = response.headers().get(http::header::LOCATION)?;
    let (old, new): (Uri, Uri) = (url.parse().ok()?, location.to_str().ok()?.parse().ok()?);
    let is_safe = match (old.scheme_str()?, new.scheme_str()?) {
        ("https", scheme) => scheme == "https",
        _ => old.host() == new.host(),
    };
    (is_safe && response.status() == StatusCode::TEMPORARY_REDIRECT).then(|| new.to_string())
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

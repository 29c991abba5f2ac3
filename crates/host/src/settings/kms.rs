//! The external key management service: the `[kms]` section and the `--vault-*` flags.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use enfilade_crypto::tls::client;
use enfilade_crypto::tls::http::HttpsClient;
use enfilade_crypto::tls::http::proxy::Proxy;
use enfilade_gateway::kms::{self, VaultSettings};
use http::Uri;
use serde::{Deserialize, Serialize};

use crate::files;

/// The variable that holds the token if no file is given.
const TOKEN_VARIABLE: &str = "VAULT_TOKEN";

/// The time limit of a request to Vault.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A transit secrets engine of Vault or OpenBao.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KmsConfig {
    /// The server's URL.
    pub address: String,
    /// A file with the token; defaults to the variable `VAULT_TOKEN`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// The mount path of the engine; defaults to `transit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount: Option<String>,
    /// A PEM file with CA certificates to trust besides the system's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_cert: Option<PathBuf>,
    /// The transit key for SSE-S3 and the default KMS key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The URL of an HTTP proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
}

/// The Vault flags of `up`.
#[derive(Debug, Clone, Args)]
pub struct VaultFlags {
    /// URL of a Vault or OpenBao server whose transit keys serve SSE-KMS.
    #[arg(long, value_name = "URL")]
    vault_address: Option<String>,
    /// File with the Vault token, reread while running [default: the variable VAULT_TOKEN].
    #[arg(long, value_name = "FILE", requires = "vault_address")]
    vault_token_file: Option<PathBuf>,
    /// Mount path of the transit engine [default: transit].
    #[arg(long, value_name = "PATH", requires = "vault_address")]
    vault_mount: Option<String>,
    /// PEM file with the CA certificate of the Vault server.
    #[arg(long, value_name = "FILE", requires = "vault_address")]
    vault_ca_cert: Option<PathBuf>,
    /// Transit key for SSE-S3 and the default KMS key [default: the cluster keyring].
    #[arg(long, value_name = "NAME", requires = "vault_address")]
    vault_key: Option<String>,
    /// HTTP proxy for the requests to Vault, such as http://proxy:3128.
    #[arg(long, value_name = "URL", requires = "vault_address")]
    vault_proxy: Option<String>,
}

impl VaultFlags {
    /// Returns the equivalent `[kms]` section, if Vault is used.
    pub fn config(&self) -> Option<KmsConfig> {
        Some(KmsConfig {
            address: self.vault_address.clone()?,
            token_file: self.vault_token_file.clone(),
            mount: self.vault_mount.clone(),
            ca_cert: self.vault_ca_cert.clone(),
            key: self.vault_key.clone(),
            proxy: self.vault_proxy.clone(),
        })
    }
}

impl KmsConfig {
    /// Resolves relative paths against `base`.
    pub fn anchor(&mut self, base: &Path) {
        for path in self.token_file.iter_mut().chain(&mut self.ca_cert) {
            *path = base.join(&*path);
        }
    }

    /// Validates the settings and reads the files that they name. It does not contact the server.
    ///
    /// # Errors
    /// Names the invalid setting.
    pub fn load(&self) -> Result<VaultSettings> {
        let settings = self.connect(&self.read_ca()?, String::new())?;
        let token = self.read_token()?;
        Ok(VaultSettings { token, ..settings })
    }

    fn mount(&self) -> &str {
        self.mount.as_deref().unwrap_or("transit").trim_matches('/')
    }

    /// The URL of the transit engine, which is the same for all its spellings.
    pub fn engine(&self) -> String {
        format!("{}/v1/{}", self.address.trim_end_matches('/'), self.mount())
    }

    /// The certificates in `ca_cert`; empty without that file.
    ///
    /// # Errors
    /// When it is unreadable or malformed.
    pub fn read_ca(&self) -> Result<String> {
        let read = self.ca_cert.as_deref().map(client::read).transpose();
        let read = read.context("invalid --vault-ca-cert (kms.ca_cert)")?;
        Ok(read.unwrap_or_default())
    }

    /// Like [`Self::load`], with the contents of the files.
    ///
    /// # Errors
    /// Names the invalid setting.
    pub fn connect(&self, ca_pem: &str, token: String) -> Result<VaultSettings> {
        let uri = self.address.parse::<Uri>().ok().filter(|uri| {
            let plain_host = uri
                .authority()
                .is_some_and(|host| !host.as_str().contains('@'));
            let scheme = matches!(uri.scheme_str(), Some("http" | "https"));
            scheme && plain_host && uri.query().is_none()
        });
        let uri = uri.context(
            "invalid --vault-address (kms.address): use the form https://host:port, without \
             credentials",
        )?;
        if crate::settings::tls::is_exposed(&uri) {
            tracing::warn!("the Vault address uses HTTP: keys cross the network unencrypted");
        }
        let mount = self.mount();
        let checked = mount.split('/').try_for_each(kms::check_name);
        checked.map_err(|_| {
            anyhow!("invalid --vault-mount (kms.mount) {mount:?}: use a path such as `transit`")
        })?;
        let checked = self.key.as_deref().map_or(Ok(()), kms::check_name);
        checked.map_err(|why| anyhow!("invalid --vault-key (kms.key): {why}"))?;
        let proxy = self.proxy.as_deref().map(str::parse::<Proxy>).transpose();
        let proxy = proxy.context("invalid --vault-proxy (kms.proxy)")?;
        ensure!(
            proxy.is_none() || uri.scheme_str() == Some("https"),
            "invalid --vault-proxy (kms.proxy): over HTTP, the proxy could read the token and the \
             keys; use an https address for Vault"
        );
        let client = client::config_from_pem(ca_pem).map(HttpsClient::trusting);
        let client = client.context("invalid --vault-ca-cert (kms.ca_cert)")?;
        Ok(VaultSettings {
            address: self.address.clone(),
            mount: mount.to_owned(),
            token,
            default_key: self.key.clone(),
            timeout: REQUEST_TIMEOUT,
            client: client.through(proxy.as_ref()),
        })
    }

    /// Reads the current token.
    ///
    /// # Errors
    /// When there is none, or it is malformed.
    pub fn read_token(&self) -> Result<String> {
        let (text, source) = match &self.token_file {
            Some(path) => (files::read_if_there(path)?, path.display().to_string()),
            None => (
                std::env::var(TOKEN_VARIABLE).ok(),
                TOKEN_VARIABLE.to_owned(),
            ),
        };
        let text = text.with_context(|| {
            format!(
                "cannot read the Vault token: {source} does not exist; set --vault-token-file \
                 (kms.token_file) or {TOKEN_VARIABLE}"
            )
        })?;
        let token = text.trim();
        ensure!(
            !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()),
            "cannot read the Vault token: {source} must contain the token and nothing else"
        );
        Ok(token.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_setting_is_named_and_a_token_is_read_as_editors_save_it() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("token"), "\u{feff}hvs.token\r\n").unwrap();
        std::fs::write(folder.path().join("two"), "hvs.one\nhvs.two").unwrap();
        let load = |text: &str| {
            let mut config: KmsConfig = toml::from_str(text).unwrap();
            config.anchor(folder.path());
            config
                .load()
                .map(|settings| settings.token)
                .map_err(|error| format!("{error:#}"))
        };
        let address = "address = 'http://127.0.0.1:8200'";
        assert_eq!(
            load(&format!("{address}\ntoken_file = 'token'")).unwrap(),
            "hvs.token"
        );
        for (text, named) in [
            ("address = 'vault:8200'".to_owned(), "kms.address"),
            (
                "address = 'https://user:hvs.secret@vault'".to_owned(),
                "kms.address",
            ),
            (format!("{address}\nmount = '../sys'"), "kms.mount"),
            (format!("{address}\nkey = 'a/b'"), "kms.key"),
            (
                format!("{address}\nproxy = 'http://a:hvs.b@p'"),
                "kms.proxy",
            ),
            (format!("{address}\nproxy = 'http://p:1'"), "use an https"),
            (format!("{address}\nca_cert = 'token'"), "kms.ca_cert"),
            (format!("{address}\ntoken_file = 'none'"), "kms.token_file"),
            (format!("{address}\ntoken_file = 'two'"), "nothing else"),
        ] {
            let error = load(&text).unwrap_err();
            assert!(error.contains(named) && !error.contains("hvs."), "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn vault_is_reached_through_its_proxy() {
        enfilade_meta::testing::pace();
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("token"), "hvs.token").unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let text = format!("address = 'https://{at}'\nproxy = 'http://{at}'\ntoken_file = 'token'");
        let mut config: KmsConfig = toml::from_str(&text).unwrap();
        config.anchor(folder.path());
        let vault = config.load().unwrap();
        let request = http::Request::get(&vault.address).body(Default::default());
        let hang_up = async { drop(listener.accept().await) };
        let (sent, ()) = tokio::join!(vault.client.send(request.unwrap(), 0), hang_up);
        let error = sent.unwrap_err().to_string();
        assert!(error.contains(&format!("the proxy http://{at}")), "{error}");
    }
}

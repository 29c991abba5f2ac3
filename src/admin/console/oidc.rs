//! The console as a client of an OpenID Connect provider: the authorization code flow with PKCE.

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use enfilade_core::api::document::{DocumentKey, Documents};
use enfilade_core::env;
use enfilade_crypto::Keyring;
use enfilade_crypto::tls::http::HttpsClient;
use enfilade_host::settings::tls::is_exposed;
use enfilade_iam::OidcProvider;
use http::header::CONTENT_TYPE;
use http::{Request, Uri};
use http_body_util::Full;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::s3_request::encode;

/// The kind of [`Settings`] documents, which have their provider's name. They require level 3.
pub(crate) const KIND: &str = "console-login";

const RESPONSE_MAX: usize = 256 << 10;

/// The sign-in through one provider. The client id is the provider's first audience.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    /// A user gets the first of these roles that trusts the token.
    pub(crate) roles: Vec<String>,
    /// Scopes besides `openid`, `profile` and `email`.
    pub(crate) scopes: Vec<String>,
    /// The client secret, sealed with [`secret_context`], in hexadecimal.
    pub(crate) sealed_secret: Option<String>,
}

pub(crate) fn secret_context(provider: &OidcProvider) -> Vec<u8> {
    format!("{KIND}:{}", provider.id).into_bytes()
}

impl Settings {
    pub(crate) fn of(documents: &Documents, provider: &str) -> Option<Self> {
        let document = documents.get(&DocumentKey::cluster(KIND, provider))?;
        serde_json::from_slice(&document.body).ok()
    }
}

/// One sign-in. The browser keeps the verifier, so any process can finish what another began.
pub(crate) struct Flow<'a> {
    pub(crate) provider: &'a OidcProvider,
    pub(crate) settings: &'a Settings,
    pub(crate) redirect_uri: String,
    pub(crate) verifier: &'a str,
}

impl Flow<'_> {
    /// The page of the provider that the browser opens.
    pub(crate) async fn authorization_url(&self, state: &str) -> Result<String> {
        let endpoint = self.endpoint("authorization_endpoint").await?;
        let scopes = ["openid profile email".to_owned()].into_iter();
        let scope = Vec::from_iter(scopes.chain(self.settings.scopes.clone())).join(" ");
        let query = self.form(&[
            ("response_type", "code"),
            ("scope", &scope),
            ("state", state),
            ("nonce", &self.challenge()),
            ("code_challenge", &self.challenge()),
            ("code_challenge_method", "S256"),
        ]);
        let separator = if endpoint.query().is_some() { '&' } else { '?' };
        Ok(format!("{endpoint}{separator}{query}"))
    }

    /// Exchanges the provider's code for an ID token, whose signature STS must still verify.
    pub(crate) async fn id_token(&self, keyring: &Keyring, code: &str) -> Result<String> {
        let open = |sealed| {
            anyhow::Ok(keyring.open(&secret_context(self.provider), &hex::decode(sealed)?)?)
        };
        let secret = self.settings.sealed_secret.as_ref().map(open).transpose();
        let secret = secret.context("cannot read the client secret")?;
        let secret = secret.as_deref().map(String::from_utf8_lossy);
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", self.verifier),
        ];
        fields.extend(secret.as_deref().map(|secret| ("client_secret", secret)));
        let request = Request::post(self.endpoint("token_endpoint").await?)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let reply = fetch(request.body(self.form(&fields).into())?).await?;
        let token = reply["id_token"].as_str();
        let token = token.context("the provider returned no ID token")?;
        let claims = unverified_claims(token);
        ensure!(
            claims["nonce"] == self.challenge() && claims["iss"] == self.provider.issuer,
            "the ID token belongs to another sign-in"
        );
        Ok(token.to_owned())
    }

    fn challenge(&self) -> String {
        URL_SAFE_NO_PAD.encode(Sha256::digest(self.verifier))
    }

    /// Encodes the fields, and those that identify the console.
    fn form(&self, fields: &[(&str, &str)]) -> String {
        let client_id = self.provider.audiences.first().map_or("", String::as_str);
        let own = [
            ("client_id", client_id),
            ("redirect_uri", &self.redirect_uri),
        ];
        form(&[&own, fields].concat())
    }

    async fn endpoint(&self, name: &str) -> Result<Uri> {
        let issuer = self.provider.issuer.trim_end_matches('/');
        let request = Request::get(format!("{issuer}/.well-known/openid-configuration"));
        let document = fetch(request.body(Full::default())?).await?;
        let url = document[name].as_str().and_then(|url| url.parse().ok());
        let is_protected =
            |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && !is_exposed(url);
        let url = url.filter(is_protected);
        url.with_context(|| format!("the provider publishes no {name} with https"))
    }
}

fn unverified_claims(token: &str) -> Value {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap_or_default());
    serde_json::from_slice(&claims.unwrap_or_default()).unwrap_or_default()
}

/// The token's subject in the characters that STS allows, so that the audit log names the person.
pub(crate) fn session_name(token: &str) -> String {
    let claims = unverified_claims(token);
    let subject = claims["sub"].as_str().unwrap_or_default().chars().take(64);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "+=,.@_-".contains(c);
    let name = String::from_iter(subject.map(|c| if is_allowed(c) { c } else { '_' }));
    format!("{name:_<2}")
}

pub(crate) fn form(fields: &[(&str, &str)]) -> String {
    let pair = |(name, value): &(&str, &str)| format!("{name}={}", encode(value));
    Vec::from_iter(fields.iter().map(pair)).join("&")
}

async fn fetch(request: Request<Full<bytes::Bytes>>) -> Result<Value> {
    static CLIENT: tokio::sync::OnceCell<HttpsClient> = tokio::sync::OnceCell::const_new();
    let create = || async { anyhow::Ok(env::spawn_blocking(|| HttpsClient::new(None)).await??) };
    let response = CLIENT
        .get_or_try_init(create)
        .await?
        .send(request, RESPONSE_MAX)
        .await;
    let response = response.context("cannot reach the provider")?;
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    if !response.status().is_success() {
        let cause = body["error"].as_str().unwrap_or_default();
        bail!("the provider answered {} {cause:.100}", response.status());
    }
    Ok(body)
}

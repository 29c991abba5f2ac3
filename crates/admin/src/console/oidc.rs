//! The console as a client of an OpenID Connect provider: the authorization code flow with PKCE.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use enfilade_crypto::Keyring;
use enfilade_crypto::tls::http::HttpsClient;
use enfilade_crypto::tls::http::proxy::Proxy;
use enfilade_host::settings::tls::is_exposed;
use enfilade_iam::OidcProvider;
use enfilade_meta::api::document::from_json;
use enfilade_meta::env;
use enfilade_meta::typed_document;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Request, StatusCode, Uri};
use http_body_util::Full;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::s3_request::encode;
use crate::model::identity::ClientAuth;

/// The kind of [`Settings`] documents, which have their provider's name.
pub(crate) const KIND: &str = "console-login";

const RESPONSE_MAX: usize = 256 << 10;

/// The most characters of a provider's error that are shown.
const QUOTE_MAX: usize = 400;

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
    /// Overrides discovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) auth: Option<ClientAuth>,
}

typed_document!(Settings, KIND, from_json);

pub(crate) fn secret_context(provider: &OidcProvider) -> Vec<u8> {
    format!("{KIND}:{}", provider.id).into_bytes()
}

impl Settings {}

/// One sign-in. The browser keeps the verifier, so any process can finish what another began.
pub(crate) struct Flow<'a> {
    pub(crate) provider: &'a OidcProvider,
    pub(crate) settings: &'a Settings,
    pub(crate) proxy: Option<&'a Proxy>,
    pub(crate) redirect_uri: String,
    pub(crate) verifier: &'a str,
}

impl Flow<'_> {
    /// The page of the provider that the browser opens.
    pub(crate) async fn authorization_url(&self, state: &str) -> Result<String> {
        let endpoint = endpoint(&self.discover().await?, "authorization_endpoint")?;
        let scopes = ["openid profile email".to_owned()].into_iter();
        let scope = Vec::from_iter(scopes.chain(self.settings.scopes.clone())).join(" ");
        let query = form(&[
            ("client_id", self.client_id()),
            ("redirect_uri", &self.redirect_uri),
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
        let secret = secret.as_deref();
        let request = self.token_request(&self.discover().await?, code, secret)?;
        let (status, reply) = self.fetch(request).await?;
        // Some providers refuse with the status 200.
        let token = reply["id_token"].as_str().filter(|_| status.is_success());
        let token = token.with_context(|| self.refusal(status, &reply, secret))?;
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

    fn client_id(&self) -> &str {
        self.provider.audiences.first().map_or("", String::as_str)
    }

    /// The credentials of `client_secret_basic`. RFC 6749, section 2.3.1, escapes both parts.
    fn basic(&self, secret: &str) -> String {
        STANDARD.encode(format!("{}:{}", encode(self.client_id()), encode(secret)))
    }

    fn token_request(
        &self,
        discovery: &Value,
        code: &str,
        secret: Option<&str>,
    ) -> Result<Request<Full<Bytes>>> {
        let mut request = Request::post(endpoint(discovery, "token_endpoint")?)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut fields = vec![
            ("redirect_uri", self.redirect_uri.as_str()),
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", self.verifier),
        ];
        let auth = self
            .settings
            .auth
            .unwrap_or_else(|| offered_auth(discovery));
        if let (Some(secret), ClientAuth::Basic) = (secret, auth) {
            let mut value = HeaderValue::try_from(format!("Basic {}", self.basic(secret)))?;
            value.set_sensitive(true);
            request = request.header(AUTHORIZATION, value);
        } else {
            fields.push(("client_id", self.client_id()));
            fields.extend(secret.map(|secret| ("client_secret", secret)));
        }
        Ok(request.body(form(&fields).into())?)
    }

    /// Explains a reply without an ID token. Anyone can begin a sign-in and read this, so a secret
    /// that the provider repeats is removed.
    fn refusal(&self, status: StatusCode, reply: &Value, secret: Option<&str>) -> String {
        let parts = ["error", "error_description"].map(|name| reply[name].as_str());
        let mut quote = Vec::from_iter(parts.into_iter().flatten()).join(": ");
        if let Some(secret) = secret.filter(|secret| !secret.is_empty()) {
            for spelling in [self.basic(secret), encode(secret), secret.to_owned()] {
                quote = quote.replace(&spelling, "***");
            }
        }
        let plain = |c: char| if c.is_control() { ' ' } else { c };
        let quote = String::from_iter(quote.chars().take(QUOTE_MAX).map(plain));
        let advice = match reply["error"].as_str() {
            Some("invalid_client") => {
                "; check the client id, the secret and --console-auth of `enfilade oidc add`"
            }
            _ => "",
        };
        match quote.is_empty() {
            true => format!("the provider answered {status} without an ID token"),
            false => format!("the provider answered {status} ({quote}){advice}"),
        }
    }

    async fn discover(&self) -> Result<Value> {
        let issuer = self.provider.issuer.trim_end_matches('/');
        let url = format!("{issuer}/.well-known/openid-configuration");
        let request = Request::get(&url).body(Full::default())?;
        let (status, document) = self.fetch(request).await?;
        ensure!(
            status.is_success(),
            "the provider answered {status} for {url}; check its issuer in `enfilade oidc list`"
        );
        Ok(document)
    }

    async fn fetch(&self, request: Request<Full<Bytes>>) -> Result<(StatusCode, Value)> {
        static CLIENT: tokio::sync::OnceCell<HttpsClient> = tokio::sync::OnceCell::const_new();
        let create =
            || async { anyhow::Ok(env::spawn_blocking(|| HttpsClient::new(None)).await??) };
        let client = CLIENT.get_or_try_init(create).await?.through(self.proxy);
        let response = client.send(request, RESPONSE_MAX).await;
        let response = response.context("cannot reach the provider")?;
        let body = serde_json::from_slice(response.body()).unwrap_or_default();
        Ok((response.status(), body))
    }
}

fn endpoint(discovery: &Value, name: &str) -> Result<Uri> {
    let url = discovery[name].as_str().and_then(|url| url.parse().ok());
    let is_protected =
        |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && !is_exposed(url);
    let url = url.filter(is_protected);
    url.with_context(|| format!("the provider publishes no {name} with https"))
}

/// Prefers the form, also without a list, where OpenID Connect's default is the header: a provider
/// may enforce the method of a client's registration, and existing ones name the form.
fn offered_auth(discovery: &Value) -> ClientAuth {
    let methods = discovery["token_endpoint_auth_methods_supported"].as_array();
    let offers = |name: &str| methods.is_some_and(|all| all.contains(&Value::from(name)));
    match offers("client_secret_basic") && !offers("client_secret_post") {
        true => ClientAuth::Basic,
        false => ClientAuth::Post,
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

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use serde_json::json;

    use super::ClientAuth::{Basic, Post};
    use super::*;

    const SECRET: &str = "s +";
    /// `a%3Ab:s%20%2B`
    const BASIC: &str = "YSUzQWI6cyUyMCUyQg==";

    fn with_flow<T>(auth: Option<ClientAuth>, run: impl FnOnce(&Flow<'_>) -> T) -> T {
        run(&Flow {
            provider: &OidcProvider {
                audiences: vec!["a:b".to_owned()],
                ..OidcProvider::default()
            },
            settings: &Settings {
                roles: Vec::new(),
                scopes: Vec::new(),
                sealed_secret: None,
                auth,
            },
            proxy: None,
            redirect_uri: "back".to_owned(),
            verifier: "v",
        })
    }

    #[tokio::test(start_paused = true)]
    async fn the_secret_goes_in_the_form_unless_discovery_or_the_setting_says_otherwise() {
        let (post, basic) = ("client_secret_post", "client_secret_basic");
        let (in_form, in_header) = ("&client_id=a%3Ab&client_secret=s%20%2B", "");
        for (methods, auth, secret, rest) in [
            (Value::Null, None, Some(SECRET), in_form),
            (json!([basic, post]), None, Some(SECRET), in_form),
            (json!(["private_key_jwt"]), None, Some(SECRET), in_form),
            (json!([basic]), None, Some(SECRET), in_header),
            (json!([basic]), Some(Post), Some(SECRET), in_form),
            (json!([basic, post]), Some(Basic), Some(SECRET), in_header),
            (json!([basic]), None, None, "&client_id=a%3Ab"),
        ] {
            let discovery = json!({
                "token_endpoint": "https://issuer.test/token",
                "token_endpoint_auth_methods_supported": methods,
            });
            let request = with_flow(auth, |flow| flow.token_request(&discovery, "c", secret));
            let (head, body) = request.unwrap().into_parts();
            let header = head.headers.get(AUTHORIZATION);
            assert_eq!(
                header.map(|value| value.to_str().unwrap().to_owned()),
                (rest == in_header).then(|| format!("Basic {BASIC}"))
            );
            let start = "redirect_uri=back&grant_type=authorization_code&code=c&code_verifier=v";
            let body = body.collect().await.unwrap().to_bytes();
            assert_eq!(body, format!("{start}{rest}"));
        }
    }

    #[test]
    fn a_refusal_quotes_the_provider_in_one_bounded_line_without_the_secret() {
        let shown = |reply: Value| {
            with_flow(None, |flow| {
                flow.refusal(StatusCode::BAD_REQUEST, &reply, Some(SECRET))
            })
        };
        let echo = format!("not\n{SECRET}, s%20%2B or {BASIC}");
        let text = shown(json!({"error": "invalid_client", "error_description": echo}));
        assert!(
            text.contains("(invalid_client: not ***, *** or ***)"),
            "{text}"
        );
        assert!(text.contains("--console-auth"), "{text}");
        assert!(shown(json!({"error_description": "x".repeat(9000)})).len() < 2 * QUOTE_MAX);
        assert!(shown(json!([])).ends_with("400 Bad Request without an ID token"));
    }
}

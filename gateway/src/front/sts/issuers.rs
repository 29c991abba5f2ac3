//! Fetches and caches the signing keys of OpenID Connect issuers.
//!
//! Anyone can send a token, so a token never decides which address is contacted, and cannot cause
//! more than one fetch per issuer in [`REFETCH_MIN`].

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_crypto::tls::http::HttpsClient;
use enfilade_crypto::tls::http::proxy::Proxy;
use enfilade_meta::env::{Env, spawn_blocking};
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use jsonwebtoken::jwk::Jwk;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::OnceCell;

/// The shortest time between two fetches from one issuer.
const REFETCH_MIN: Duration = Duration::from_secs(10);

/// Keys of this age are fetched again.
const FRESH_MAX: Duration = Duration::from_secs(5 * 60);

/// Keys of this age are not trusted, even if the issuer cannot be reached.
const STALE_MAX: Duration = Duration::from_secs(60 * 60);

/// The longest discovery document or key set.
const DOCUMENT_LEN_MAX: usize = 256 << 10;

/// A registered issuer.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Issuer {
    pub(super) url: String,
    /// The address of its keys, if it is not to be discovered.
    pub(super) jwks_url: Option<String>,
    pub(super) proxy: Option<Proxy>,
}

/// Fetches JSON documents.
#[async_trait]
pub(super) trait Transport: Send + Sync {
    async fn get(&self, url: &Uri, proxy: Option<&Proxy>) -> Result<Value, String>;
}

/// The transport of a gateway. It trusts the system's roots and follows no redirects.
#[derive(Default)]
pub(super) struct Https(OnceCell<HttpsClient>);

#[async_trait]
impl Transport for Https {
    async fn get(&self, url: &Uri, proxy: Option<&Proxy>) -> Result<Value, String> {
        let client = self.0.get_or_try_init(|| async {
            let client = spawn_blocking(|| HttpsClient::new(None)).await;
            let client = client.map_err(|error| error.to_string())?;
            client.map_err(|error| error.to_string())
        });
        let mut request = Request::new(Full::new(Bytes::new()));
        *request.uri_mut() = url.clone();
        let client = client.await?.through(proxy);
        let response = client.send(request, DOCUMENT_LEN_MAX).await;
        let response = response.map_err(|error| error.to_string())?;
        if response.status() != StatusCode::OK {
            return Err(format!("{url} returned {}", response.status()));
        }
        serde_json::from_slice(response.body()).map_err(|error| format!("{url}: {error}"))
    }
}

/// The keys of all issuers.
pub(super) struct KeyCache {
    transport: Box<dyn Transport>,
    entries: Mutex<HashMap<Issuer, Arc<Entry>>>,
}

#[derive(Default)]
struct Entry {
    /// The last keys that were fetched, and when.
    keys: Mutex<Option<(Arc<[Jwk]>, Duration)>>,
    /// When the last fetch ended. Locked during a fetch.
    attempted: Arc<tokio::sync::Mutex<Option<Duration>>>,
}

impl Entry {
    fn younger_than(&self, age: Duration, now: Duration) -> Option<Arc<[Jwk]>> {
        let (keys, fetched) = self.keys.lock().clone()?;
        (now.saturating_sub(fetched) < age).then_some(keys)
    }
}

impl KeyCache {
    pub(super) fn new(transport: impl Transport + 'static) -> Self {
        Self {
            transport: Box::new(transport),
            entries: Mutex::default(),
        }
    }

    /// The keys of an issuer, fetched again if they are old or lack `key_id`. `None` when the
    /// issuer has not delivered any for [`STALE_MAX`].
    pub(super) async fn keys(
        self: &Arc<Self>,
        env: &Env,
        issuer: Issuer,
        key_id: Option<&str>,
    ) -> Option<Arc<[Jwk]>> {
        let entry = Arc::clone(self.entries.lock().entry(issuer.clone()).or_default());
        let is_named = |key: &Jwk| key_id.is_none() || key.common.key_id.as_deref() == key_id;
        let fresh = entry.younger_than(FRESH_MAX, env.clock.now());
        if let Some(keys) = fresh.filter(|keys| keys.iter().any(is_named)) {
            return Some(keys);
        }
        let mut attempted = Arc::clone(&entry.attempted).lock_owned().await;
        let now = env.clock.now();
        if attempted.is_none_or(|then| now.saturating_sub(then) >= REFETCH_MIN) {
            let (cache, entry, env) = (Arc::clone(self), Arc::clone(&entry), env.clone());
            // In a task, so that a client cannot cancel the fetch for all others by disconnecting.
            let fetch = tokio::spawn(async move {
                match cache.fetch(&issuer).await {
                    Ok(keys) => *entry.keys.lock() = Some((keys, now)),
                    Err(cause) => tracing::warn!(
                        issuer = issuer.url,
                        ?cause,
                        "cannot fetch the signing keys of an OpenID Connect issuer"
                    ),
                }
                attempted.replace(env.clock.now());
            });
            fetch.await.ok()?;
        }
        entry.younger_than(STALE_MAX, env.clock.now())
    }

    async fn fetch(&self, issuer: &Issuer) -> Result<Arc<[Jwk]>, String> {
        let url = match &issuer.jwks_url {
            Some(url) => protected(url)?,
            None => self.discover(issuer).await?,
        };
        let document = self.transport.get(&url, issuer.proxy.as_ref()).await?;
        key_set(&document).ok_or_else(|| format!("{url} has no list named keys"))
    }

    async fn discover(&self, issuer: &Issuer) -> Result<Uri, String> {
        let base = issuer.url.trim_end_matches('/');
        let url = protected(&format!("{base}/.well-known/openid-configuration"))?;
        let document = self.transport.get(&url, issuer.proxy.as_ref()).await?;
        if document["issuer"]
            .as_str()
            .map(|url| url.trim_end_matches('/'))
            != Some(base)
        {
            return Err(format!("{url} describes another issuer"));
        }
        let keys = document["jwks_uri"].as_str();
        let keys = protected(keys.ok_or_else(|| format!("{url} has no jwks_uri"))?)?;
        if (keys.scheme(), keys.authority()) != (url.scheme(), url.authority()) {
            return Err(format!(
                "the keys are on another server. To trust it, register the issuer with \
                 --jwks-url {keys}"
            ));
        }
        Ok(keys)
    }
}

/// The keys of a JSON Web Key Set. One of an unknown type does not disable the others.
pub(super) fn key_set(document: &Value) -> Option<Arc<[Jwk]>> {
    let known = |key: &Value| serde_json::from_value(key.clone()).ok();
    Some(
        document["keys"]
            .as_array()?
            .iter()
            .filter_map(known)
            .collect(),
    )
}

/// Parses a URL that uses HTTPS, or HTTP on loopback.
fn protected(text: &str) -> Result<Uri, String> {
    let url = Uri::try_from(text).map_err(|error| format!("{text}: {error}"))?;
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match url.scheme_str() {
        Some("https") => Ok(url),
        Some("http") if is_loopback => Ok(url),
        _ => Err(format!("{text} must use https")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const URL: &str = "https://issuer.test";
    const DISCOVERY: &str = "https://issuer.test/.well-known/openid-configuration";
    const KEYS: &str = "https://issuer.test/keys";

    /// Documents in memory, and the URLs that were requested.
    #[derive(Clone, Default)]
    struct Site {
        documents: Arc<Mutex<HashMap<String, Value>>>,
        requests: Arc<Mutex<Vec<String>>>,
    }

    #[async_trait]
    impl Transport for Site {
        async fn get(&self, url: &Uri, _: Option<&Proxy>) -> Result<Value, String> {
            self.requests.lock().push(url.to_string());
            let found = self.documents.lock().get(&url.to_string()).cloned();
            found.ok_or_else(|| "not found".to_owned())
        }
    }

    impl Site {
        fn with(discovery: Value) -> (Self, Arc<KeyCache>) {
            let site = Self::default();
            site.documents
                .lock()
                .insert(DISCOVERY.to_owned(), discovery);
            site.publish("one");
            (site.clone(), Arc::new(KeyCache::new(site)))
        }

        fn publish(&self, id: &str) {
            let key = json!({"kty": "OKP", "crv": "Ed25519", "x": "AA", "kid": id});
            let keys = json!({"keys": ["junk", key]});
            self.documents.lock().insert(KEYS.to_owned(), keys);
        }

        fn requests(&self) -> Vec<String> {
            std::mem::take(&mut self.requests.lock())
        }
    }

    fn issuer(url: &str, jwks_url: Option<&str>) -> Issuer {
        Issuer {
            url: url.to_owned(),
            jwks_url: jwks_url.map(str::to_owned),
            proxy: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keys_are_cached_and_fetched_again_at_a_limited_rate() {
        let (site, cache) = Site::with(json!({"issuer": URL, "jwks_uri": KEYS}));
        let env = Env::seeded(1);
        let id = async |wanted| {
            let keys = cache.keys(&env, issuer(URL, None), Some(wanted)).await?;
            keys[0].common.key_id.clone()
        };
        assert_eq!(id("one").await.unwrap(), "one");
        assert_eq!(site.requests(), [DISCOVERY, KEYS]);
        site.publish("two");
        assert_eq!(id("two").await.unwrap(), "one");
        env.clock.sleep(REFETCH_MIN).await;
        assert_eq!(id("one").await.unwrap(), "one");
        assert!(site.requests().is_empty());
        assert_eq!(id("two").await.unwrap(), "two");

        // A withdrawn key is dropped, and an outage is bridged for a limited time.
        site.publish("three");
        env.clock.sleep(FRESH_MAX).await;
        assert_eq!(id("two").await.unwrap(), "three");
        site.documents.lock().clear();
        env.clock.sleep(FRESH_MAX).await;
        assert_eq!(id("three").await.unwrap(), "three");
        env.clock.sleep(STALE_MAX).await;
        site.requests();
        assert_eq!([id("three").await, id("three").await], [None, None]);
        assert_eq!(site.requests(), [DISCOVERY]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_registered_addresses_are_requested() {
        let env = Env::seeded(1);
        for discovery in [
            json!({"issuer": URL, "jwks_uri": "https://other.test/keys"}),
            json!({"issuer": URL, "jwks_uri": "http://issuer.test/keys"}),
            json!({"issuer": "https://other.test", "jwks_uri": KEYS}),
        ] {
            let (site, cache) = Site::with(discovery);
            assert!(cache.keys(&env, issuer(URL, None), None).await.is_none());
            let plain = issuer("http://issuer.test", None);
            assert!(cache.keys(&env, plain, None).await.is_none());
            assert_eq!(site.requests(), [DISCOVERY]);
            let explicit = issuer("https://other.test", Some(KEYS));
            assert!(cache.keys(&env, explicit, None).await.is_some());
            assert_eq!(site.requests(), [KEYS]);
        }
    }
}

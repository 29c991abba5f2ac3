//! AssumeRoleWithWebIdentity, against an issuer on loopback.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use enfilade_meta::testing::pace;
use enfilade_remote::mock::{MockServer, response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::{ROLE, put_role, session, unsigned};
use crate::support::client::{Answer, Client};
use crate::support::cluster::Cluster;

/// A shared secret that the issuer wrongly publishes.
const SECRET: &[u8] = b"a secret that everyone can download";

struct Issuer {
    url: String,
    key: EncodingKey,
    key_set: Value,
    requests: Arc<AtomicUsize>,
    _server: AbortOnDropHandle<()>,
}

impl Issuer {
    async fn start() -> Self {
        pace();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/realm", listener.local_addr().unwrap());
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let key = EncodingKey::from_ec_der(&pair.serialize_der());
        let public = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
        let shared = json!({"kty": "oct", "k": URL_SAFE_NO_PAD.encode(SECRET)});
        let key_set = json!({"keys": [shared, public]});
        let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
        let requests = Arc::new(AtomicUsize::new(0));
        let (count, keys) = (Arc::clone(&requests), key_set.clone());
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            count.fetch_add(1, Ordering::Relaxed);
            let body = match request.uri().path() {
                "/realm/.well-known/openid-configuration" => discovery.to_string(),
                "/realm/keys" => keys.to_string(),
                _ => String::new(),
            };
            async { Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(body)))) }
        });
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stream = TokioIo::new(stream);
                tokio::spawn(http1::Builder::new().serve_connection(stream, service.clone()));
            }
        });
        Self {
            url,
            key,
            key_set,
            requests,
            _server: AbortOnDropHandle::new(server),
        }
    }

    /// Registers the issuer, and a role for its subject `alice`.
    async fn register(&self, cluster: &Cluster, change: impl FnOnce(&mut Value)) {
        let mut provider =
            json!({"name": "sso", "id": "1", "issuer": self.url, "audiences": ["s3"]});
        change(&mut provider);
        cluster
            .put_document("oidc-provider", "sso", &provider.to_string())
            .await;
        let location = self.url.trim_start_matches("http://");
        let arn = format!("arn:aws:iam::000000000000:oidc-provider/{location}");
        let trust = json!({
            "Effect": "Allow", "Action": "sts:AssumeRoleWithWebIdentity",
            "Principal": {"Federated": arn},
            "Condition": {"StringEquals": {"jwt:sub": "alice"}},
        });
        put_role(cluster, "id", trust).await;
    }

    fn claims(&self) -> Value {
        json!({"iss": self.url, "sub": "alice", "aud": ["other", "s3"], "exp": 32_000_000_000_u64})
    }

    fn sign(&self, claims: &Value) -> String {
        jsonwebtoken::encode(&Header::new(Algorithm::ES256), claims, &self.key).unwrap()
    }

    fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }
}

async fn exchange(client: &Client, token: &str) -> Answer {
    let parameters = [
        ("Action", "AssumeRoleWithWebIdentity"),
        ("RoleArn", ROLE),
        ("RoleSessionName", "job"),
        ("WebIdentityToken", token),
    ];
    client.exchange(unsigned(client, &parameters)).await
}

#[tokio::test(start_paused = true)]
async fn a_token_of_a_registered_issuer_becomes_a_session() {
    let (cluster, issuer) = (Cluster::start().await, Issuer::start().await);
    let client = cluster.bucket("data").await;
    let token = issuer.sign(&issuer.claims()) + "\n";
    exchange(&client, &token)
        .await
        .refused(400, "InvalidIdentityToken");
    assert_eq!(issuer.requests(), 0);

    issuer.register(&cluster, |_| {}).await;
    let answer = exchange(&client, &token).await.expect(200);
    assert_eq!(
        answer.element("SubjectFromWebIdentityToken").unwrap(),
        "alice"
    );
    assert_eq!(answer.element("Audience").unwrap(), "s3");
    let worker = session(&client, answer);
    worker.put("/data/k", "content").await.expect(200);
    exchange(&client, &token).await.expect(200);
    assert_eq!(issuer.requests(), 2);

    issuer
        .register(&cluster, |provider| provider["id"] = "2".into())
        .await;
    worker.get("/data/k").await.refused(400, "InvalidToken");
}

#[tokio::test(start_paused = true)]
async fn every_claim_is_checked() {
    let (cluster, issuer) = (Cluster::start().await, Issuer::start().await);
    issuer.register(&cluster, |_| {}).await;
    let invalid = (400, "InvalidIdentityToken");
    for (name, value, (status, code)) in [
        ("sub", json!("bob"), (403, "AccessDenied")),
        ("sub", Value::Null, invalid),
        ("aud", json!("other"), invalid),
        ("aud", Value::Null, invalid),
        ("iss", json!(format!("{}-other", issuer.url)), invalid),
        ("exp", json!(1), (400, "ExpiredTokenException")),
        ("exp", Value::Null, invalid),
        ("nbf", json!(31_000_000_000_u64), invalid),
    ] {
        let mut claims = issuer.claims();
        claims[name] = value;
        let answer = exchange(&cluster.client(), &issuer.sign(&claims)).await;
        answer.refused(status, code);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_public_key_of_the_issuer_verifies_a_token() {
    let (cluster, issuer) = (Cluster::start().await, Issuer::start().await);
    issuer.register(&cluster, |_| {}).await;
    let (stranger, claims) = (Issuer::start().await, issuer.claims());
    let mut pointing = Header::new(Algorithm::ES256);
    pointing.jku = Some(format!("{}/keys", stranger.url));
    let shared = EncodingKey::from_secret(SECRET).unwrap();
    let none = [json!({"alg": "none"}), claims.clone()];
    for token in [
        jsonwebtoken::encode(&pointing, &claims, &stranger.key).unwrap(),
        jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &shared).unwrap(),
        none.map(|part| URL_SAFE_NO_PAD.encode(part.to_string()) + ".")
            .concat(),
        "junk".to_owned(),
    ] {
        let answer = exchange(&cluster.client(), &token).await;
        answer.refused(400, "InvalidIdentityToken");
    }
    assert_eq!(stranger.requests(), 0);
}

#[tokio::test(start_paused = true)]
async fn registered_keys_need_no_reachable_issuer() {
    let (cluster, issuer) = (Cluster::start().await, Issuer::start().await);
    let (client, token) = (cluster.client(), issuer.sign(&issuer.claims()));
    let (keys, broken) = (issuer.key_set.to_string(), format!("{}/empty", issuer.url));
    issuer
        .register(&cluster, |provider| provider["jwks"] = keys.into())
        .await;
    exchange(&client, &token).await.expect(200);
    assert_eq!(issuer.requests(), 0);
    issuer
        .register(&cluster, |provider| provider["jwks_url"] = broken.into())
        .await;
    exchange(&client, &token)
        .await
        .refused(400, "IDPCommunicationError");
}

#[tokio::test(start_paused = true)]
async fn discovery_and_keys_are_requested_through_the_providers_proxy() {
    let (cluster, mut issuer) = (Cluster::start().await, Issuer::start().await);
    let tunnels = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&tunnels);
    let proxy = MockServer::start(move |request| {
        count.fetch_add(
            usize::from(request.method() == Method::CONNECT),
            Ordering::Relaxed,
        );
        response(403, &[], "")
    });
    let proxy = proxy.await;
    issuer.url = issuer.url.replace("http:", "https:");
    cluster
        .put_document("oidc-proxy", "sso", proxy.url.clone())
        .await;
    let token = issuer.sign(&issuer.claims());
    for (keys, expected) in [(Value::Null, 1), (json!(format!("{}/keys", issuer.url)), 2)] {
        let provider = json!({
            "name": "sso", "id": "1", "issuer": issuer.url, "audiences": ["s3"], "jwks_url": keys,
        });
        cluster
            .put_document("oidc-provider", "sso", provider.to_string())
            .await;
        let answer = exchange(&cluster.client(), &token).await;
        answer.refused(400, "IDPCommunicationError");
        assert_eq!(tunnels.load(Ordering::Relaxed), expected);
    }
}

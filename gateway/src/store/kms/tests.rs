//! Key wrapping, with the keyring and with a mock transit server on loopback.

use std::convert::Infallible;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_crypto::tls::http::HttpsClient;
use enfilade_meta::testing::pace;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::*;

fn named(key_id: &str) -> KeySource {
    KeySource::Kms {
        key_id: key_id.into(),
        context: String::new(),
    }
}

/// Wraps a new key, and checks that it unwraps.
async fn wrap(kms: &Kms, source: KeySource) -> Result<Encryption, KmsError> {
    let key = DataKey::generate();
    let wrapped_key = kms.wrap(&Documents::default(), &source, &key).await?;
    let encryption = Encryption {
        source,
        wrapped_key,
    };
    assert_eq!(kms.unwrap_key(&encryption).await?.expose(), key.expose());
    Ok(encryption)
}

fn assert_unavailable<T: std::fmt::Debug>(result: Result<T, KmsError>, cause: &str) {
    let error = result.unwrap_err();
    assert!(
        matches!(&error, KmsError::Unavailable(text) if text.contains(cause)),
        "{error}"
    );
}

/// A transit engine with the key `photos`, which accepts the token `good`.
async fn transit(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
    let master = DataKey::from_bytes([1; 32]);
    let data = |key: DataKey| {
        let ciphertext = format!("vault:v1:{}", hex::encode(master.wrap(&key)));
        json!({ "data": { "plaintext": STANDARD.encode(key.expose()), "ciphertext": ciphertext } })
    };
    let (status, reply) = match head.uri.path() {
        _ if head.headers["x-vault-token"] != "good" => {
            (403, json!({ "errors": ["permission denied"] }))
        }
        "/v1/transit/datakey/plaintext/photos" => (200, data(DataKey::generate())),
        "/v1/transit/datakey/plaintext/garbled" => (200, json!("<html>")),
        "/v1/transit/decrypt/photos" => {
            let wrapped = hex::decode(&body["ciphertext"].as_str().unwrap()[9..]).unwrap();
            (200, data(master.unwrap_key(&wrapped).unwrap()))
        }
        _ => (400, json!({ "errors": ["encryption key not found"] })),
    };
    Ok(Response::builder()
        .status(status)
        .body(Full::from(reply.to_string()))
        .unwrap())
}

fn settings(listener: &TcpListener) -> VaultSettings {
    VaultSettings {
        address: format!("http://{}/", listener.local_addr().unwrap()),
        mount: "transit".into(),
        token: "good".into(),
        default_key: None,
        timeout: Duration::from_secs(60),
        client: HttpsClient::new(None).unwrap(),
    }
}

async fn start_vault() -> VaultSettings {
    pace();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings = settings(&listener);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper::service::service_fn(transit);
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    settings
}

#[tokio::test(start_paused = true)]
async fn a_check_refuses_a_wrong_token_with_and_without_a_default_key() {
    for default_key in [None, Some("photos".to_owned())] {
        let settings = VaultSettings {
            default_key,
            ..start_vault().await
        };
        let kms = Kms::vault(Keyring::ephemeral(), settings);
        assert_eq!(kms.check_vault().await, Ok(()));
        kms.set_vault_token("wrong".to_owned());
        assert!(kms.check_vault().await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn the_keyring_serves_the_default_key_and_binds_the_context() {
    let kms = Kms::embedded(Keyring::ephemeral());
    wrap(&kms, KeySource::Cluster).await.unwrap();
    for id in ["alias/aws/s3", "arn:aws:kms:us-east-1:1:key/default"] {
        wrap(&kms, named(id)).await.unwrap();
    }
    let mut encryption = wrap(&kms, named(DEFAULT_KEY)).await.unwrap();
    let other = Kms::embedded(Keyring::ephemeral());
    assert_unavailable(other.unwrap_key(&encryption).await, "keyring import");
    encryption.source = KeySource::Kms {
        key_id: DEFAULT_KEY.into(),
        context: "e30=".into(),
    };
    assert_eq!(
        kms.unwrap_key(&encryption).await.unwrap_err(),
        KmsError::Corrupt
    );
    assert_eq!(
        wrap(&kms, named("typo")).await.unwrap_err(),
        KmsError::NoSuchKey("typo".into())
    );
    let empty = Kms::embedded(Keyring::default());
    assert_unavailable(wrap(&empty, KeySource::Cluster).await, "no active key");
}

#[tokio::test(start_paused = true)]
async fn vault_serves_named_keys_and_its_failures_are_retryable() {
    let keyring = Keyring::ephemeral();
    let kms = Kms::vault(keyring.clone(), start_vault().await);
    let encryption = wrap(&kms, named("photos")).await.unwrap();
    for id in ["typo", "../../sys/seal", "photos?x", ""] {
        assert_eq!(
            wrap(&kms, named(id)).await.unwrap_err(),
            KmsError::NoSuchKey(id.into())
        );
    }
    assert_unavailable(wrap(&kms, named("garbled")).await, "200 OK");
    assert_unavailable(
        Kms::embedded(keyring).unwrap_key(&encryption).await,
        "enfilade security vault",
    );
    kms.set_vault_token("expired".into());
    assert_unavailable(kms.unwrap_key(&encryption).await, "permission denied");
    wrap(&kms, KeySource::Cluster).await.unwrap();
    assert!(!format!("{kms:?}").contains("expired"));
    assert!(kms.vault_fault().unwrap().contains("permission denied"));
    kms.set_vault_token("good".into());
    kms.unwrap_key(&encryption).await.unwrap();
    assert_eq!(kms.vault_fault(), None);
}

#[tokio::test(start_paused = true)]
async fn a_passing_error_of_vault_is_retried() {
    use std::sync::atomic::{AtomicUsize, Ordering};

    pace();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let kms = Kms::vault(Keyring::ephemeral(), settings(&listener));
    let count = std::sync::Arc::new(AtomicUsize::new(0));
    let flaky = move |request| {
        let failure = [412, 500, 307].get(count.fetch_add(1, Ordering::Relaxed));
        async move {
            let mut response = transit(request).await.unwrap();
            if let Some(status) = failure {
                *response.status_mut() = http::StatusCode::from_u16(*status).unwrap();
                // Without TLS, the token must not leave this host.
                let elsewhere = "http://127.0.0.2:1/".parse().unwrap();
                response.headers_mut().insert("location", elsewhere);
            }
            Ok::<_, std::convert::Infallible>(response)
        }
    };
    tokio::spawn(async move {
        let service = hyper::service::service_fn(flaky);
        let stream = TokioIo::new(listener.accept().await.unwrap().0);
        http1::Builder::new()
            .serve_connection(stream, service)
            .await
    });
    wrap(&kms, named("photos")).await.unwrap();
    assert_eq!(kms.vault_fault(), None);
}

#[tokio::test(start_paused = true)]
async fn a_default_transit_key_replaces_the_keyring() {
    let settings = VaultSettings {
        default_key: Some("photos".into()),
        ..start_vault().await
    };
    let kms = Kms::vault(Keyring::default(), settings);
    wrap(&kms, KeySource::Cluster).await.unwrap();
    wrap(&kms, named(DEFAULT_KEY)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_times_out() {
    pace();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings = VaultSettings {
        timeout: Duration::from_millis(20),
        ..settings(&listener)
    };
    let kms = Kms::vault(Keyring::ephemeral(), settings);
    assert_unavailable(wrap(&kms, named("photos")).await, "no reply");
}

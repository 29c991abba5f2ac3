//! Temporary credentials.

mod web_identity;

use bytes::Bytes;
use enfilade_iam::ROOT_ACCOUNT;
use hmac::{Hmac, KeyInit, Mac};
use http_body_util::Full;
use hyper::Request;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::support::client::{Answer, Client};
use crate::support::cluster::Cluster;
use crate::support::sign::sha256_hex;

const ROLE: &str = "arn:aws:iam::000000000000:role/worker";

fn unsigned(client: &Client, parameters: &[(&str, &str)]) -> Request<Full<Bytes>> {
    let mut body = form_urlencoded::Serializer::new(String::new());
    let body = body.extend_pairs(parameters).finish();
    let request = Request::post("/").header("host", client.address.to_string());
    request.body(Full::new(Bytes::from(body))).unwrap()
}

/// Signs as SDKs do: for the service `sts`, without `x-amz-content-sha256`.
fn signed(client: &Client, parameters: &[(&str, &str)]) -> Request<Full<Bytes>> {
    let (signer, date) = (&client.signer, client.signer.now());
    let mut headers = vec![
        ("host", client.address.to_string()),
        ("x-amz-date", date.clone()),
    ];
    headers.extend(
        signer
            .token
            .clone()
            .map(|token| ("x-amz-security-token", token)),
    );
    let names = headers
        .iter()
        .map(|pair| pair.0)
        .collect::<Vec<_>>()
        .join(";");
    let lines: String = headers
        .iter()
        .map(|(name, value)| format!("{name}:{value}\n"))
        .collect();
    let mut body = form_urlencoded::Serializer::new(String::new());
    let hash = sha256_hex(body.extend_pairs(parameters).finish().as_bytes());
    let hash = sha256_hex(format!("POST\n/\n\n{lines}\n{names}\n{hash}").as_bytes());
    let scope = format!("{}/us-east-1/sts/aws4_request", &date[..8]);
    let text = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{hash}");
    let mut key = format!("AWS4{}", signer.secret_key).into_bytes();
    for step in scope.split('/').chain([&*text]) {
        let mac = Hmac::<sha2::Sha256>::new_from_slice(&key).unwrap();
        key = mac.chain_update(step).finalize().into_bytes().to_vec();
    }
    let (id, signature) = (&signer.access_key, hex::encode(key));
    let fields = format!("Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}");
    headers.push(("authorization", format!("AWS4-HMAC-SHA256 {fields}")));
    let mut request = unsigned(client, parameters);
    for (name, value) in headers {
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    request
}

async fn act(client: &Client, action: &str, parameters: &[(&str, &str)]) -> Answer {
    let parameters = [&[("Action", action)], parameters].concat();
    client.exchange(signed(client, &parameters)).await
}

async fn assume(client: &Client, parameters: &[(&str, &str)]) -> Answer {
    let role = [("RoleArn", ROLE), ("RoleSessionName", "job")];
    act(client, "AssumeRole", &[&role[..], parameters].concat()).await
}

/// A client with the credentials in a response.
#[track_caller]
fn session(client: &Client, answer: Answer) -> Client {
    let (answer, mut client) = (answer.expect(200), client.clone());
    client.signer.access_key = answer.element("AccessKeyId").unwrap();
    client.signer.secret_key = answer.element("SecretAccessKey").unwrap();
    client.signer.token = answer.element("SessionToken");
    client
}

fn policy(statement: Value) -> String {
    json!({"Version": "2012-10-17", "Statement": statement}).to_string()
}

fn allow(action: &str, resource: &str) -> String {
    policy(json!({"Effect": "Allow", "Action": action, "Resource": resource}))
}

/// Stores [`ROLE`], which may read and write objects.
async fn put_role(cluster: &Cluster, id: &str, trust: Value) {
    let role = json!({
        "name": "worker", "id": id, "account": ROOT_ACCOUNT, "trust_policy": policy(trust),
        "policies": ["readwrite"], "max_session_s": 7200,
    });
    cluster
        .put_document("role", "worker", &role.to_string())
        .await;
}

fn trust(principal: &str) -> Value {
    json!({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": principal}})
}

#[tokio::test(start_paused = true)]
async fn a_trusted_user_assumes_a_role_until_it_is_replaced() {
    let cluster = Cluster::start().await;
    cluster.bucket("data").await;
    let alice = cluster.user("alice", None).await;
    let bob = cluster.user("bob", Some(&allow("*", "*"))).await;
    let mut trusted = trust("arn:aws:iam::000000000000:user/alice");
    trusted["Condition"] = json!({"StringEquals": {"sts:ExternalId": "word"}});
    let word = [("ExternalId", "word")];
    assume(&alice, &word).await.refused(403, "AccessDenied");
    put_role(&cluster, "first", trusted.clone()).await;
    assume(&alice, &[]).await.refused(403, "AccessDenied");
    assume(&bob, &word).await.refused(403, "AccessDenied");

    let worker = session(&alice, assume(&alice, &word).await);
    worker.put("/data/k", "content").await.expect(200);
    alice.get("/data/k").await.expect(403);
    let identity = act(&worker, "GetCallerIdentity", &[]).await.expect(200);
    let arn = "arn:aws:sts::000000000000:assumed-role/worker/job";
    assert_eq!(identity.element("Arn").unwrap(), arn);
    let mut tokenless = worker.clone();
    tokenless.signer.token = None;
    tokenless
        .get("/data/k")
        .await
        .refused(403, "InvalidAccessKeyId");
    let mut secretless = worker.clone();
    secretless.signer.secret_key = alice.signer.secret_key.clone();
    secretless
        .get("/data/k")
        .await
        .refused(403, "SignatureDoesNotMatch");

    put_role(&cluster, "second", trusted).await;
    worker.get("/data/k").await.refused(400, "InvalidToken");
}

#[tokio::test(start_paused = true)]
async fn a_session_policy_only_narrows_and_cannot_be_shed() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("data").await;
    root.put("/data/k", "content").await.expect(200);
    put_role(&cluster, "id", trust("*")).await;
    let reading = allow("s3:GetObject", "arn:aws:s3:::data/*");
    let reader = session(&root, assume(&root, &[("Policy", &reading)]).await);
    reader.get("/data/k").await.expect(200);
    reader.put("/data/k", "other").await.expect(403);
    for answer in [
        assume(&reader, &[]).await,
        act(&reader, "GetSessionToken", &[]).await,
    ] {
        answer.refused(403, "AccessDenied");
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_token_ends_with_its_user() {
    let cluster = Cluster::start().await;
    cluster.bucket("data").await;
    let alice = cluster
        .user("alice", Some(&allow("s3:PutObject", "*")))
        .await;
    let answer = act(&alice, "GetSessionToken", &[("DurationSeconds", "900")]).await;
    let expires = OffsetDateTime::parse(&answer.element("Expiration").unwrap(), &Rfc3339).unwrap();
    assert!(expires <= OffsetDateTime::now_utc() + time::Duration::seconds(900));
    let temporary = session(&alice, answer);
    temporary.put("/data/k", "content").await.expect(200);
    temporary.get("/data/k").await.expect(403);
    let keyless = enfilade_iam::User {
        name: "alice".to_owned(),
        account: ROOT_ACCOUNT.to_owned(),
        ..Default::default()
    };
    let keyless = serde_json::to_string(&keyless).unwrap();
    cluster.put_document("user", "alice", &keyless).await;
    temporary
        .put("/data/k", "")
        .await
        .refused(400, "InvalidToken");
    alice
        .put("/data/k", "")
        .await
        .refused(403, "InvalidAccessKeyId");
}

#[tokio::test(start_paused = true)]
async fn a_malformed_parameter_is_named() {
    let cluster = Cluster::start().await;
    let root = cluster.client();
    put_role(&cluster, "id", trust("*")).await;
    assume(&root, &[("DurationSeconds", "7200")])
        .await
        .expect(200);
    let (long, effectless) = (
        allow("s3:*", &format!("arn:aws:s3:::{}", "a".repeat(2048))),
        policy(json!({})),
    );
    for (name, value, code) in [
        ("DurationSeconds", "7201", "ValidationError"),
        ("DurationSeconds", "899", "ValidationError"),
        ("RoleSessionName", "other", "ValidationError"),
        ("PolicyArns.member.1.arn", "a", "ValidationError"),
        ("Policy", &effectless, "MalformedPolicyDocument"),
        ("Policy", &long, "PackedPolicyTooLarge"),
    ] {
        let answer = assume(&root, &[(name, value)]).await.refused(400, code);
        assert!(answer.element("Message").unwrap().contains(name));
    }
    let slash = [("RoleArn", ROLE), ("RoleSessionName", "a/b")];
    act(&root, "AssumeRole", &slash)
        .await
        .refused(400, "ValidationError");
    act(&root, "CreateUser", &[])
        .await
        .refused(400, "InvalidAction");
    let padding = "x".repeat(33 << 10);
    let answer = act(&root, "GetCallerIdentity", &[("Padding", &padding)]).await;
    answer.refused(400, "ValidationError");
}

#[tokio::test(start_paused = true)]
async fn every_signed_action_needs_a_signature_over_its_body() {
    let cluster = Cluster::start().await;
    let root = cluster.client();
    for action in [
        "AssumeRole",
        "GetCallerIdentity",
        "GetSessionToken",
        "Unknown",
    ] {
        let request = unsigned(&root, &[("Action", action)]);
        let answer = root.exchange(request.clone()).await;
        answer.refused(403, "MissingAuthenticationToken");
        let other = signed(&root, &[("Action", action), ("Version", "2011-06-15")]);
        let answer = root.exchange(other.map(|_| request.into_body())).await;
        answer.refused(403, "SignatureDoesNotMatch");
    }
}

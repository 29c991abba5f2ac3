//! Identity and bucket policies, their condition keys, and anonymous access.

use enfilade_meta::call::Call as MetadataCall;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::client::{Call, Payload, call};
use crate::support::cluster::{Cluster, account_id};

const BUCKET: &str = "arn:aws:s3:::bucket";
const OBJECTS: &str = "arn:aws:s3:::bucket/*";

fn document(statements: &[Value]) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

/// A request that sets the policy of `bucket`.
pub(crate) fn put_policy(statements: &[Value]) -> Call {
    call("PUT", "/bucket")
        .query("policy", "")
        .body(document(statements))
}

/// A statement for everyone, about the bucket and its objects.
pub(crate) fn statement(effect: &str, action: &str) -> Value {
    json!({"Effect": effect, "Principal": "*", "Action": action, "Resource": [BUCKET, OBJECTS]})
}

fn when(mut statement: Value, condition: Value) -> Value {
    statement["Condition"] = condition;
    statement
}

#[tokio::test(start_paused = true)]
async fn a_policy_is_returned_as_sent_and_a_malformed_one_changes_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let policy = |method| call(method, "/bucket").query("policy", "");
    client
        .send(policy("GET"))
        .await
        .refused(404, "NoSuchBucketPolicy");
    let allow = || statement("Allow", "s3:GetObject");
    let text = format!("{}\r\n", document(&[allow()]));
    client
        .send(policy("PUT").body(format!("\u{feff}{text}")))
        .await
        .expect(204);
    let mut elsewhere = allow();
    elsewhere["Resource"] = json!("arn:aws:s3:::other/*");
    for (request, field) in [
        (put_policy(&[statement("Permit", "s3:GetObject")]), "Effect"),
        (put_policy(&[elsewhere]), "Resource"),
        (
            put_policy(&[when(allow(), json!({"Bool": {"aws:Typo": "true"}}))]),
            "aws:Typo",
        ),
        (put_policy(&vec![allow(); 300]), "exceeds"),
        (policy("PUT").body(vec![0xff]), "UTF-8"),
    ] {
        let answer = client.send(request).await.refused(400, "MalformedPolicy");
        assert!(answer.text().contains(field), "{}", answer.text());
    }
    assert_eq!(client.send(policy("GET")).await.text(), text);
    client.send(policy("DELETE")).await.expect(204);
    client.send(policy("GET")).await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn the_owner_is_bound_by_a_denial_but_can_remove_it() {
    let cluster = Cluster::start().await;
    let owner = cluster.account("owner").await;
    owner.send(call("PUT", "/bucket")).await.expect(200);
    owner
        .send(put_policy(&[statement("Deny", "s3:*")]))
        .await
        .expect(204);
    owner
        .put("/bucket/key", "x")
        .await
        .refused(403, "AccessDenied");
    owner
        .send(call("DELETE", "/bucket").query("policy", ""))
        .await
        .expect(204);
    owner.put("/bucket/key", "x").await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn a_user_sees_only_its_prefix_and_cannot_probe_for_keys() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let policy = document(&[
        json!({"Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject"],
            "Resource": "arn:aws:s3:::bucket/${aws:username}/*"}),
        json!({"Effect": "Allow", "Action": "s3:ListBucket", "Resource": BUCKET,
            "Condition": {"StringLike": {"s3:prefix": "alice/*"}}}),
    ]);
    let alice = cluster.user("alice", Some(&policy)).await;
    alice.put("/bucket/alice/a", "mine").await.expect(200);
    alice
        .get("/bucket/alice/missing")
        .await
        .refused(404, "NoSuchKey");
    let get = alice.presigned(&call("GET", "/bucket/alice/a"), 60);
    assert_eq!(alice.exchange(get).await.text(), "mine");

    let missing = alice.get("/bucket/bob/b").await.expect(403);
    root.put("/bucket/bob/b", "secret").await.expect(200);
    let existing = alice.get("/bucket/bob/b").await.expect(403);
    assert_eq!(missing.element("Message"), existing.element("Message"));
    let copy = call("PUT", "/bucket/alice/b").header("x-amz-copy-source", "bucket/bob/b");
    alice.send(copy).await.expect(403);

    let list = |prefix| call("GET", "/bucket").query("prefix", prefix);
    assert_eq!(
        alice.send(list("alice/")).await.elements("Key"),
        ["alice/a"]
    );
    alice.send(list("bob/")).await.expect(403);
    alice
        .send(list("alice/").query("prefix", "bob/"))
        .await
        .expect(400);
    alice.get("/bucket").await.expect(403);

    cluster.user("alice", None).await;
    alice.get("/bucket/alice/a").await.expect(403);
}

#[tokio::test(start_paused = true)]
async fn a_user_who_may_only_write_cannot_test_an_etag() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let allow = json!({"Effect": "Allow", "Action": "s3:PutObject", "Resource": OBJECTS});
    let writer = cluster.user("writer", Some(&document(&[allow]))).await;
    let stored = writer.put("/bucket/key", "x").await.expect(200);
    for (name, status) in [("if-match", 200), ("if-none-match", 412)] {
        let put = call("PUT", "/bucket/key").header(name, stored.header("etag"));
        let put = put.body("x");
        writer.send(put.clone()).await.refused(403, "AccessDenied");
        root.send(put).await.expect(status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_policy_that_requires_if_none_match_prevents_overwrites() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let unconditional = json!({"Null": {"s3:if-none-match": "true"}});
    let deny = when(statement("Deny", "s3:PutObject"), unconditional);
    root.send(put_policy(&[deny])).await.expect(204);
    for (value, status) in [("*", 200), ("*", 412), ("\"other\"", 403), ("", 403)] {
        let put = call("PUT", "/bucket/key").header("if-none-match", value);
        root.send(put).await.expect(status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_on_retention_holds_for_every_spelling_of_the_date() {
    let cluster = Cluster::start().await;
    let root = cluster.client();
    let create = call("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true");
    root.send(create).await.expect(200);
    let limit = json!({"s3:object-lock-retain-until-date": "2200-01-01T00:00:00Z"});
    let deny = statement("Deny", "s3:PutObjectRetention");
    let deny = when(deny, json!({"DateGreaterThan": limit}));
    root.send(put_policy(&[deny])).await.expect(204);
    for (date, status) in [
        ("2199-01-01t00:00:00z", 200),
        ("2201-01-01T00:00:00Z", 403),
        ("2201-01-01t00:00:00z", 403),
        ("2201-01-01 00:00:00Z", 403),
    ] {
        let put = call("PUT", "/bucket/key")
            .header("x-amz-object-lock-mode", "COMPLIANCE")
            .header("x-amz-object-lock-retain-until-date", date);
        root.send(put).await.expect(status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_presigned_url_cannot_pass_for_a_signed_payload() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let unsigned = json!({"StringEquals": {"s3:x-amz-content-sha256": "UNSIGNED-PAYLOAD"}});
    let deny = when(statement("Deny", "s3:PutObject"), unsigned);
    root.send(put_policy(&[deny])).await.expect(204);
    root.put("/bucket/key", "x").await.expect(200);
    let mut put = root.presigned(&call("PUT", "/bucket/key").body("x"), 60);
    let hash = hex::encode(Sha256::digest("x")).parse().unwrap();
    put.headers_mut().insert("x-amz-content-sha256", hash);
    root.exchange(put).await.refused(403, "AccessDenied");
}

#[tokio::test(start_paused = true)]
async fn conditions_see_the_tags_that_a_copy_gets() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let tagged = |path, tags| call("PUT", path).header("x-amz-tagging", tags);
    root.put("/bucket/plain", "x").await.expect(200);
    let secret = tagged("/bucket/secret", "Class=secret");
    root.send(secret).await.expect(200);
    let copy = |source| tagged("/bucket/copy", "Class=open").header("x-amz-copy-source", source);
    for (operator, value, source) in [
        ("StringNotEquals", "open", "bucket/plain"),
        ("StringEquals", "secret", "bucket/secret"),
    ] {
        let condition = json!({operator: {"s3:RequestObjectTag/Class": value}});
        let deny = when(statement("Deny", "s3:PutObject"), condition);
        root.send(put_policy(&[deny])).await.expect(204);
        root.send(copy(source)).await.refused(403, "AccessDenied");
        let replacing = copy(source).header("x-amz-tagging-directive", "REPLACE");
        root.send(replacing).await.expect(200);
    }
}

#[tokio::test(start_paused = true)]
async fn authorizing_a_get_adds_no_metadata_call() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let allow = json!({"Effect": "Allow", "Action": "s3:Get*", "Resource": OBJECTS});
    let user = cluster.user("reader", Some(&document(&[allow]))).await;
    let partner = cluster.account("partner").await;
    let closed = json!({"StringNotEquals": {"s3:ExistingObjectTag/Class": "open"}});
    let deny = when(statement("Deny", "s3:GetObject"), closed);
    root.send(put_policy(&[deny])).await.expect(204);
    let put = call("PUT", "/bucket/key")
        .header("x-amz-tagging", "Class=open")
        .header("x-amz-acl", "authenticated-read");
    root.send(put.body(vec![7; 4096])).await.expect(200);
    let serves_a_request = |call: &MetadataCall| match call {
        MetadataCall::Watch(query) | MetadataCall::Lease(query, _) => query.since == 0,
        MetadataCall::GatewayBeat(_) | MetadataCall::Reads(_) | MetadataCall::Demand(_) => false,
        _ => true,
    };
    for client in [root, user, partner] {
        cluster.metadata.forget_calls();
        client.get("/bucket/key").await.expect(200);
        assert_eq!(cluster.metadata.count(serves_a_request), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn only_operations_that_read_data_fetch_it_with_the_record() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    root.put("/bucket/key", "inline").await.expect(200);
    let copy = call("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/key");
    for (request, lookups) in [
        (call("HEAD", "/bucket/key"), 0),
        (call("GET", "/bucket/key").query("tagging", ""), 0),
        (call("GET", "/bucket/key").query("acl", ""), 0),
        (call("GET", "/bucket/key"), 1),
        (copy, 1),
    ] {
        cluster.metadata.forget_calls();
        root.send(request).await.expect(200);
        let counted = cluster
            .metadata
            .count(|call| matches!(call, MetadataCall::Object { .. }));
        assert_eq!(counted, lookups);
    }
}

#[tokio::test(start_paused = true)]
async fn another_account_needs_the_bucket_policy() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let (partner, stranger) = (
        cluster.account("partner").await,
        cluster.account("other").await,
    );
    root.put("/bucket/key", "x").await.expect(200);
    partner.get("/bucket/key").await.expect(403);
    let mut allow = statement("Allow", "s3:GetObject");
    allow["Principal"] = json!({"AWS": format!("arn:aws:iam::{}:root", account_id("partner"))});
    root.send(put_policy(&[allow])).await.expect(204);
    partner.get("/bucket/key").await.expect(200);
    stranger.get("/bucket/key").await.expect(403);
    root.anonymous(call("GET", "/bucket/key")).await.expect(403);
}

#[tokio::test(start_paused = true)]
async fn the_address_and_the_transport_come_from_the_socket() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    root.put("/bucket/key", "x").await.expect(200);
    let get = call("GET", "/bucket/key")
        .header("x-forwarded-for", "192.0.2.1")
        .header("x-forwarded-proto", "https");
    for (condition, status) in [
        (json!({"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}), 200),
        (json!({"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}), 403),
        (json!({"Bool": {"aws:SecureTransport": "false"}}), 200),
        (json!({"Bool": {"aws:SecureTransport": "true"}}), 403),
        (
            json!({"DateGreaterThan": {"aws:CurrentTime": "2020-01-01T00:00:00Z"}}),
            200,
        ),
        (
            json!({"DateLessThan": {"aws:CurrentTime": "2020-01-01T00:00:00Z"}}),
            403,
        ),
    ] {
        let allow = when(statement("Allow", "s3:GetObject"), condition);
        root.send(put_policy(&[allow])).await.expect(204);
        root.anonymous(get.clone()).await.expect(status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_condition_sees_a_header_in_every_spelling() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    root.put("/bucket/secret", "x").await.expect(200);
    let deny = |key: &str, pattern| {
        when(
            statement("Deny", "s3:PutObject"),
            json!({"StringLike": {key: pattern}}),
        )
    };
    let policy = [
        deny("s3:x-amz-acl", "public*"),
        deny("s3:x-amz-copy-source", "bucket/secret*"),
        deny("s3:RequestObjectTag/Class", "secret"),
    ];
    root.send(put_policy(&policy)).await.expect(204);
    let put = || call("PUT", "/bucket/key");
    for (name, value) in [
        ("X-Amz-Acl", "public-read"),
        ("x-amz-copy-source", "/bucket/%73ecret"),
        ("x-amz-tagging", "a=b&Class=%73ecret"),
    ] {
        root.send(put().header(name, value)).await.expect(403);
        root.exchange(root.presigned(&put().query(name, value), 60))
            .await
            .expect(403);
    }
    root.send(put().header("x-amz-tagging", "Class=open"))
        .await
        .expect(200);
}

#[tokio::test(start_paused = true)]
async fn the_tags_of_the_object_decide() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let tag = json!({"s3:ExistingObjectTag/Class": "open"});
    let policy = [
        statement("Allow", "s3:GetObject"),
        when(
            statement("Deny", "s3:GetObject"),
            json!({"StringNotEquals": tag}),
        ),
    ];
    root.send(put_policy(&policy)).await.expect(204);
    for (tags, status) in [("Class=open", 200), ("Class=closed", 403), ("", 403)] {
        root.send(call("PUT", "/bucket/key").header("x-amz-tagging", tags))
            .await
            .expect(200);
        root.anonymous(call("GET", "/bucket/key"))
            .await
            .expect(status);
        root.head("/bucket/key").await.expect(status);
    }
}

#[tokio::test(start_paused = true)]
async fn parts_count_as_encrypted_if_their_upload_is() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let create = || call("POST", "/bucket/key").query("uploads", "");
    let plain = root.send(create()).await.expect(200);
    let unencrypted = json!({"Null": {"s3:x-amz-server-side-encryption": "true"}});
    let deny = when(statement("Deny", "s3:PutObject"), unencrypted);
    root.send(put_policy(&[deny])).await.expect(204);
    root.send(create()).await.expect(403);
    let encrypted = root
        .send(create().header("x-amz-server-side-encryption", "AES256"))
        .await;
    for (upload, status) in [(plain, 403), (encrypted.expect(200), 200)] {
        let part = call("PUT", "/bucket/key")
            .query("uploadId", &upload.element("UploadId").unwrap())
            .query("partNumber", "1");
        root.send(part.body("x")).await.expect(status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_policy_from_minio_tests_each_part_by_its_own_headers() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let put = |effect| statement(effect, "s3:PutObject");
    for (header, value, key, operand) in [
        (
            "x-amz-server-side-encryption",
            "AES256",
            "s3:x-amz-server-side-encryption",
            "AES256",
        ),
        ("x-amz-tagging", "a=b", "s3:RequestObjectTag/a", "b"),
    ] {
        let demand = vec![when(put("Allow"), json!({"StringEquals": {key: operand}}))];
        let refusal = when(put("Deny"), json!({"StringNotEquals": {key: operand}}));
        for mut theirs in [demand, vec![put("Allow"), refusal]] {
            theirs.push(statement("Allow", "s3:PutObjectTagging"));
            let translated = enfilade_iam::minio::bucket_policy("bucket", &document(&theirs));
            for (policy, status) in [(document(&theirs), 200), (translated.policy.unwrap(), 403)] {
                let set = call("PUT", "/bucket").query("policy", "").body(policy);
                root.send(set).await.expect(204);
                let create = call("POST", "/bucket/key").query("uploads", "");
                let upload = root
                    .anonymous(create.header(header, value))
                    .await
                    .expect(200);
                let part = call("PUT", "/bucket/key")
                    .query("uploadId", &upload.element("UploadId").unwrap())
                    .query("partNumber", "1");
                root.anonymous(part.body("x")).await.expect(status);
                let whole = call("PUT", "/bucket/key").header(header, value);
                root.anonymous(whole.body("x")).await.expect(200);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_upload_is_decoded_and_a_link_cannot_change_its_type() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    root.send(put_policy(&[statement("Allow", "s3:*Object")]))
        .await
        .expect(204);
    let put = call("PUT", "/bucket/key").body("hello");
    let mut request = root.signed(&put.payload(Payload::UnsignedTrailer(2)));
    request.headers_mut().remove("authorization");
    root.exchange(request).await.expect(200);
    assert_eq!(root.get("/bucket/key").await.text(), "hello");
    let link = call("GET", "/bucket/key").query("response-content-type", "text/html");
    root.anonymous(link).await.refused(400, "InvalidRequest");
}

#[tokio::test(start_paused = true)]
async fn anonymous_requests_cannot_crowd_out_users() {
    let cluster = Cluster::with(|settings| settings.s3.connections_max = 8).await;
    let root = cluster.bucket("bucket").await;
    root.send(put_policy(&[statement("Allow", "s3:*Object")]))
        .await
        .expect(204);
    root.put("/bucket/key", "x").await.expect(200);
    let mut stalled = TcpStream::connect(root.address).await.unwrap();
    let head = "PUT /bucket/slow HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\
                expect: 100-continue\r\n\r\n";
    stalled.write_all(head.as_bytes()).await.unwrap();
    let mut line = [0; 12];
    stalled.read_exact(&mut line).await.unwrap();
    assert_eq!(&line[9..], b"100");
    root.anonymous(call("GET", "/bucket/key"))
        .await
        .refused(503, "SlowDown");
    root.get("/bucket/key").await.expect(200);
}

//! Properties that hold for every row of the operation table, and authorization inside handlers.

#[expect(dead_code, reason = "shared with the integration tests")]
#[path = "../../../tests/s3/support/client.rs"]
mod client;
#[path = "../../../tests/s3/support/sign.rs"]
mod sign;

use std::sync::Arc;

use enfilade_crypto::keyring::Keyring;
use enfilade_iam::{AccessKey, Caller, ROOT_ACCOUNT, User, directory, secret_context};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::memory::MemoryMetadata;
use enfilade_meta::api::root::{BootstrapParams, RootCommand};
use enfilade_meta::env::Env;
use enfilade_meta::testing::pace;
use enfilade_placement::{ClusterId, EnclosureId, Incarnation};
use enfilade_storage_node::client::memory::MemoryNodes;
use http::request::Parts;
use http_body_util::BodyExt;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use self::client::{ACCESS_KEY, Answer, Call, Client, SECRET_KEY, call};
use super::{Gateway, GatewaySettings};
use crate::front::auth::{Payload, Signed};
use crate::front::request::{
    BodyKind, Extras, Flag, Head, Operation, RequestContext, Selector, Target,
};
use crate::front::s3::OPERATIONS;
use crate::store::kms::Kms;
use crate::store::root_user::RootUser;

const OTHER_ACCOUNT: &str = "111122223333";

/// A gateway without volumes, which is enough for inline objects, with the bucket `bucket`.
struct Fixture {
    gateway: Gateway,
    keyring: Keyring,
    client: Client,
    _server: AbortOnDropHandle<()>,
}

impl Fixture {
    async fn start() -> Self {
        pace();
        let (env, cluster) = (Env::real(), ClusterId::new(1));
        let birth = BootstrapParams {
            cluster,
            profile: "4+2".parse().unwrap(),
            volume_target: 1 << 40,
            open_volumes: 2,
            replicas: vec![EnclosureId::new(1)],
        };
        let metadata = Arc::new(MemoryMetadata::born(birth, env.clone()));
        let nodes = Arc::new(MemoryNodes::new(cluster, Incarnation::new(1), 6, 1));
        let settings = GatewaySettings::new(RootUser::new(ACCESS_KEY, SECRET_KEY));
        let (registry, keyring) = (prometheus::Registry::new(), Keyring::ephemeral());
        let kms = Kms::embedded(keyring.clone());
        let gateway = Gateway::with_keys(settings, env, metadata, nodes, &registry, kms).unwrap();
        gateway.view().refresh().await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(listener.local_addr().unwrap());
        let serving = gateway.clone();
        let server = async move { serving.serve(listener, std::future::pending()).await };
        let server = AbortOnDropHandle::new(tokio::spawn(server));
        client.send(call("PUT", "/bucket")).await.expect(200);
        Self {
            gateway,
            keyring,
            client,
            _server: server,
        }
    }

    /// Creates a user without policies. Outside the root account, it owns its account.
    async fn user(&self, name: &str, account: &str) -> Client {
        let sealed = self
            .keyring
            .seal(&secret_context(name), SECRET_KEY.as_bytes());
        let user = User {
            name: name.to_owned(),
            id: name.to_owned(),
            account: account.to_owned(),
            owns_account: account != ROOT_ACCOUNT,
            keys: vec![AccessKey {
                id: name.to_owned(),
                sealed_secret: hex::encode(sealed.unwrap()),
                ..AccessKey::default()
            }],
            ..User::default()
        };
        let key = DocumentKey::cluster(directory::USER, name);
        let edits = vec![DocumentEdit::put(key, serde_json::to_vec(&user).unwrap())];
        let (backend, expected) = (&self.gateway.backend, None);
        let command = RootCommand::EditDocuments { edits, expected };
        let outcome = backend.metadata.root(backend.request(), command).await;
        outcome.unwrap().unwrap();
        self.gateway.view().refresh().await.unwrap();
        let mut client = self.client.clone();
        client.signer.access_key = name.to_owned();
        client
    }

    /// Sets a bucket policy that denies everyone one action on one resource.
    async fn deny(&self, action: &str, arn: &str) {
        let statement = serde_json::json!({
            "Effect": "Deny", "Principal": "*", "Action": action, "Resource": arn,
        });
        let policy = serde_json::json!({"Version": "2012-10-17", "Statement": [statement]});
        let put = call("PUT", "/bucket").query("policy", "");
        self.client
            .send(put.body(policy.to_string()))
            .await
            .expect(204);
    }

    /// Stores the objects `key` and `source`, and returns the ID of an upload to `key`.
    async fn populate(&self) -> String {
        self.client.put("/bucket/key", "data").await.expect(200);
        self.client.put("/bucket/source", "data").await.expect(200);
        let created = self
            .client
            .send(call("POST", "/bucket/key").query("uploads", ""));
        created.await.expect(200).element("UploadId").unwrap()
    }

    fn head(&self, call: &Call) -> Head {
        let parts: Parts = self.client.signed(call).into_parts().0;
        Head::parse(parts, None).unwrap()
    }

    /// The context in which the service admits the root user to an operation on `bucket`.
    async fn admitted(&self, operation: &'static Operation) -> RequestContext {
        let signed = Signed {
            caller: Caller::root(),
            version: "AWS",
            auth_type: "REST-HEADER",
            time: None,
        };
        let (client, extras) = (super::Client::default(), Extras::default());
        let mut context = RequestContext::new(operation, client, Some(signed), extras);
        let admission = context.admit(&self.gateway.backend, Some("bucket"), None);
        admission.await.unwrap();
        context
    }

    /// Runs a request's handler in a context.
    async fn handle(&self, mut context: RequestContext, call: Call) -> Answer {
        let mut head = self.head(&call);
        let routed = Operation::of(&head).unwrap();
        let (mut request, extras) = head.normalize(routed, &Payload::Unsigned, &[]).unwrap();
        context.extras = extras;
        context.extras.body = call.body.clone();
        request.extensions_mut().insert(context);
        *request.headers_mut() =
            http::HeaderMap::from_iter([(http::header::CONTENT_LENGTH, call.body.len().into())]);
        let s3 = super::layer::s3_service(&self.gateway.backend);
        let response = s3.call(request.map(|()| call.body.into())).await.unwrap();
        let (parts, body) = response.into_parts();
        Answer {
            status: parts.status,
            headers: parts.headers,
            body: body.collect().await.unwrap().to_bytes(),
        }
    }
}

fn row(name: &str) -> &'static Operation {
    OPERATIONS.iter().find(|row| row.name == name).unwrap()
}

/// The smallest request that matches a row.
fn request_for(operation: &Operation) -> Call {
    let path = match operation.target {
        Target::Service => "/",
        Target::Bucket => "/bucket",
        Target::Object => "/bucket/key",
    };
    let select = |call: Call, selector: &Selector| match *selector {
        Selector::Query(name) => call.query(name, "1"),
        Selector::QueryValue(name, value) => call.query(name, value),
        Selector::CopySource => call.header("x-amz-copy-source", "bucket/source"),
    };
    operation
        .selectors
        .iter()
        .fold(call(operation.method, path), select)
}

/// A valid request for a row, on what [`Fixture::populate`] has created.
fn valid_request_for(operation: &Operation, upload: &str) -> Call {
    let mut request = request_for(operation);
    for (_, value) in request.query.iter_mut().filter(|pair| pair.0 == "uploadId") {
        upload.clone_into(value);
    }
    match operation.name {
        "DeleteObjects" => request.body("<Delete><Object><Key>key</Key></Object></Delete>"),
        "GetObjectAttributes" => request.header("x-amz-object-attributes", "ETag"),
        "PutObjectAcl" | "PutBucketAcl" => request.header("x-amz-acl", "public-read"),
        "PutObjectTagging" => request.body("<Tagging><TagSet/></Tagging>"),
        "PutObjectLegalHold" => request.body("<LegalHold><Status>ON</Status></LegalHold>"),
        _ => request,
    }
}

#[track_caller]
fn assert_denied(response: &Answer, request: &Call) {
    let text = response.text();
    // DeleteObjects reports each key by itself.
    let is_per_key = text.contains("<DeleteResult") && !text.contains("<Deleted>");
    assert!(response.status == 403 || is_per_key, "{request:?}: {text}");
    if request.method != "HEAD" {
        assert_eq!(response.code(), "AccessDenied", "{request:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_row_is_shadowed_and_s3s_routes_each_to_the_same_action() {
    let fixture = Fixture::start().await;
    for operation in OPERATIONS {
        let request = request_for(operation);
        let routed = Operation::of(&fixture.head(&request)).unwrap();
        assert_eq!(routed.name, operation.name);
        let response = fixture.client.send(request).await;
        let text = response.text();
        assert!(response.status.as_u16() < 500, "{}: {text}", operation.name);
        assert!(
            !text.contains("more than one operation"),
            "{}",
            operation.name
        );
    }
}

#[tokio::test(start_paused = true)]
async fn every_operation_refuses_an_anonymous_caller_and_an_unrelated_user() {
    let fixture = Fixture::start().await;
    let upload = fixture.populate().await;
    let colleague = fixture.user("colleague", ROOT_ACCOUNT).await;
    let stranger = fixture.user("stranger", OTHER_ACCOUNT).await;
    // The second round has a policy, which takes the shortcuts for private buckets away.
    for _ in 0..2 {
        for operation in OPERATIONS {
            let request = valid_request_for(operation, &upload);
            let mut requests = vec![request.clone()];
            if operation.parameters.contains(&"versionId") {
                requests.push(request.clone().query("versionId", "null"));
            }
            if operation.target == Target::Object {
                let path = "/bucket/missing".to_owned();
                requests.push(Call { path, ..request });
            }
            for request in requests {
                assert_denied(&fixture.client.anonymous(request.clone()).await, &request);
                assert_denied(&colleague.send(request.clone()).await, &request);
                // An account's owner may list and create its own buckets.
                if !operation.has(Flag::OfAccount) {
                    assert_denied(&stranger.send(request.clone()).await, &request);
                }
            }
        }
        fixture
            .deny("s3:GetObject", "arn:aws:s3:::bucket/other")
            .await;
    }
    assert!(
        stranger
            .get("/")
            .await
            .expect(200)
            .elements("Name")
            .is_empty()
    );
    let taken = stranger.send(call("PUT", "/bucket")).await;
    taken.refused(409, "BucketAlreadyExists");
    assert_eq!(fixture.client.get("/bucket/key").await.text(), "data");
}

#[tokio::test(start_paused = true)]
async fn what_is_routed_without_the_table_refuses_an_anonymous_caller() {
    let Fixture {
        client, _server, ..
    } = Fixture::start().await;
    let form = "--x\r\nContent-Disposition: form-data; name=\"key\"\r\n\r\nkey\r\n--x\r\n\
                Content-Disposition: form-data; name=\"file\"\r\n\r\ndata\r\n--x--\r\n";
    let post = call("POST", "/bucket").header("content-type", "multipart/form-data; boundary=x");
    let preflight = call("OPTIONS", "/bucket/key").header("origin", "https://example.com");
    for request in [
        call("PATCH", "/bucket"),
        call("GET", "/bucket").query("analytics", ""),
        call("GET", "/").query("Action", "GetSessionToken"),
        post.body(form),
        preflight.header("access-control-request-method", "GET"),
    ] {
        client.anonymous(request).await.expect(403);
    }
    client.get("/bucket/key").await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn every_operation_obeys_a_denial_of_its_own_action() {
    let fixture = Fixture::start().await;
    let upload = fixture.populate().await;
    // The owner can always repair the policy.
    let is_bound = |row: &&Operation| {
        !row.has(Flag::OfAccount) && !row.action.name(None).ends_with("BucketPolicy")
    };
    for operation in OPERATIONS.iter().filter(is_bound) {
        let arn = match operation.target == Target::Object || operation.has(Flag::KeysInBody) {
            true => "arn:aws:s3:::bucket/key",
            false => "arn:aws:s3:::bucket",
        };
        fixture.deny(operation.action.name(None), arn).await;
        let request = valid_request_for(operation, &upload);
        assert_denied(&fixture.client.send(request.clone()).await, &request);
    }
}

#[tokio::test(start_paused = true)]
async fn every_xml_body_is_subject_to_the_buffering_limit() {
    let fixture = Fixture::start().await;
    assert_eq!(row("PutBucketVersioning").body, BodyKind::Xml);
    for operation in OPERATIONS
        .iter()
        .filter(|row| matches!(row.body, BodyKind::Xml | BodyKind::Json))
    {
        let request = request_for(operation).header("x-amz-decoded-content-length", "8388609");
        let response = fixture.client.send(request.body("<a/>")).await;
        assert_eq!(
            response.code(),
            "MaxMessageLengthExceeded",
            "{}",
            operation.name
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_source_of_every_copy_is_authorized() {
    let fixture = Fixture::start().await;
    let upload = fixture.populate().await;
    let arn = "arn:aws:s3:::bucket/source";
    for operation in OPERATIONS.iter().filter(|row| row.is_copy()) {
        for (source, action, status) in [
            ("bucket/source", "s3:GetObject", 403),
            ("bucket/source", "s3:GetObjectVersion", 200),
            ("bucket/source?versionId=null", "s3:GetObjectVersion", 403),
        ] {
            let mut request = valid_request_for(operation, &upload);
            request.headers = vec![("x-amz-copy-source".to_owned(), source.to_owned())];
            fixture.deny(action, arn).await;
            fixture.client.send(request).await.expect(status);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn each_key_of_a_multi_delete_is_authorized() {
    let fixture = Fixture::start().await;
    let (client, operation) = (&fixture.client, row("DeleteObjects"));
    for (action, version) in [
        ("s3:DeleteObject", ""),
        ("s3:DeleteObjectVersion", "<VersionId>null</VersionId>"),
    ] {
        let mut objects = String::new();
        for key in ["a", "b", "c"] {
            client.put(&format!("/bucket/{key}"), "x").await.expect(200);
            objects += &format!("<Object><Key>{key}</Key>{version}</Object>");
        }
        let request = request_for(operation).body(format!("<Delete>{objects}</Delete>"));
        fixture.deny(action, "arn:aws:s3:::bucket/b").await;
        let response = client.send(request).await;
        assert_eq!(response.expect(200).elements("Code"), ["AccessDenied"]);
        assert_eq!(client.get("/bucket").await.elements("Key"), ["b"]);
    }
}

#[tokio::test(start_paused = true)]
async fn no_handler_runs_under_the_authorization_of_another_action() {
    let fixture = Fixture::start().await;
    let context = fixture.admitted(row("HeadBucket")).await;
    let response = fixture.handle(context, call("DELETE", "/bucket"));
    response.await.refused(400, "InvalidRequest");
    fixture.client.head("/bucket").await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn a_response_is_withheld_unless_the_handler_authorized_the_record() {
    let fixture = Fixture::start().await;
    fixture.populate().await;
    let (backend, context) = (
        &fixture.gateway.backend,
        fixture.admitted(row("GetObject")).await,
    );
    let (bucket, action) = (context.bucket().unwrap(), context.operation.action);
    context
        .authorize(backend, "s3:GetObject", bucket, Some("key"), None, None)
        .unwrap();
    assert!(context.check_record_authorized().is_err());
    context
        .readable(backend, action, bucket, "key", None)
        .await
        .unwrap();
    context.check_record_authorized().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_recreated_bucket_does_not_inherit_a_decision() {
    let fixture = Fixture::start().await;
    let stranger = fixture.user("stranger", OTHER_ACCOUNT).await;
    let enable = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let configure = |name| call("PUT", "/bucket").query(name, "");
    let mut pending = Vec::new();
    for (name, request) in [
        ("DeleteBucket", call("DELETE", "/bucket")),
        ("PutBucketVersioning", configure("versioning").body(enable)),
        (
            "PutBucketAcl",
            configure("acl").header("x-amz-acl", "public-read"),
        ),
        (
            "PutObject",
            call("PUT", "/bucket/key").header("content-length", "0"),
        ),
    ] {
        pending.push((fixture.admitted(row(name)).await, request));
    }
    fixture.client.delete("/bucket").await.expect(204);
    stranger.send(call("PUT", "/bucket")).await.expect(200);
    for (context, request) in pending {
        let response = fixture.handle(context, request.clone()).await;
        assert!(
            [404, 503].contains(&response.status.as_u16()),
            "{request:?}: {response:?}"
        );
    }
    assert!(
        stranger
            .get("/bucket")
            .await
            .expect(200)
            .elements("Key")
            .is_empty()
    );
    let versioning = stranger
        .send(call("GET", "/bucket").query("versioning", ""))
        .await;
    assert_eq!(versioning.element("Status"), None);
    stranger.anonymous(call("GET", "/bucket")).await.expect(403);
}

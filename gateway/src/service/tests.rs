//! Properties that hold for every row of the operation table, and authorization inside handlers.

#[expect(dead_code, reason = "shared with the integration tests")]
#[path = "../../tests/s3/support/client.rs"]
mod client;
#[path = "../../tests/s3/support/sign.rs"]
mod sign;

use std::sync::Arc;

use enfilade_cluster::api::memory::MemoryMetadata;
use enfilade_cluster::api::root::Birth;
use enfilade_cluster::env::Env;
use enfilade_placement::{ClusterId, EnclosureId, Incarnation};
use enfilade_storage_node::client::memory::MemoryNodes;
use http::request::Parts;
use http_body_util::BodyExt;
use s3s::service::S3ServiceBuilder;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use self::client::{ACCESS_KEY, Answer, Call, Client, SECRET_KEY, call};
use crate::auth::{Payload, Principal};
use crate::request::{BodyKind, Head, Hosts, Operation, RequestContext, Selector, Target};
use crate::s3::OPERATIONS;
use crate::{Gateway, GatewaySettings};

/// A gateway without volumes, which is enough for inline objects, with the bucket `bucket`.
struct Fixture {
    gateway: Gateway,
    client: Client,
    _server: AbortOnDropHandle<()>,
}

impl Fixture {
    async fn start() -> Self {
        let (env, cluster) = (Env::real(), ClusterId::new(1));
        let birth = Birth {
            cluster,
            profile: "4+2".parse().unwrap(),
            volume_target: 1 << 40,
            open_volumes: 2,
            replicas: vec![EnclosureId::new(1)],
        };
        let metadata = Arc::new(MemoryMetadata::born(birth, env.clone()));
        let nodes = Arc::new(MemoryNodes::new(cluster, Incarnation::new(1), 6, 1));
        let settings = GatewaySettings::new(ACCESS_KEY, SECRET_KEY);
        let registry = prometheus::Registry::new();
        let gateway = Gateway::new(settings, env, metadata, nodes, &registry).unwrap();
        gateway.view().refresh().await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(listener.local_addr().unwrap());
        let serving = gateway.clone();
        let server = async move { serving.serve(listener, std::future::pending()).await };
        let server = AbortOnDropHandle::new(tokio::spawn(server));
        client.send(call("PUT", "/bucket")).await.expect(200);
        Self {
            gateway,
            client,
            _server: server,
        }
    }

    fn head(&self, call: &Call) -> Head {
        let parts: Parts = self.client.signed(call).into_parts().0;
        Head::parse(parts, &Hosts::new(&[])).unwrap()
    }

    /// Runs a request's handler as if the service had authorized `principal` for `operation`.
    async fn handle(
        &self,
        principal: Principal,
        operation: &'static Operation,
        call: Call,
    ) -> Answer {
        let head = self.head(&call);
        let routed = Operation::of(&head).unwrap();
        let (mut request, extras) = head.normalize(routed, &Payload::Unsigned).unwrap();
        let span = tracing::Span::none();
        request.extensions_mut().insert(RequestContext {
            principal,
            operation,
            span,
            extras,
        });
        let s3 = S3ServiceBuilder::new(self.gateway.backend.clone()).build();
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

#[tokio::test]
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

#[tokio::test]
async fn every_operation_refuses_an_anonymous_caller() {
    let Fixture {
        client, _server, ..
    } = Fixture::start().await;
    let unimplemented = call("PATCH", "/bucket");
    for call in OPERATIONS.iter().map(request_for).chain([unimplemented]) {
        let mut request = client.signed(&call);
        request.headers_mut().remove("authorization");
        let response = client.exchange(request).await;
        assert_eq!(response.status, 403, "{call:?}");
        if call.method != "HEAD" {
            assert_eq!(response.code(), "AccessDenied", "{call:?}");
        }
    }
}

#[tokio::test]
async fn every_xml_body_is_subject_to_the_buffering_limit() {
    let fixture = Fixture::start().await;
    assert_eq!(row("PutBucketVersioning").body, BodyKind::Xml);
    for operation in OPERATIONS.iter().filter(|row| row.body == BodyKind::Xml) {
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

#[tokio::test]
async fn the_source_of_every_copy_is_authorized() {
    let fixture = Fixture::start().await;
    let client = &fixture.client;
    client.put("/bucket/source", "data").await.expect(200);
    let created = client.send(call("POST", "/bucket/key").query("uploads", ""));
    let upload = created.await.expect(200).element("UploadId").unwrap();
    let arn = "arn:aws:s3:::bucket/source";
    for operation in OPERATIONS.iter().filter(|row| row.is_copy()) {
        for (source, action, status) in [
            ("bucket/source", "s3:GetObject", 403),
            ("bucket/source", "s3:GetObjectVersion", 200),
            ("bucket/source?versionId=null", "s3:GetObjectVersion", 403),
        ] {
            let mut request = request_for(operation);
            request.headers = vec![("x-amz-copy-source".to_owned(), source.to_owned())];
            for (_, value) in request.query.iter_mut().filter(|pair| pair.0 == "uploadId") {
                value.clone_from(&upload);
            }
            let principal = Principal::AllExcept { action, arn };
            fixture
                .handle(principal, operation, request)
                .await
                .expect(status);
        }
    }
}

#[tokio::test]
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
        let arn = "arn:aws:s3:::bucket/b";
        let principal = Principal::AllExcept { action, arn };
        let response = fixture.handle(principal, operation, request).await;
        assert_eq!(response.expect(200).elements("Code"), ["AccessDenied"]);
        assert_eq!(client.get("/bucket").await.elements("Key"), ["b"]);
    }
}

#[tokio::test]
async fn no_handler_runs_under_the_authorization_of_another_action() {
    let fixture = Fixture::start().await;
    let response = fixture.handle(
        Principal::Root,
        row("HeadBucket"),
        call("DELETE", "/bucket"),
    );
    response.await.refused(400, "InvalidRequest");
    fixture.client.head("/bucket").await.expect(200);
}

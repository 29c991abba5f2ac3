//! Service discovery and traffic, between processes that share an in-memory metadata service.

use std::sync::Arc;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::memory::MemoryMetadata;
use enfilade_meta::api::root::{Addresses, BootstrapParams};
use enfilade_meta::env::Env;
use enfilade_meta::testing::{check, pace, until};
use enfilade_placement::{ChainId, ClusterId, EnclosureId, Profile};
use hyper::Request;
use prometheus::{IntCounterVec, Opts};
use serde_json::{Value, json};

use super::{
    Admin, AdminAccess, AdminServer, MetricsAccess, as_root, bind, call, send, starting,
    starting_with, with_transport,
};
use crate::join::join;
use crate::model::directory::ProcessRole;

const TARGETS: &str = "GET /prometheus/targets";

/// A process of a new cluster whose only enclosure has these addresses.
async fn first_process(addresses: Addresses, role: ProcessRole) -> Arc<Admin> {
    let (env, id) = (Env::real(), EnclosureId::new(1));
    let params = BootstrapParams {
        cluster: ClusterId::new(1),
        profile: Profile::new(2, 2).unwrap(),
        volume_target: 1 << 30,
        open_volumes: 1,
        replicas: vec![id],
    };
    let metadata: Arc<dyn MetadataClient> = Arc::new(MemoryMetadata::born(params, env.clone()));
    let address = addresses.admin.clone();
    let joined = join(&*metadata, &env, Some(id), ChainId::new(2), addresses);
    joined.await.unwrap();
    let admin = starting();
    assert!(admin.metadata.set(metadata).is_ok());
    admin.ready.set(()).unwrap();
    admin.directory.enter(address, role);
    admin
}

pub(super) struct Running {
    pub(super) admin: Arc<Admin>,
    pub(super) address: String,
    pub(super) server: AdminServer,
}

/// Starts an enclosure's process, or a gateway in the cluster of `peer`.
pub(super) async fn run(peer: Option<&Admin>) -> Running {
    pace();
    let listener = bind("a test", ([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let admin = if let Some(peer) = peer {
        let admin = with_transport(peer.transport.clone(), peer.access);
        let metadata = Arc::clone(peer.metadata().unwrap());
        assert!(admin.metadata.set(metadata).is_ok());
        admin.s3.set(listener.local_addr().unwrap()).unwrap();
        admin.ready.set(()).unwrap();
        admin.directory.enter(address.clone(), ProcessRole::Gateway);
        admin
    } else {
        let addresses = Addresses {
            shard: address.clone(),
            meta: address.clone(),
            admin: address.clone(),
        };
        first_process(addresses, ProcessRole::Enclosure).await
    };
    let server = AdminServer::start(listener, Arc::clone(&admin));
    Running {
        admin,
        address,
        server,
    }
}

/// Polls a route until `accept` holds for its response.
async fn poll(admin: &Arc<Admin>, line: &str, accept: impl Fn(&Value) -> bool) -> Value {
    until(&format!("{line} responds as expected"), async || {
        let response = send(admin, Some(&admin.transport.root_credentials()), line, "").await;
        check(response.json(), &accept)
    })
    .await
}

pub(super) async fn targets(admin: &Arc<Admin>, count: usize) -> Value {
    let accept = |list: &Value| list.as_array().unwrap().len() == count;
    poll(admin, TARGETS, accept).await
}

#[tokio::test(start_paused = true)]
async fn discovery_is_open_exactly_when_metrics_are_and_fails_without_a_topology() {
    for (metrics, anonymous) in [(MetricsAccess::Loopback, 503), (MetricsAccess::Nobody, 401)] {
        let admin = starting_with(AdminAccess {
            metrics,
            open_health: metrics == MetricsAccess::Nobody,
            ..AdminAccess::default()
        });
        assert_eq!(send(&admin, None, TARGETS, "").await.error(), anonymous);
        let root = Some(&admin.transport.root_credentials());
        assert_eq!(send(&admin, root, TARGETS, "").await.error(), 503);
    }
}

#[tokio::test(start_paused = true)]
async fn internal_routes_need_the_token_and_reject_bad_input() {
    let admin = starting();
    let token = admin.transport.credentials();
    let announcement = |address| {
        json!({"address": address, "role": "gateway", "https": "off", "time_ms": 1,
               "stopped": false})
    };
    let extreme = json!({"age_ms": u64::MAX, "intervals": u32::MAX});
    for (line, body, status) in [
        ("POST /admin/v1/directory", announcement("a:1/b"), 400),
        ("POST /admin/v1/directory", json!({}), 400),
        ("POST /admin/v1/directory", announcement("a:1"), 200),
        ("GET /admin/v1/directory", json!({}), 200),
        ("POST /admin/v1/local/traffic", extreme, 200),
        ("GET /admin/v1/traffic", json!({}), 401),
    ] {
        let body = body.to_string();
        assert_eq!(send(&admin, None, line, &body).await.error(), 401, "{line}");
        let response = send(&admin, Some(&token), line, &body).await;
        assert_eq!(response.status, status, "{line}");
    }
    assert_eq!(admin.directory.announcements().len(), 1);
    assert_eq!(as_root(&admin, "GET traffic", "").await.error(), 503);
}

#[tokio::test(start_paused = true)]
async fn a_wildcard_address_becomes_the_one_that_the_client_used() {
    let addresses = Addresses {
        admin: "0.0.0.0:9001".to_owned(),
        ..Addresses::default()
    };
    let admin = first_process(addresses, ProcessRole::Up).await;
    let request = Request::get("/prometheus/targets").header("host", "store.test:80");
    let cluster = ClusterId::new(1).to_string();
    let labels = json!({"__scheme__": "http", "cluster": cluster, "role": "up"});
    let expected = json!([{"targets": ["store.test:80"], "labels": labels}]);
    assert_eq!(call(&admin, request, "").await.json(), expected);
}

#[tokio::test(start_paused = true)]
async fn every_process_lists_a_gateway_until_it_leaves() {
    let enclosure = run(None).await;
    let first = run(Some(&enclosure.admin)).await;
    let second = run(Some(&enclosure.admin)).await;
    let listed = targets(&enclosure.admin, 3).await;
    assert_eq!(targets(&first.admin, 3).await, listed);
    assert_eq!(listed[0]["targets"], json!([enclosure.address]));
    assert_eq!(listed[0]["labels"]["enclosure"], "1");
    assert_eq!(listed[0]["labels"]["chain"], "2");
    second.admin.directory.leave().await;
    let listed = targets(&first.admin, 2).await;
    assert_eq!(listed[1]["targets"], json!([first.address]));
    assert_eq!(listed[1]["labels"]["role"], "gateway");
    enclosure.server.stop().await;
    assert_eq!(targets(&first.admin, 2).await, listed);
}

#[tokio::test(start_paused = true)]
async fn traffic_includes_the_server_errors_of_other_gateways_and_counts_silent_ones() {
    let enclosure = run(None).await;
    let gateway = run(Some(&enclosure.admin)).await;
    let silent = run(Some(&enclosure.admin)).await;
    silent.server.stop().await;
    let options = Opts::new("enfilade_gateway_errors_total", "Failed requests.");
    let errors = IntCounterVec::new(options, &["class"]).unwrap();
    errors.with_label_values(&["client"]).inc_by(1000);
    errors.with_label_values(&["server"]).inc_by(50);
    gateway.admin.registry.register(Box::new(errors)).unwrap();
    targets(&enclosure.admin, 3).await;
    let traffic = poll(&enclosure.admin, "GET /admin/v1/traffic", |traffic| {
        let samples = traffic["samples"].as_array().unwrap().iter();
        let rates: f64 = samples.map(|one| one["errors"].as_f64().unwrap()).sum();
        rates > 0.0
    })
    .await;
    let newest = traffic["samples"].as_array().unwrap().last().unwrap();
    assert!(newest["errors"].as_f64().unwrap() <= 10.01, "{newest}");
    assert_eq!(
        (&newest["processes"], &newest["silent"]),
        (&json!(1), &json!(1))
    );
}

//! Changes to tags and locks at several sites.

use enfilade_meta::api::residency::RemoteId;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;

use super::conflicts::{TO_THIRD, replicate_to_third, third};
use super::{ORIGIN, Site, sites};
use crate::support::client::{Call, Client};
use crate::support::cluster::Cluster;

const TAGGED: &str = "x-enfilade-tagged";

impl Site {
    fn tagging(&self, value: &str) -> Call {
        let tag = format!("<Tag><Key>k</Key><Value>{value}</Value></Tag>");
        let xml = format!("<Tagging><TagSet>{tag}</TagSet></Tagging>");
        self.call("PUT", "k").query("tagging", "").body(xml)
    }

    async fn value(&self) -> String {
        let get = self.call("GET", "k").query("tagging", "");
        let answer = self.client.send(get).await.expect(200);
        answer.element("Value").unwrap_or_default()
    }

    async fn tagged_ms(&self) -> u64 {
        let head = self.client.send(self.call("HEAD", "k")).await;
        head.header(TAGGED).parse().unwrap()
    }

    async fn enable_locks(&self) {
        let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        (self.ok(self.call("PUT", "").query("versioning", "").body(xml))).await;
        let xml = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
                   </ObjectLockConfiguration>";
        (self.ok(self.call("PUT", "").query("object-lock", "").body(xml))).await;
    }

    async fn hold(&self, status: &str) {
        let xml = format!("<LegalHold><Status>{status}</Status></LegalHold>");
        (self.ok(self.call("PUT", "k").query("legal-hold", "").body(xml))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn tags_of_a_failover_outlast_locks_and_rechecks_and_return_with_a_failback() {
    let (here, there) = sites([true; 2]).await;
    for site in [&here, &there] {
        site.enable_locks().await;
    }
    here.replicate("").await;
    here.put("k", "1").await;
    here.ok(here.tagging("old")).await;
    here.drain().await;
    assert_eq!(there.tagged_ms().await, here.tagged_ms().await);
    there.ok(there.tagging("new")).await;
    here.hold("ON").await;
    here.drain().await;
    here.backfill(true, false).await;
    let report = here.drain().await;
    assert_eq!((report.skipped, report.failed), (2, 0));
    assert!(report.notes[0].contains("newer tags"), "{report:?}");
    assert_eq!(there.value().await, "new");

    there.hold("OFF").await;
    there.replicate("").await;
    there.backfill(true, false).await;
    assert_eq!(here.value().await, "new");
    let report = there.drain().await;
    assert!(report.notes[0].contains("stronger lock"), "{report:?}");
    (here.ok(here.call("DELETE", "k").query("tagging", ""))).await;
    here.drain().await;
    assert_eq!(there.value().await, "");
}

#[tokio::test(start_paused = true)]
async fn the_original_passes_later_tags_on_and_a_lagging_site_does_not_undo_them() {
    let (here, there) = sites([false; 2]).await;
    let third = third([&here, &there]).await;
    here.replicate("").await;
    here.put("k", "1").await;
    here.ok(here.tagging("old")).await;
    here.drain().await;
    replicate_to_third(&here, "").await;
    here.backfill(false, false).await;
    here.cluster.drain(TO_THIRD).await;
    there.ok(there.tagging("new")).await;
    there.replicate("").await;
    there.backfill(true, false).await;
    here.cluster.drain(TO_THIRD).await;
    assert_eq!(third.value().await, "new");

    third.ok(third.tagging("newest")).await;
    replicate_to_third(&there, "").await;
    there.backfill(true, false).await;
    assert_eq!(there.cluster.drain(TO_THIRD).await.skipped, 1);
    assert_eq!(third.value().await, "newest");
}

#[tokio::test(start_paused = true)]
async fn a_destination_refuses_older_tags_and_a_restored_source_spares_later_ones() {
    let (here, there) = sites([false; 2]).await;
    here.replicate("").await;
    here.put("k", "1").await;
    here.drain().await;
    here.ok(here.tagging("backlog")).await;
    let (origin, lost_ms) = (here.lost_origin("k").await, here.tagged_ms().await + 60_000);
    let sent = |value: &str| there.tagging(value).header(ORIGIN, &origin);
    let lost = sent("lost").header(TAGGED, &lost_ms.to_string());
    there.ok(lost).await;
    assert_eq!(here.drain().await.skipped, 1);
    for (call, status) in [
        (sent("older").header(TAGGED, "1"), 412),
        (sent("malformed").header(TAGGED, "soon"), 400),
        (sent("undated"), 400),
    ] {
        there.client.send(call).await.expect(status);
    }
    assert_eq!(there.value().await, "lost");
    there.ok(there.tagging("client").header(TAGGED, "1")).await;
    assert!(there.tagged_ms().await > lost_ms);
}

/// A client of a relay that hides the dates of tags, as another S3 store has none.
async fn without_dates(client: &Client) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (relayed, to) = (Client::new(listener.local_addr().unwrap()), client.address);
    let http = legacy::Client::builder(TokioExecutor::new()).build_http::<Incoming>();
    let forward = service_fn(move |mut request: Request<Incoming>| {
        let http = http.clone();
        async move {
            *request.uri_mut() = format!("http://{to}{}", request.uri()).parse().unwrap();
            let mut response = http.request(request).await?;
            response.headers_mut().remove(TAGGED);
            Ok::<_, legacy::Error>(response)
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let server = http1::Builder::new();
            tokio::spawn(server.serve_connection(TokioIo::new(stream), forward.clone()));
        }
    });
    relayed
}

#[tokio::test(start_paused = true)]
async fn only_a_change_of_tags_replaces_those_of_a_destination_without_dates() {
    let (here, _there) = sites([true; 2]).await;
    let cluster = Cluster::start().await;
    // The clusters have the same id, so their buckets need different ones.
    cluster.bucket("first").await;
    let old = Site::new(cluster, "third").await;
    let undated = without_dates(&old.client).await;
    let (cluster, peer) = (&here.cluster, Some(&undated));
    (cluster.add_remote(RemoteId(2), "THIRD", "s3://third", peer)).await;
    for site in [&here, &old] {
        site.enable_locks().await;
    }
    replicate_to_third(&here, "").await;
    here.put("k", "1").await;
    here.cluster.drain(TO_THIRD).await;
    old.ok(old.tagging("theirs")).await;
    here.hold("ON").await;
    here.backfill(true, false).await;
    let report = here.cluster.drain(TO_THIRD).await;
    assert!(report.notes[0].contains("order is unknown"), "{report:?}");
    assert_eq!(old.value().await, "theirs");

    here.hold("ON").await;
    here.ok(here.tagging("ours")).await;
    let report = here.cluster.drain(TO_THIRD).await;
    assert!(report.notes.iter().any(|note| note.contains("no date")));
    assert_eq!(old.value().await, "ours");
}

//! Changes to tags and locks at several sites.

use enfilade_meta::api::level::Level;
use enfilade_meta::api::residency::RemoteId;

use super::conflicts::{TO_THIRD, replicate_to_third, third};
use super::{ORIGIN, Site, sites};
use crate::support::client::Call;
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

#[tokio::test(start_paused = true)]
async fn only_a_change_of_tags_replaces_those_of_a_destination_without_dates() {
    let (here, _there) = sites([true; 2]).await;
    let cluster = Cluster::at(Level::SECOND, |_| {}).await;
    // The clusters have the same id, so their buckets need different ones.
    cluster.bucket("first").await;
    let old = Site::new(cluster, "third").await;
    let (cluster, peer) = (&here.cluster, Some(&old.client));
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

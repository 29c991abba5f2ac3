//! Writes and deletes at several sites, failback, and buckets that share a destination.

use enfilade_gateway::replication::overlaps;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::Queue;

use super::{DELETES, MARKERS, ORIGIN, STATUS, Site, rules, sites};
use crate::support::client::call;
use crate::support::cluster::Cluster;

const MODES: [[bool; 2]; 4] = [[false, false], [false, true], [true, false], [true, true]];

impl Site {
    /// The content of the current object.
    pub(super) async fn read(&self, key: &str) -> Option<String> {
        let answer = self.client.send(self.call("GET", key)).await;
        (answer.status != 404).then(|| answer.expect(200).text())
    }

    pub(super) async fn tag(&self, key: &str) {
        let xml = "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>";
        (self.ok(self.call("PUT", key).query("tagging", "").body(xml))).await;
    }

    /// The origin of a later write to the key, which a restore has made this site forget.
    pub(super) async fn lost_origin(&self, key: &str) -> String {
        let head = self.client.send(self.call("HEAD", key)).await;
        let fields: Vec<_> = head.header("x-enfilade-original").split('/').collect();
        let next = |field: &str| field.parse::<u64>().unwrap() + 1000;
        format!("{}/{}/{}", fields[0], next(fields[1]), next(fields[2]))
    }

    async fn versions(&self, key: &str) -> Vec<String> {
        let list = self.call("GET", "").query("versions", "");
        let listed = self.client.send(list.query("prefix", key)).await;
        let mut ids = listed.elements("VersionId");
        ids.sort_by_key(|id| (id.len(), id.clone()));
        ids
    }

    async fn delete_version(&self, key: &str, id: &str) {
        (self.ok(self.call("DELETE", key).query("versionId", id))).await;
    }
}

/// A third site, to which `peers` have the remote `THIRD`.
pub(super) async fn third(peers: [&Site; 2]) -> Site {
    let cluster = Cluster::start().await;
    for name in ["first", "second"] {
        cluster.bucket(name).await;
    }
    let site = Site::new(cluster, "third").await;
    for peer in peers {
        let client = Some(&site.client);
        (peer
            .cluster
            .add_remote(RemoteId(2), "THIRD", "s3://third", client))
        .await;
    }
    site
}

pub(super) async fn replicate_to_third(site: &Site, options: &str) {
    let put = site.call("PUT", "").query("replication", "");
    site.ok(put.body(rules("THIRD", options))).await;
}

pub(super) const TO_THIRD: Queue = Queue::Replication(RemoteId(2));

#[tokio::test(start_paused = true)]
async fn a_backlog_replaces_and_hides_no_write_after_a_failover() {
    for mode in MODES {
        let (here, there) = sites(mode).await;
        here.replicate(&[MARKERS, DELETES].concat()).await;
        for key in ["written", "deleted"] {
            here.put(key, "old").await;
        }
        here.ok(here.call("DELETE", "deleted")).await;
        for key in ["written", "deleted"] {
            there.put(key, "new").await;
        }
        let report = here.drain().await;
        assert_eq!(report.objects, 0, "{mode:?}");
        assert_eq!(here.status("written").await.unwrap(), "FAILED");
        here.backfill(false, false).await;
        assert_eq!(here.status("written").await, None);
        let after = here.drain().await;
        assert!(after.skipped > report.skipped && after.failed == report.failed);
        assert!(after.notes[0].contains("newer version"), "{after:?}");
        for key in ["written", "deleted"] {
            assert_eq!(there.history(key).await, ["new"], "{mode:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn tags_and_rechecks_spare_later_writes_and_a_recheck_brings_them_back() {
    for mode in MODES {
        let (here, there) = sites(mode).await;
        here.replicate(MARKERS).await;
        for key in ["failover", "restore"] {
            here.put(key, "old").await;
        }
        here.drain().await;
        there.put("failover", "new").await;
        let lost = here.lost_origin("restore").await;
        (there.ok(there
            .call("PUT", "restore")
            .header(ORIGIN, &lost)
            .body("new")))
        .await;
        for key in ["failover", "restore"] {
            here.tag(key).await;
        }
        here.drain().await;
        here.backfill(true, false).await;
        assert_eq!(here.drain().await.failed, 0, "{mode:?}");
        for key in ["failover", "restore"] {
            assert_eq!(there.history(key).await[usize::from(mode[1])..], ["new"]);
        }

        there.replicate(MARKERS).await;
        there.backfill(false, false).await;
        assert_eq!(here.read("failover").await.unwrap(), "new");
        assert_eq!(here.read("restore").await.unwrap(), "old");
        there.backfill(true, false).await;
        assert_eq!(here.read("restore").await.unwrap(), "new");
        assert_eq!(there.drain().await.failed, 0, "{mode:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_returning_version_with_a_higher_stamp_spares_a_later_write() {
    let (here, there) = sites([false; 2]).await;
    here.put("k", "new").await;
    let lost = here.lost_origin("k").await;
    let (stamp, _) = lost.rsplit_once('/').unwrap();
    let put = there.call("PUT", "k").header(ORIGIN, &format!("{stamp}/1"));
    there.ok(put.body("old")).await;
    there.replicate("").await;
    there.backfill(true, false).await;
    assert_eq!(here.read("k").await.unwrap(), "new");
    assert_eq!(there.drain().await.skipped, 1);
}

#[tokio::test(start_paused = true)]
async fn a_copied_cluster_replicates_only_under_its_own_rules() {
    let (here, there) = sites([false; 2]).await;
    here.replicate(DELETES).await;
    for key in ["deleted", "edited"] {
        here.put(key, "original").await;
    }
    here.drain().await;
    here.cluster.put_document("cluster-copy", "", "1").await;
    here.ok(here.call("DELETE", "deleted")).await;
    here.put("edited", "copy").await;
    let report = here.drain().await;
    assert_eq!(report.failed, 2);
    assert!(report.notes[0].contains("is a copy"), "{report:?}");
    assert_eq!(there.read("edited").await.unwrap(), "original");

    here.replicate(DELETES).await;
    here.backfill(false, false).await;
    assert_eq!(there.read("edited").await.unwrap(), "copy");
    assert_eq!(there.read("deleted").await.unwrap(), "original");
}

#[tokio::test(start_paused = true)]
async fn a_lagging_link_does_not_undo_the_write_of_a_third_site() {
    let (here, there) = sites([false; 2]).await;
    let third = third([&here, &there]).await;
    for (site, body) in [(&here, "old"), (&there, "new")] {
        replicate_to_third(site, "").await;
        site.put("k", body).await;
    }
    there.cluster.drain(TO_THIRD).await;
    assert_eq!(here.cluster.drain(TO_THIRD).await.failed, 1);
    assert_eq!(third.read("k").await.unwrap(), "new");
    here.put("k", "newest").await;
    let report = here.cluster.drain(TO_THIRD).await;
    assert_eq!(third.read("k").await.unwrap(), "newest");
    assert!(
        report
            .notes
            .iter()
            .any(|note| note.contains("replaced older replicas"))
    );
}

#[tokio::test(start_paused = true)]
async fn a_delete_of_a_replica_reaches_its_source_and_the_other_destinations() {
    for mode in MODES {
        let (here, there) = sites(mode).await;
        let (third, options) = (third([&here, &there]).await, [MARKERS, DELETES].concat());
        let second = rules("THIRD", &options);
        let second = &second[second.find("<Rule>").unwrap()..];
        let both = rules("PEER", &options).replace("</ReplicationConfiguration>", second);
        (here.ok(here.call("PUT", "").query("replication", "").body(both))).await;
        there.replicate(&options).await;
        for key in ["deleted", "overwritten"] {
            here.put(key, "1").await;
        }
        here.drain().await;
        here.cluster.drain(TO_THIRD).await;
        there.put("overwritten", "2").await;
        for key in ["deleted", "overwritten"] {
            there.ok(there.call("DELETE", key)).await;
        }
        assert_eq!(there.drain().await.failed + here.drain().await.failed, 0);
        here.cluster.drain(TO_THIRD).await;
        here.backfill(true, false).await;
        assert_eq!(third.read("deleted").await, None, "{mode:?}");
        for key in ["deleted", "overwritten"] {
            assert_eq!(
                (here.read(key).await, there.read(key).await),
                (None, None),
                "{mode:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn versions_and_markers_that_either_site_deletes_go_at_both() {
    let (here, there) = sites([true, true]).await;
    for site in [&here, &there] {
        site.replicate(&[MARKERS, DELETES].concat()).await;
    }
    here.put("k", "1").await;
    here.ok(here.call("DELETE", "k")).await;
    here.put("k", "2").await;
    here.put("k", "3").await;
    here.ok(here.call("DELETE", "k")).await;
    here.drain().await;
    for (site, index, left) in [
        (&there, 4, &["1", "-", "2", "3"][..]),
        (&there, 3, &["1", "-", "2"]),
        (&there, 0, &["-", "2"]),
        (&here, 1, &["-"]),
        (&there, 0, &[]),
    ] {
        site.delete_version("k", &site.versions("k").await[index])
            .await;
        for site in [&there, &here, &there] {
            assert_eq!(site.drain().await.failed, 0);
        }
        assert_eq!(here.history("k").await, left);
        assert_eq!(there.history("k").await, left);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backfill_refills_a_lost_site_with_replicas_in_their_order() {
    let (here, there) = sites([true, true]).await;
    here.put("k", "1").await;
    here.ok(here.call("DELETE", "k")).await;
    here.replicate(MARKERS).await;
    here.put("k", "2").await;
    here.drain().await;
    here.backfill(false, false).await;
    assert_eq!(there.history("k").await, ["2", "1", "-", "2"]);
    let third = third([&here, &there]).await;
    let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    (third.ok(third.call("PUT", "").query("versioning", "").body(xml))).await;
    replicate_to_third(&there, MARKERS).await;
    for recheck in [false, true] {
        there.backfill(recheck, false).await;
        let report = there.cluster.drain(TO_THIRD).await;
        assert_eq!((report.objects, report.failed, report.skipped), (3, 0, 0));
        assert_eq!(third.history("k").await, ["1", "-", "2"]);
    }
    there.tag("k").await;
    there.cluster.drain(TO_THIRD).await;
    let tags = third
        .client
        .send(third.call("GET", "k").query("tagging", ""));
    assert_eq!(tags.await.element("Value").unwrap(), "v");
}

#[tokio::test(start_paused = true)]
async fn a_second_bucket_cannot_take_over_a_key_of_the_destination() {
    let (here, there) = sites([false; 2]).await;
    here.replicate(DELETES).await;
    here.put("k", "first").await;
    here.drain().await;
    // The bucket with the next id is the destination, because the clusters have the same id.
    here.cluster.bucket("unused").await;
    let other = here.cluster.bucket("other").await;
    let view = here.cluster.gateway.view();
    let warnings = || overlaps(&view.root(), &view.documents(), None);
    assert!(warnings().is_empty());
    let put = call("PUT", "/other").query("replication", "");
    other
        .send(put.body(rules("PEER", DELETES)))
        .await
        .expect(200);
    assert!(warnings()[0].starts_with("buckets here, other all"));
    for key in ["k", "own"] {
        other
            .put(&format!("/other/{key}"), "second")
            .await
            .expect(200);
    }
    let report = here.drain().await;
    assert!(report.notes[0].contains("bucket here has"), "{report:?}");
    assert_eq!(other.head("/other/k").await.header(STATUS), "FAILED");
    other.send(call("DELETE", "/other/k")).await.expect(204);
    assert_eq!(here.drain().await.failed, 2);
    assert_eq!(there.read("k").await.unwrap(), "first");
    assert_eq!(there.read("own").await.unwrap(), "second");
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_is_its_own_destination_fails() {
    let (here, _there) = sites([true; 2]).await;
    let client = Some(&here.client);
    (here
        .cluster
        .add_remote(RemoteId(2), "THIRD", "s3://here", client))
    .await;
    replicate_to_third(&here, "").await;
    here.put("k", "1").await;
    let report = here.cluster.drain(TO_THIRD).await;
    assert!(report.notes[0].contains("into itself"), "{report:?}");
    assert_eq!(here.status("k").await.unwrap(), "FAILED");
}

#[tokio::test(start_paused = true)]
async fn a_rule_needs_a_grant_unless_the_bucket_has_one_that_includes_it() {
    let (here, _there) = sites([false; 2]).await;
    let policy = |remote: &str| {
        format!(
            r#"{{"Statement": [{{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}},
            {{"Effect": "Allow", "Action": "admin:Write",
              "Resource": "arn:enfilade:admin:::remotes/{remote}"}}]}}"#
        )
    };
    let intern = here.cluster.user("intern", Some(&policy("OTHER"))).await;
    let trusted = here.cluster.user("trusted", Some(&policy("PEER"))).await;
    let put = |prefix: &str, options: &str| {
        let options = format!("<Filter><Prefix>{prefix}</Prefix></Filter>{options}");
        (here.call("PUT", "").query("replication", "")).body(rules("PEER", &options))
    };
    let refusal = intern
        .send(put("a/", ""))
        .await
        .refused(403, "AccessDenied");
    assert!(refusal.text().contains("remotes/PEER"));
    trusted.send(put("a/", "")).await.expect(200);
    for (prefix, options, status) in [
        ("", "", 403),
        ("a/", MARKERS, 403),
        ("a/", DELETES, 403),
        ("a/", "", 200),
        ("a/b", "", 200),
    ] {
        intern.send(put(prefix, options)).await.expect(status);
    }
}

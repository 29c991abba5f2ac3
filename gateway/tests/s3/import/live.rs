//! Passes, deletions and the cut-over of a live import.

use std::time::Duration;

use enfilade_gateway::import::{self, CutOver, LiveImport};
use enfilade_gateway::jobs::{self, JobError, JobReport, JobState, PassOptions};
use enfilade_gateway::remotes;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::work::JobId;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::Env;
use enfilade_meta::testing::{check, until};
use enfilade_placement::BucketId;

use super::{SOURCE, Sites};
use crate::jobs::{split, split_during_write};
use crate::lifecycle;
use crate::support::client::{Client, call};

const PLAIN: PassOptions = PassOptions {
    dry_run: false,
    skip_unreadable: false,
    accept_loss: false,
    listing_only: false,
    allow_deletes: 0,
};

const TAGS: &str = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
const HOLD: &str = "<LegalHold><Status>ON</Status></LegalHold>";

/// The keys, ETags, times and current versions of a bucket, in the order of its listing.
async fn history(client: &Client, bucket: &str) -> [Vec<String>; 4] {
    let listed = client.send(call("GET", bucket).query("versions", "")).await;
    let listed = listed.expect(200);
    ["Key", "ETag", "LastModified", "IsLatest"].map(|name| listed.elements(name))
}

impl Sites {
    fn id(&self) -> BucketId {
        self.here.gateway.view().root().buckets["new"].id
    }

    async fn start_pass(&self, options: PassOptions) -> Result<JobId, JobError> {
        let cache = DocumentCache::new(self.here.metadata.clone());
        let documents = cache.refresh().await.unwrap();
        let remote = remotes::by_id(&documents, SOURCE).unwrap();
        let client = remote.open_bucket(&self.here.keyring).unwrap();
        let settings = import::read_settings(&client, "new", &documents).await?;
        let clients = (&*self.here.metadata as _, &Env::real(), &cache);
        import::start_pass(clients, ("new", SOURCE), options, &settings).await
    }

    /// Runs a pass and its copy.
    async fn pass(&self, options: PassOptions) -> JobReport {
        let job = self.ended(self.start_pass(options).await.unwrap()).await;
        self.here.refresh().await;
        self.await_copy().await;
        job
    }

    async fn follow(&self, options: PassOptions) -> JobReport {
        let job = self.pass(options).await;
        assert_eq!(job.state, JobState::Done, "{job:?}");
        assert_eq!(
            history(&self.new, "/new").await,
            history(&self.old, "/old").await
        );
        job
    }

    async fn cut_over(&self, proof: CutOver) -> Result<(), JobError> {
        let cache = DocumentCache::new(self.here.metadata.clone());
        let clients = (&*self.here.metadata as _, &Env::real(), &cache);
        let result = import::cut_over(clients, ("new", self.id()), proof).await;
        self.here.refresh().await;
        result
    }

    fn is_settled(&self) -> bool {
        let documents = self.here.gateway.view().documents();
        LiveImport::of(&documents, self.id())
            .unwrap()
            .unwrap()
            .is_settled
    }

    /// Writes to the source, and returns the version id.
    async fn write(&self, key: &str, body: &'static str) -> String {
        let put = self.old.put(&format!("/old/{key}"), body).await.expect(200);
        put.header("x-amz-version-id").to_owned()
    }

    async fn erase(&self, key: &str, version: &str) {
        let delete = call("DELETE", &format!("/old/{key}")).query("versionId", version);
        self.old.send(delete).await.expect(204);
    }
}

#[tokio::test(start_paused = true)]
async fn passes_follow_the_source_until_a_cut_over_that_needs_a_quiet_one() {
    let sites = Sites::start("s3://old", false).await;
    for key in ["changed", "deleted", "kept", "tagged"] {
        sites.write(key, "first").await;
    }
    let job = sites
        .pass(PassOptions {
            dry_run: true,
            ..PLAIN
        })
        .await;
    assert_eq!(job.objects, 4);
    sites.new.head("/new").await.expect(404);
    sites.follow(PLAIN).await;
    sites
        .new
        .put("/new/a", "")
        .await
        .refused(409, "InvalidBucketState");
    sites
        .new
        .delete("/new/kept")
        .await
        .refused(409, "InvalidBucketState");
    sites.write("added", "second").await;
    sites.write("changed", "second").await;
    sites.old.delete("/old/deleted").await.expect(204);
    let tag = call("PUT", "/old/tagged").query("tagging", "").body(TAGS);
    sites.old.send(tag).await.expect(200);
    let job = sites.follow(PLAIN).await;
    assert_eq!(job.objects, 2);
    assert_eq!(job.notes, ["deletions: 1", "changes of tags or locks: 1"]);
    assert_eq!(
        sites
            .new
            .head("/new/tagged")
            .await
            .header("x-amz-tagging-count"),
        "1"
    );
    assert!(sites.cut_over(CutOver::Settled).await.is_err());
    assert_eq!(sites.follow(PLAIN).await.objects, 0);
    assert!(sites.is_settled());
    // A pass withdraws the verdict of the previous one.
    sites.here.kill_jobs();
    let id = sites.start_pass(PLAIN).await.unwrap();
    assert!(sites.start_pass(PLAIN).await.is_err());
    assert!(sites.cut_over(CutOver::Forced).await.is_err() && !sites.is_settled());
    sites.ended(id).await;
    sites.cut_over(CutOver::Settled).await.unwrap();
    sites.new.put("/new/a", "").await.expect(200);
    let refusal = sites.start_pass(PLAIN).await.unwrap_err().to_string();
    assert!(refusal.contains("was cut over"), "{refusal}");
    sites.allow_reads_except("*").await;
    assert_eq!(sites.new.get("/new/changed").await.text(), "second");
}

#[tokio::test(start_paused = true)]
async fn versions_and_markers_follow_in_order_and_are_mapped() {
    let sites = Sites::start("s3://old", true).await;
    // The clusters would otherwise count their versions alike.
    for _ in 0..20 {
        sites.erase("007", &sites.write("007", "0").await).await;
    }
    let (first, second) = (sites.write("007", "1").await, sites.write("007", "2").await);
    sites.write("undeleted", "1").await;
    let marker = sites.old.delete("/old/undeleted").await;
    sites.write("z", "1").await;
    sites.follow(PLAIN).await;
    sites.erase("007", &second).await;
    sites.write("007", "3").await;
    sites
        .erase("undeleted", marker.header("x-amz-version-id"))
        .await;
    sites.old.delete("/old/z").await.expect(204);
    assert_eq!(sites.follow(PLAIN).await.notes, ["deletions: 2"]);
    let map = import::version_ids(&*sites.here.metadata, sites.id(), "").await;
    let (ids, next) = map.unwrap();
    assert_eq!(
        (ids.iter().filter(|it| it.is_marker).count(), next),
        (1, None)
    );
    let local = &ids.iter().find(|it| it.source == first).unwrap().local;
    let get = call("GET", "/new/007").query("versionId", local);
    assert_eq!(sites.new.send(get).await.text(), "1");
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_counts_every_key_that_it_cannot_keep_by_its_cause() {
    let sites = Sites::start("s3://old", true).await;
    for key in 0..40 {
        sites.write(&format!("a/{key}"), "x").await;
    }
    sites.allow_reads_except("a/*").await;
    for (skip_unreadable, verb) in [(false, "40 failed: "), (true, "40 skipped: ")] {
        let options = PassOptions {
            dry_run: true,
            skip_unreadable,
            ..PLAIN
        };
        let job = sites.ended(sites.start_pass(options).await.unwrap()).await;
        let has = |words: &str| job.notes.iter().any(|note| note.contains(words));
        assert!(
            job.notes[0].starts_with(verb) && job.notes[0].contains("403"),
            "{job:?}"
        );
        assert!(has("a/1: ") && has("logs name every key"), "{job:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn deletions_follow_in_every_partition_with_splits_between_and_during_passes() {
    let sites = Sites::start("s3://old", true).await;
    let mut versions = Vec::new();
    for key in "abcdefghijkl".chars().map(String::from) {
        versions.push([sites.write(&key, "1").await, sites.write(&key, "2").await]);
    }
    sites.follow(PLAIN).await;
    // The partition from `j` loses its first key and its last; that from `h` loses all.
    split(&sites.here, "new", "j").await;
    split(&sites.here, "new", "h").await;
    for (key, index) in [("h", 7), ("i", 8), ("j", 9), ("l", 11)] {
        for version in &versions[index] {
            sites.erase(key, version).await;
        }
    }
    sites.erase("g", &versions[6][0]).await;
    sites.write("k", "3").await;
    let job = sites.follow(PLAIN).await;
    assert_eq!((job.objects, &*job.notes[0]), (1, "deletions: 9"));

    sites.erase("a", &versions[0][1]).await;
    sites.erase("d", &versions[3][0]).await;
    sites.erase("k", &versions[10][1]).await;
    sites.old.delete("/old/c").await.expect(204);
    for key in ["b", "e", "i"] {
        sites.write(key, "3").await;
    }
    let start = async { sites.start_pass(PLAIN).await.unwrap() };
    let id = split_during_write(&sites.here, ("new", "d"), start).await;
    let job = sites.ended(id).await;
    assert_eq!((job.state, job.failed), (JobState::Done, 0), "{job:?}");
    assert_eq!(sites.here.gateway.view().root().partitions.len(), 4);
    assert_eq!(
        history(&sites.new, "/new").await,
        history(&sites.old, "/old").await
    );

    sites.await_copy().await;
    assert_eq!(sites.follow(PLAIN).await.objects, 0);
    sites.cut_over(CutOver::Settled).await.unwrap();
    sites.allow_reads_except("*").await;
    for (key, text) in [("a", "1"), ("b", "3"), ("d", "2"), ("i", "3"), ("k", "3")] {
        assert_eq!(sites.new.get(&format!("/new/{key}")).await.text(), text);
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_share_is_deleted_only_with_consent() {
    let sites = Sites::start("s3://old", false).await;
    for key in 0..30 {
        sites.write(&key.to_string(), "text").await;
    }
    sites.follow(PLAIN).await;
    for key in 0..11 {
        sites.old.delete(&format!("/old/{key}")).await.expect(204);
    }
    for (allow_deletes, dry_run) in [(0, true), (0, false), (10, false)] {
        let job = sites
            .pass(PassOptions {
                dry_run,
                allow_deletes,
                ..PLAIN
            })
            .await;
        assert!(job.error.unwrap().ends_with("--allow-deletes 11"));
        assert_eq!(sites.version_count("").await, 30);
        assert!(!sites.is_settled());
    }
    let consent = PassOptions {
        allow_deletes: 11,
        ..PLAIN
    };
    let job = sites
        .pass(PassOptions {
            dry_run: true,
            ..consent
        })
        .await;
    assert_eq!(
        (sites.version_count("").await, &*job.notes[0]),
        (30, "deletions: 11")
    );
    sites.follow(consent).await;
}

#[tokio::test(start_paused = true)]
async fn a_pass_deletes_nothing_before_the_end_of_its_listing_and_resumes_after_a_crash() {
    let sites = Sites::start("s3://old", false).await;
    for key in 0..2100 {
        sites.write(&format!("{key:04}"), "").await;
    }
    let quick = PassOptions {
        listing_only: true,
        ..PLAIN
    };
    sites.pass(quick).await;
    for key in ["0000", "2099"] {
        sites.old.delete(&format!("/old/{key}")).await.expect(204);
    }
    let id = sites.start_pass(PLAIN).await.unwrap();
    let job = sites.here.job_until(id, |job| job.scanned > 0).await;
    sites.here.kill_jobs();
    assert!(job.scanned < 2098, "{job:?}");
    sites.new.head("/new/0000").await.expect(200);
    sites.here.metadata.advance(Duration::from_secs(60));
    let job = sites.ended(id).await;
    assert_eq!(
        (job.objects, job.notes),
        (0, vec!["deletions: 2".to_owned()])
    );
    for key in ["0000", "2099"] {
        sites.new.head(&format!("/new/{key}")).await.expect(404);
    }
}

#[tokio::test(start_paused = true)]
async fn a_version_is_deleted_only_if_a_pass_imported_it_and_the_source_confirms() {
    let sites = Sites::start("s3://old", false).await;
    for key in ["a", "b", "c", "d", "denied"] {
        sites.write(key, "text").await;
    }
    sites.follow(PLAIN).await;
    // As after the restore of a backup from before the cut-over.
    let mark = DocumentKey::bucket(sites.id(), jobs::READ_ONLY);
    sites
        .here
        .edit(vec![DocumentEdit::delete(mark.clone())])
        .await;
    for path in ["/new/a", "/new/own"] {
        sites.new.put(path, "own").await.expect(200);
    }
    sites.here.edit(vec![DocumentEdit::put(mark, "")]).await;
    sites.old.delete("/old/denied").await.expect(204);
    sites.allow_reads_except("denied").await;
    let job = sites
        .pass(PassOptions {
            allow_deletes: 9,
            ..PLAIN
        })
        .await;
    assert_eq!((job.state, job.failed), (JobState::Failed, 3), "{job:?}");
    for (key, text) in [("a", "own"), ("own", "own"), ("denied", "text")] {
        assert_eq!(sites.new.get(&format!("/new/{key}")).await.text(), text);
    }
    assert!(sites.cut_over(CutOver::Settled).await.is_err());
    sites.cut_over(CutOver::Forced).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_version_that_arrives_late_is_put_below_the_newer_ones() {
    let sites = Sites::start("s3://old", true).await;
    let late = sites.write("key", "1").await;
    sites.write("key", "2").await;
    let policy = format!(
        r#"{{"Version":"2012-10-17","Statement":[
        {{"Effect":"Allow","Action":["s3:Get*","s3:List*"],"Resource":"*"}},
        {{"Effect":"Deny","Action":"s3:GetObjectVersion","Resource":"*",
        "Condition":{{"StringEquals":{{"s3:VersionId":"{late}"}}}}}}]}}"#
    );
    sites.there.user("reader", Some(&policy)).await;
    assert_eq!(sites.pass(PLAIN).await.state, JobState::Failed);
    assert_eq!(sites.version_count("").await, 0);
    let job = sites
        .pass(PassOptions {
            skip_unreadable: true,
            ..PLAIN
        })
        .await;
    assert_eq!((job.objects, job.skipped), (1, 1));
    sites.allow_reads_except("none").await;
    sites.follow(PLAIN).await;
    assert_eq!(sites.new.get("/new/key").await.text(), "2");
}

#[tokio::test(start_paused = true)]
async fn a_later_hold_is_followed_and_a_locked_version_outlasts_its_original() {
    let sites = Sites::start("s3://old", true).await;
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
        </ObjectLockConfiguration>";
    sites.configure("object-lock", lock).await;
    let version = sites.write("key", "text").await;
    sites.follow(PLAIN).await;
    let hold = |xml: String| call("PUT", "/old/key").query("legal-hold", "").body(xml);
    sites.old.send(hold(HOLD.to_owned())).await.expect(200);
    sites.follow(PLAIN).await;
    let head = sites.new.head("/new/key").await;
    assert_eq!(head.header("x-amz-object-lock-legal-hold"), "ON");
    sites
        .old
        .send(hold(HOLD.replace("ON", "OFF")))
        .await
        .expect(200);
    sites.erase("key", &version).await;
    let job = sites
        .pass(PassOptions {
            allow_deletes: 1,
            ..PLAIN
        })
        .await;
    assert!(job.notes[0].contains("locked here"), "{job:?}");
    assert_eq!(sites.new.get("/new/key").await.text(), "text");
}

#[tokio::test(start_paused = true)]
async fn configurations_follow_and_lifecycle_rules_wait_for_the_cut_over() {
    let sites = Sites::start("s3://old", false).await;
    let rules = "<LifecycleConfiguration><Rule><ID>all</ID><Status>Enabled</Status><Filter/>\
        <Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>";
    sites.configure("lifecycle", rules).await;
    let tag = call("PUT", "/old").query("tagging", "").body(TAGS);
    assert!(sites.old.send(tag).await.status.is_success());
    sites.write("key", "text").await;
    sites.follow(PLAIN).await;
    let get = async |name| sites.new.send(call("GET", "/new").query(name, "")).await;
    assert_eq!(get("tagging").await.elements("Value"), ["b"]);
    assert_eq!(get("lifecycle").await.elements("ID"), ["all"]);
    sites
        .old
        .send(call("DELETE", "/old").query("tagging", ""))
        .await
        .expect(204);
    lifecycle::shorten_day(&sites.here).await;
    lifecycle::pass(&sites.here).await;
    assert_eq!(sites.follow(PLAIN).await.objects, 0);
    get("tagging").await.expect(404);
    sites.cut_over(CutOver::Settled).await.unwrap();
    until("the object expires", async || {
        check(sites.new.head("/new/key").await.status, |status| {
            *status == 404
        })
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_import_of_objects_names_the_configurations_that_it_leaves() {
    let sites = Sites::start("s3://old", false).await;
    let tag = call("PUT", "/old").query("tagging", "").body(TAGS);
    assert!(sites.old.send(tag).await.status.is_success());
    let job = sites.preview_and_list(false).await;
    assert_eq!(job.notes, ["not kept: the bucket's tags"]);
    let refusal = sites.start_pass(PLAIN).await.unwrap_err().to_string();
    assert!(refusal.contains("already exists"), "{refusal}");
}

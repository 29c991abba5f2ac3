//! Imports from a second gateway.

mod live;
mod proofs;

use std::time::Duration;

use enfilade_gateway::import::{self, ImportOptions};
use enfilade_gateway::jobs::{self, JobError, JobReport, JobSpec, JobState, MoveAction};
use enfilade_gateway::kms::KEY_KIND;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::class::Compression;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::JobId;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::Env;

use crate::encryption::fixture::{FRAME, Mode, SSE, noise};
use crate::support::classes::kinds_of;
use crate::support::client::{Client, call};
use crate::support::cluster::Cluster;

const SOURCE: RemoteId = RemoteId(1);
const VERSIONING: &str =
    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

const LOCK: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
    <DefaultRetention><Mode>COMPLIANCE</Mode><Days>9</Days></DefaultRetention></Rule>\
    </ObjectLockConfiguration>";
const ENCRYPTION: &str = "<ServerSideEncryptionConfiguration><Rule>\
    <ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>\
    </ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";

/// A cluster that imports into `new`, and one with the bucket `old`.
struct Sites {
    here: Cluster,
    there: Cluster,
    new: Client,
    old: Client,
}

impl Sites {
    async fn start(url: &str, is_versioned: bool) -> Self {
        let (here, there) = (Cluster::start().await, Cluster::start().await);
        let (new, old) = (here.client(), there.bucket("old").await);
        if is_versioned {
            let enable = call("PUT", "/old").query("versioning", "");
            old.send(enable.body(VERSIONING)).await.expect(200);
        }
        let sites = Self {
            here,
            there,
            new,
            old,
        };
        let reader = sites.allow_reads_except("none").await;
        let here = &sites.here;
        here.add_remote(SOURCE, "OLD", url, Some(&reader)).await;
        sites
    }

    /// The import's user can only read, so any write to the source would fail.
    async fn allow_reads_except(&self, key: &str) -> Client {
        let policy = format!(
            r#"{{"Version":"2012-10-17","Statement":[
            {{"Effect":"Allow","Action":["s3:Get*","s3:List*"],"Resource":"*"}},
            {{"Effect":"Deny","Action":"s3:*","Resource":"arn:aws:s3:::old/{key}"}}]}}"#
        );
        self.there.user("reader", Some(&policy)).await
    }

    async fn submit(&self, skip_unreadable: bool) -> Result<JobId, JobError> {
        let options = ImportOptions {
            source: SOURCE,
            skip_unreadable,
            accept_loss: false,
        };
        let metadata = &self.here.metadata;
        let documents = DocumentCache::new(metadata.clone());
        import::start(&**metadata, &Env::real(), &documents, "new", options).await
    }

    async fn ended(&self, id: JobId) -> JobReport {
        self.here.run_jobs();
        self.here.job_until(id, |job| job.state.has_ended()).await
    }

    async fn list(&self, skip_unreadable: bool) -> JobReport {
        self.ended(self.submit(skip_unreadable).await.unwrap())
            .await
    }

    async fn await_copy(&self) {
        for (id, _) in jobs::unfinished(&self.here.gateway.view().documents()) {
            let job = self.ended(id).await;
            assert_eq!((job.state, job.failed), (JobState::Done, 0), "{job:?}");
        }
    }

    /// The results of a dry run and of the listing, which must agree.
    async fn preview_and_list(&self, accept_loss: bool) -> JobReport {
        let (source, skip_unreadable) = (SOURCE, true);
        let preview = JobSpec::ImportPreview {
            source,
            skip_unreadable,
            accept_loss,
        };
        let preview = self.here.job(preview).await;
        let options = ImportOptions {
            source,
            skip_unreadable,
            accept_loss,
        };
        let (metadata, env) = (&*self.here.metadata, Env::real());
        let documents = DocumentCache::new(self.here.metadata.clone());
        let id = import::start(metadata, &env, &documents, "new", options).await;
        let job = self.ended(id.unwrap()).await;
        let result = |job: &JobReport| {
            let counts = [job.objects, job.skipped, job.failed];
            (job.state, counts, job.notes.clone(), job.error.clone())
        };
        assert_eq!(result(&preview), result(&job));
        job
    }

    async fn configure(&self, name: &str, xml: &'static str) {
        let put = call("PUT", "/old").query(name, "").body(xml);
        self.old.send(put).await.expect(200);
    }

    async fn version_count(&self, key: &str) -> usize {
        let list = call("GET", "/new").query("versions", "");
        let listed = self.new.send(list.query("prefix", key)).await.expect(200);
        listed.elements("VersionId").len()
    }
}

#[tokio::test(start_paused = true)]
async fn a_prefix_is_imported_once_and_is_writable_and_independent_afterwards() {
    let sites = Sites::start("s3://old/2024", false).await;
    for (key, body) in [("2024/a", "first"), ("2024/empty", ""), ("2025/b", "no")] {
        let path = format!("/old/{key}");
        sites.old.put(&path, body).await.expect(200);
    }
    let id = sites.submit(false).await.unwrap();
    assert_eq!(sites.submit(false).await, Ok(id));
    sites.here.refresh().await;
    let early = sites.new.put("/new/a", "early").await;
    early.refused(409, "InvalidBucketState");
    let job = sites.ended(id).await;
    assert_eq!((job.state, job.objects, job.bytes), (JobState::Done, 2, 5));
    assert!(matches!(
        sites.submit(false).await,
        Err(JobError::Failed(_))
    ));
    sites.new.put("/new/b", "written").await.expect(200);
    sites.await_copy().await;
    sites.old.delete("/old/2024/a").await.expect(204);
    assert_eq!(sites.new.get("/new/a").await.expect(200).text(), "first");
    assert_eq!(sites.new.get("/new/empty").await.expect(200).text(), "");
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_key_keeps_the_bucket_read_only_until_a_repeat_succeeds() {
    let sites = Sites::start("s3://old", true).await;
    for body in ["1", "2"] {
        sites.old.put("/old/open", body).await.expect(200);
        sites.old.put("/old/secret", body).await.expect(200);
    }
    sites.allow_reads_except("secret").await;
    let job = sites.list(false).await;
    assert_eq!(
        (job.state, job.objects, job.failed),
        (JobState::Failed, 2, 2)
    );
    assert!(job.notes[0].starts_with("secret: "), "{job:?}");
    let early = sites.new.put("/new/secret", "early").await;
    early.refused(409, "InvalidBucketState");
    sites.allow_reads_except("none").await;
    assert_eq!(sites.list(false).await.state, JobState::Done);
    for key in ["open", "secret"] {
        assert_eq!(sites.version_count(key).await, 2);
        assert_eq!(sites.new.get(&format!("/new/{key}")).await.text(), "2");
    }
}

#[tokio::test(start_paused = true)]
async fn a_changed_source_gives_503_and_unreadable_keys_can_be_skipped() {
    let sites = Sites::start("s3://old", false).await;
    for key in ["changed", "deleted", "kept", "secret"] {
        sites.old.put(&format!("/old/{key}"), key).await.expect(200);
    }
    sites.allow_reads_except("secret").await;
    // After a failed listing, the records exist and nothing is copied.
    assert_eq!(sites.list(false).await.state, JobState::Failed);
    sites.old.put("/old/changed", "CHANGED").await.expect(200);
    sites.old.delete("/old/deleted").await.expect(204);
    for path in ["/new/changed", "/new/deleted"] {
        sites.new.head(path).await.expect(200);
        sites.new.get(path).await.expect(503);
    }
    let range = call("GET", "/new/kept").header("range", "bytes=1-2");
    assert_eq!(sites.new.send(range).await.expect(206).text(), "ep");
    let job = sites.list(true).await;
    assert_eq!((job.state, job.skipped), (JobState::Done, 1));
    assert_eq!(sites.new.get("/new/changed").await.text(), "CHANGED");
    sites.new.get("/new/secret").await.refused(404, "NoSuchKey");
}

#[tokio::test(start_paused = true)]
async fn the_copy_passes_a_refused_object_but_waits_for_refused_credentials() {
    let sites = Sites::start("s3://old", false).await;
    for key in ["first", "second", "secret"] {
        sites.old.put(&format!("/old/{key}"), key).await.expect(200);
    }
    sites.allow_reads_except("secret").await;
    assert_eq!(sites.list(false).await.state, JobState::Failed);
    let here = &sites.here;
    let copy = JobSpec::Move {
        bucket: here.gateway.view().root().buckets["new"].id,
        prefix: String::new(),
        condition: None,
        action: MoveAction::Recall,
        tier: Some(SOURCE),
        drop_remote: false,
        dry_run: false,
    };
    let nothing = r#"{"Version":"2012-10-17","Statement":[
        {"Effect":"Deny","Action":"s3:*","Resource":"*"}]}"#;
    sites.there.user("reader", Some(nothing)).await;
    let id = jobs::submit(&*here.metadata, &Env::real(), copy.clone()).await;
    let id = id.unwrap();
    assert_eq!(
        here.job_until(id, |job| job.error.is_some()).await.failed,
        0
    );

    sites.allow_reads_except("first").await;
    let has_ended = |job: &JobReport| {
        here.metadata.advance(Duration::from_millis(100));
        job.state.has_ended()
    };
    let job = here.job_until(id, has_ended).await;
    assert_eq!((job.objects, job.failed), (1, 1));
    assert!(job.notes[0].contains("refuses this object"), "{job:?}");
    sites.new.get("/new/first").await.expect(503);

    sites.allow_reads_except("none").await;
    let job = here.job(copy).await;
    assert_eq!((job.objects, job.failed), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_crash_during_the_listing_neither_loses_nor_repeats_a_version() {
    let sites = Sites::start("s3://old", true).await;
    // Three versions each, so that a key spans the first two pages of 1,000.
    for body in ["1", "2", "3"] {
        for key in 0..400 {
            let path = format!("/old/{key:03}");
            sites.old.put(&path, body).await.expect(200);
        }
    }
    let id = sites.submit(false).await.unwrap();
    sites.here.run_jobs();
    sites.here.job_until(id, |job| job.scanned > 0).await;
    sites.here.kill_jobs();
    sites.here.metadata.advance(Duration::from_secs(60));
    let job = sites.ended(id).await;
    assert_eq!((job.state, job.objects), (JobState::Done, 1200));
    for (prefix, count) in [("0", 300), ("1", 300), ("2", 300), ("3", 300)] {
        assert_eq!(sites.version_count(prefix).await, count);
    }
    for key in ["000", "333", "334", "399"] {
        assert_eq!(sites.new.get(&format!("/new/{key}")).await.text(), "3");
    }
}

#[tokio::test(start_paused = true)]
async fn imported_objects_get_the_class_of_the_bucket() {
    let (sites, class) = (Sites::start("s3://old", false).await, "x-amz-storage-class");
    sites.there.add_class("FAST", "2+2", Compression::Off).await;
    let put = call("PUT", "/old/key").header(class, "FAST");
    sites.old.send(put.body(vec![7; 1 << 20])).await.expect(200);
    let slow = sites.here.add_class("SLOW", "4+1", Compression::Off).await;
    let id = sites.submit(false).await.unwrap();
    sites.here.refresh().await;
    sites
        .here
        .set_storage("new", |it| it.class = Some("SLOW".to_owned()))
        .await;
    assert_eq!(sites.ended(id).await.objects, 1);
    assert_eq!(sites.new.head("/new/key").await.header(class), "SLOW");
    sites.await_copy().await;
    let at = ObjectKey::new(sites.here.gateway.view().root().buckets["new"].id, "key");
    let found = sites
        .here
        .metadata
        .object(&at, None)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(kinds_of(&found.record), [slow.kind()].into());
}

#[tokio::test(start_paused = true)]
async fn locks_encryption_and_their_defaults_are_kept_before_and_after_the_copy() {
    let sites = Sites::start("s3://old", true).await;
    sites.configure("object-lock", LOCK).await;
    let objects = [
        (Mode::Plain, 100),
        (Mode::S3, 0),
        (Mode::S3, 100),
        (Mode::S3, 2 * FRAME),
        (Mode::Kms, 7 * FRAME + 9),
    ];
    for (number, (mode, len)) in objects.into_iter().enumerate() {
        let put = call("PUT", &format!("/old/{number}")).body(noise(len, 1));
        let put = put.header("x-amz-object-lock-legal-hold", ["ON", "OFF"][number % 2]);
        sites.old.send(mode.create(put)).await.expect(200);
    }
    sites.configure("encryption", ENCRYPTION).await;
    // An unreadable key fails the listing, so that nothing is copied yet.
    sites.old.put("/old/secret", "").await.expect(200);
    sites.allow_reads_except("secret").await;
    assert_eq!(sites.list(false).await.objects, 5);
    let check = async || {
        for (number, (mode, len)) in objects.into_iter().enumerate() {
            let (path, body) = (format!("/new/{number}"), noise(len, 1));
            let old = sites.old.head(&format!("/old/{number}")).await;
            let new = mode.get(&sites.new, &path).await;
            assert!(new.body == body, "{path}");
            assert_eq!(new.header("x-amz-object-lock-mode"), "COMPLIANCE");
            for name in ["retain-until-date", "legal-hold"] {
                let name = format!("x-amz-object-lock-{name}");
                assert_eq!(new.header(&name), old.header(&name), "{path}");
            }
            if len > FRAME {
                let range = format!("bytes={}-{}", FRAME + 1, len - 3);
                let get = call("GET", &path).header("range", &range);
                assert!(sites.new.send(get).await.body == body[FRAME + 1..len - 2]);
            }
        }
    };
    check().await;
    assert_eq!(sites.preview_and_list(false).await.state, JobState::Done);
    sites.await_copy().await;
    sites.allow_reads_except("*").await;
    check().await;
    assert_eq!(sites.version_count("").await, 5);
    sites.new.put("/new/later", "later").await.expect(200);
    let later = Mode::S3.get(&sites.new, "/new/later").await;
    assert_eq!(later.header("x-amz-object-lock-mode"), "COMPLIANCE");
    let delete = call("DELETE", "/new/1");
    let id = sites.new.head("/new/1").await;
    let delete = delete.query("versionId", id.header("x-amz-version-id"));
    sites.new.send(delete).await.expect(403);
}

#[tokio::test(start_paused = true)]
async fn a_missing_key_stops_the_import_until_its_loss_is_accepted() {
    let sites = Sites::start("s3://old", false).await;
    sites.there.put_document(KEY_KIND, "legal", "{}").await;
    let put = Mode::Kms.create(call("PUT", "/old/key").body("text"));
    let put = put.header(&format!("{SSE}-aws-kms-key-id"), "legal");
    sites.old.send(put).await.expect(200);
    let job = sites.preview_and_list(false).await;
    assert_eq!((job.state, job.failed), (JobState::Failed, 1));
    assert!(job.notes[0].contains("\"legal\" does not exist"), "{job:?}");
    sites.new.head("/new/key").await.expect(404);
    let job = sites.preview_and_list(true).await;
    assert_eq!((job.state, job.objects), (JobState::Done, 1));
    assert!(job.notes[0].starts_with("1 skipped: the encryption key"));
    assert_eq!(Mode::S3.get(&sites.new, "/new/key").await.text(), "text");
}

#[tokio::test(start_paused = true)]
async fn locks_that_the_credentials_may_not_see_stop_the_import() {
    let sites = Sites::start("s3://old", true).await;
    sites.configure("object-lock", LOCK).await;
    sites.old.put("/old/key", "text").await.expect(200);
    for action in [
        "s3:GetBucketObjectLockConfiguration",
        "s3:GetObjectRetention",
        "s3:GetObjectLegalHold",
    ] {
        let policy = format!(
            r#"{{"Version":"2012-10-17","Statement":[
            {{"Effect":"Allow","Action":["s3:Get*","s3:List*"],"Resource":"*"}},
            {{"Effect":"Deny","Action":"{action}","Resource":"*"}}]}}"#
        );
        sites.there.user("reader", Some(&policy)).await;
        let job = sites.preview_and_list(false).await;
        assert_eq!((job.state, job.objects), (JobState::Failed, 0));
        assert!(format!("{job:?}").contains(action), "{job:?}");
    }
    assert_eq!(sites.preview_and_list(true).await.state, JobState::Done);
}

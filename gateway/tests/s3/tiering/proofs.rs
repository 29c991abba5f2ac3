//! Nothing is freed on a tier's word, and tiers and drives repair each other.

use std::cell::Cell;
use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate};
use enfilade_gateway::jobs::{self, JobReport, JobSpec, JobState};
use enfilade_gateway::remotes;
use enfilade_gateway::tiering::rules::scrub_warning;
use enfilade_meta::api::document::DocumentKey;
use enfilade_meta::api::record::{Blob, Place};
use enfilade_meta::api::residency::CopyState;
use enfilade_meta::api::root::{LedgerRange, LedgerRow, RootCommand};
use enfilade_remote::mock::Loss;

use super::archives::ARCHIVE;
use super::audit::finished;
use super::cloud::{CLOUD, Cloud, body};
use super::fixture::KEEP;
use super::packs::{delete, shorten_days};
use crate::encryption::fixture::{Mode, PART, Upload};
use crate::support::client::call;

/// Too long for a pack.
const LEN: usize = 300_000;

/// More uploads than one attempt sends, so the first attempt has ended.
const UPLOADS: usize = 5;

#[tokio::test(start_paused = true)]
async fn local_data_stays_until_the_tier_shows_each_object_of_the_copy() {
    // The manifest of two chunks, whose name ends differently from the bucket's description.
    let manifest = ((16 << 20) + 1, "-2.json");
    for (len, object) in [(LEN, ".0"), manifest, (9, "/data"), (9, "/index")] {
        for loss in [Loss::Dropped, Loss::Truncated, Loss::Altered] {
            let cloud = Cloud::start(true, None).await;
            cloud.fill(&[len]).await;
            let (tier, fixture) = (&cloud.tier, &cloud.fixture);
            tier.lose(object, loss);
            let job = cloud.submit(Migrate).await;
            let has_tried = |job: &JobReport| {
                job.state.has_ended() || tier.served("PUT objects/", object).0 >= UPLOADS
            };
            cloud.job_until(job, has_tried).await;
            assert!(fixture.record("0").await.is_local(), "{object} {loss:?}");
            tier.stop_faults();
            cloud.job_until(job, |job| job.state.has_ended()).await;
            assert!(!fixture.record("0").await.is_local() && cloud.is_intact(0, len).await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_pack_keeps_its_members_while_the_tier_loses_what_replaces_it() {
    for (object, loss) in [("/data.spare", Loss::Dropped), ("/data", Loss::Truncated)] {
        let cloud = Cloud::start(true, None).await;
        cloud.fill(&[9000; 2]).await;
        cloud.fixture.run(Migrate, CLOUD).await;
        delete(&cloud, 1).await;
        cloud.tier.lose(object, loss);
        shorten_days(&cloud).await;
        let is_done = || !cloud.tier.holds(&body(1, 9000)[..64]);
        let has_tried = || cloud.tier.served("PUT objects/", object).0 > UPLOADS;
        cloud.pass_until("it is repeated", KEEP, has_tried).await;
        assert!(cloud.is_intact(0, 9000).await);
        cloud.tier.stop_faults();
        cloud.pass_until("it is rewritten", KEEP, is_done).await;
        assert!(cloud.is_intact(0, 9000).await);
    }
}

impl Cloud {
    /// Ends the tier's scrub period, and waits for the scrub.
    async fn scrub(&self) -> JobReport {
        let cluster = &self.fixture.cluster;
        let documents = || cluster.gateway.view().documents();
        let key = DocumentKey::cluster("tier-scrub", &CLOUD.to_string());
        let step = Duration::from_secs(10);
        let has_begun = || documents().get(&key).is_some();
        self.pass_until("a period begins", step, has_begun).await;
        let all = async || {
            let root = cluster.gateway.view().root();
            let all = jobs::reports(&*cluster.metadata, &root, &documents()).await;
            Vec::from_iter(all.unwrap().into_iter().filter(|job| job.kind == "scrub"))
        };
        let earlier = all().await.len();
        let long_ago = r#"{"began_ms":0}"#;
        cluster.put_document(&key.kind, &key.name, long_ago).await;
        let is_submitted = || documents().get(&key).unwrap().body != long_ago;
        self.pass_until("it is submitted", step, is_submitted).await;
        let scrubs = all().await;
        assert_eq!(scrubs.len(), earlier + 1);
        let id = jobs::id_of(&documents(), &scrubs[earlier].id).unwrap();
        self.job_until(id, |job| job.state.has_ended()).await
    }

    fn scrub_warning(&self) -> String {
        let view = self.fixture.cluster.gateway.view();
        let documents = view.documents();
        let tier = remotes::by_id(&documents, CLOUD).unwrap();
        scrub_warning(&view.root(), &documents, &tier).unwrap_or_default()
    }

    /// The name of the first chunk of a key's copy, and the state of that copy.
    async fn chunk(&self, key: &str) -> (String, CopyState) {
        let record = self.fixture.record(key).await;
        let copy = &record.residency().copies[0];
        let name = format!("objects/{}/{}.0", &copy.name[..2], copy.name);
        (name, copy.state)
    }

    /// Corrupts more fragments of a blob's first stripe than its parity covers, as scrub finds it.
    async fn corrupt(&self, blob: &Blob) {
        let cluster = &self.fixture.cluster;
        let Place::Striped { extents, .. } = &blob.place else {
            panic!("{blob:?}");
        };
        let (root, volume) = (cluster.gateway.view().root(), extents[0].volume);
        let mut rows = Vec::new();
        for member in 0..3 {
            let drive = root.volumes[&volume].members[usize::from(member)].unwrap();
            let node = cluster
                .nodes
                .at(root.topology.drives[&drive].enclosure.get());
            assert!(node.corrupt(drive, volume, member, (blob.id, 0)));
            rows.push(LedgerRow {
                volume,
                member,
                what: LedgerRange::stripes(blob.id, 0..=0),
            });
        }
        cluster.apply(RootCommand::ReportFaults(rows)).await;
    }

    async fn blobs(&self, key: &str) -> Vec<Blob> {
        let record = self.fixture.record(key).await;
        record.content.in_record().unwrap().to_vec()
    }

    /// Waits for the repair that the cluster submits.
    async fn repair(&self) -> JobReport {
        let view = self.fixture.cluster.gateway.view();
        let id = Cell::new(None);
        let is_submitted = || {
            let mut all = jobs::unfinished(&view.documents()).into_iter();
            id.set(
                all.find(|(_, spec)| *spec == JobSpec::Repair)
                    .map(|(id, _)| id),
            );
            id.get().is_some()
        };
        // The job cannot end before it was seen.
        self.tier.refuse("GET objects/", "");
        let step = Duration::from_secs(10);
        self.pass_until("it is submitted", step, is_submitted).await;
        self.tier.stop_faults();
        let has_ended = |job: &JobReport| {
            self.tier.finish_restores();
            job.state.has_ended()
        };
        self.job_until(id.get().unwrap(), has_ended).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_scrub_repairs_and_reports_what_a_tier_has_lost_without_a_download() {
    for class in [None, ARCHIVE] {
        let cloud = Cloud::start(true, class).await;
        cloud.fill(&[LEN, LEN, 9]).await;
        cloud.fixture.run(Premigrate, CLOUD).await;
        let clean = cloud.scrub().await;
        assert_eq!((clean.state, clean.objects), (JobState::Done, 3));
        assert_eq!(cloud.scrub_warning(), "");

        cloud.tier.delete(&cloud.chunk("0").await.0);
        assert_eq!(cloud.scrub().await.failed, 0);
        assert!(cloud.scrub_warning().contains("and repaired them"));
        let (chunk, state) = cloud.chunk("0").await;
        assert!(cloud.tier.names().contains(&chunk) && state == CopyState::Verified);
        let (tier, deep, repair) = (CLOUD, false, false);
        finished(
            &cloud.fixture.cluster,
            JobSpec::Audit { tier, deep, repair },
        )
        .await;
        assert_eq!(cloud.scrub_warning(), "");

        cloud.fixture.run(Migrate, CLOUD).await;
        cloud.tier.delete(&cloud.chunk("1").await.0);
        assert_eq!(cloud.scrub().await.failed, 1);
        assert!(cloud.scrub_warning().contains("could not repair"));
        assert_eq!(cloud.chunk("1").await.1, CopyState::Damaged);
        for (method, object) in [
            ("GET objects/", ".0"),
            ("GET objects/", "/data"),
            ("POST", ""),
        ] {
            assert_eq!(cloud.tier.served(method, object).0, 0, "{method} {object}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_blob_that_is_corrupt_beyond_its_parity_is_replaced_from_a_tier() {
    for (class, mode) in [(None, Mode::S3), (ARCHIVE, Mode::Plain)] {
        let cloud = Cloud::start(true, class).await;
        let (client, bytes) = (&cloud.fixture.client, body(0, PART + LEN));
        let mut upload = Upload::create(client, mode, call("POST", "/data/key")).await;
        for (number, part) in (1..).zip(bytes.chunks(PART)) {
            let part = bytes.slice_ref(part);
            upload.add(number, |call| call.body(part)).await;
        }
        upload.complete().await;
        cloud.fixture.run(Premigrate, CLOUD).await;
        let old = cloud.blobs("key").await;
        cloud.corrupt(&old[1]).await;
        assert_eq!(cloud.repair().await.objects, 1);
        let new = cloud.blobs("key").await;
        assert!(new[0] == old[0] && new[1].id != old[1].id);
        let downloaded = cloud.tier.served("GET objects/", ".0").1;
        assert!((LEN..2 * LEN).contains(&downloaded), "{downloaded}");
        cloud.tier.refuse("GET objects/", "");
        assert!(mode.get(client, "/data/key").await.body == bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_repair_marks_a_damaged_copy_and_passes_a_version_without_one() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[LEN; 2]).await;
    cloud.fixture.run(Premigrate, CLOUD).await;
    let put = cloud.fixture.client.put("/data/local", body(2, LEN));
    put.await.expect(200);
    cloud.tier.corrupt(&cloud.chunk("0").await.0, 5);
    let old = cloud.blobs("0").await;
    for key in ["local", "0", "1"] {
        cloud.corrupt(&cloud.blobs(key).await[0]).await;
    }
    let job = cloud.repair().await;
    assert_eq!((job.objects, job.failed), (1, 1), "{job:?}");
    assert_eq!(cloud.chunk("0").await.1, CopyState::Damaged);
    assert_eq!(cloud.blobs("0").await, old);
}

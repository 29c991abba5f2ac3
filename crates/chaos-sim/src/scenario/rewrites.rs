//! Drills in which the cluster rewrites data by itself.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::content::blobs_of;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::Place;
use enfilade_meta::testing::simulation::COMPACTS_EAGERLY;
use enfilade_placement::{Volume, VolumeState};
use futures::future::try_join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::drills::SCRATCH;
use super::model::PLAIN;
use super::setup::CLASS;
use super::{ADMIN, SECOND, Scenario};
use crate::client::request;
use crate::plan::Item;
use crate::world::Host;

/// Longer than the interval at which a node looks for logs to compact.
const COMPACTING: Duration = Duration::from_secs(14);

/// The volumes that hold an object of the scratch bucket.
async fn volumes_of(metadata: &dyn MetadataClient, key: &str) -> Result<Vec<Volume>> {
    let bucket = metadata.watch_shared(0, Duration::ZERO).await?.buckets[SCRATCH].id;
    let record = metadata.record(&ObjectKey::new(bucket, key), None).await?;
    let record = record.with_context(|| format!("{key} does not exist"))?;
    let mut ids = Vec::new();
    for blob in &*blobs_of(metadata, bucket, key, &record).await? {
        let Place::Striped { extents, .. } = &blob.place else {
            bail!("{key} is not in volumes");
        };
        ids.extend(extents.iter().map(|extent| extent.volume));
    }
    Ok(metadata.volumes(&ids).await?)
}

impl Scenario {
    /// A merge keeps an object in the profile of its class (PROTOCOLS 14).
    pub(super) async fn merge_class(&self) -> Result<()> {
        const KEY: &str = "mirrored";
        let to = |method| request(method, format_args!("{SCRATCH}/{KEY}"));
        // It fills a volume, which is then sealed.
        let (write, _) = self.prepare((PLAIN, ""), &[700_000], false);
        let put = to("PUT")
            .header("x-amz-storage-class", CLASS)
            .body(write.bytes.clone());
        self.within(30, async || put.clone().expect(Host::GATEWAY).await)
            .await?;

        let config = &self.world.process(Host(1)).config;
        let metadata = &*enfilade::simulation::metadata(config)?;
        let is_merged = async || {
            let volumes = volumes_of(metadata, KEY).await?.into_iter();
            let sealed = volumes.filter(|volume| volume.state == VolumeState::Sealed);
            let sealed = BTreeSet::from_iter(sealed.map(|volume| volume.id));
            ensure!(!sealed.is_empty(), "no volume of the object is sealed");
            let job = enfilade::simulation::merge(config, sealed.clone()).await?;
            self.await_job(ADMIN, &json!({"id": job})).await?;
            let volumes = volumes_of(metadata, KEY).await?;
            let has_left = volumes.iter().all(|volume| !sealed.contains(&volume.id));
            ensure!(has_left, "the merge left the object in place");
            Ok(volumes)
        };
        for volume in self.until("a volume is merged", is_merged).await? {
            let profile = volume.profile;
            ensure!(
                profile.k() == 1,
                "a merge stored class {CLASS} at {profile}"
            );
        }
        self.occur(Item::MergeClass, KEY);
        let read = self.within(30, async || to("GET").expect(Host::GATEWAY).await);
        ensure!(read.await?.body == write.bytes, "a merge changed an object");
        Ok(())
    }

    /// A log keeps the appends that arrive while it is compacted (PROTOCOLS 24).
    pub(super) async fn write_during_compaction(&self) -> Result<()> {
        let to = |method, number| request(method, format_args!("{SCRATCH}/compacted-{number}"));
        self.occur(Item::BusyCompaction, "every log is compacted, slowly");
        COMPACTS_EAGERLY.set(true);
        let end = Instant::now() + COMPACTING;
        let mut count = 0;
        while Instant::now() < end {
            let (write, _) = self.prepare((PLAIN, ""), &[20_000], false);
            let put = to("PUT", count).body(write.bytes);
            self.within(30, async || put.clone().expect(Host::GATEWAY).await)
                .await?;
            count += 1;
            sleep(SECOND / 4).await;
        }
        COMPACTS_EAGERLY.set(false);
        sleep(2 * SECOND).await;
        let walked = self.check_fragments().await;
        walked.context("after writes during compaction")?;
        let delete = |number| to("DELETE", number).expect(Host::GATEWAY);
        self.within(20, async || try_join_all((0..count).map(delete)).await)
            .await?;
        Ok(())
    }
}

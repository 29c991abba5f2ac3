//! Reads every fragment that a record names, straight from its shard.
//!
//! A client's read needs only k fragments, and starts the repair of any that it misses. This walk
//! comes before such reads, and takes nothing from the ledger: a healthy cluster lacks no fragment.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::content::blobs_of;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{ListedVersion, PAGE_MAX, VersionsQuery};
use enfilade_meta::api::record::{Blob, Extent, Place, VersionKind};
use enfilade_meta::api::root::RootView;
use enfilade_placement::{BucketId, DriveId, Volume};
use enfilade_storage_node::api::read::{FragmentFault, FragmentRange, ReadRequest};
use enfilade_storage_node::api::shape::Shape;
use enfilade_storage_node::api::{Nodes, ShardAddress};
use enfilade_storage_node::erasure::Codec;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::Scenario;
use crate::world::Host;

/// The versions that are read at once.
const VERSIONS: usize = 16;

/// A fragment that is absent or wrong. Any other error of a walk may pass.
type Fault = String;

/// The fragments of one member in an extent, by stripe. Corruption that is excused leaves `None`.
type Column = Vec<Option<Vec<u8>>>;

struct Walk<'a> {
    /// The drives that may hold corrupt fragments.
    rotten: &'a BTreeSet<DriveId>,
    metadata: &'a dyn MetadataClient,
    nodes: &'a dyn Nodes,
    view: &'a RootView,
}

impl Scenario {
    /// Requires that all fragments exist, pass their checksums and agree with their parity.
    pub(super) async fn check_fragments(&self) -> Result<()> {
        // Until its scrub, nothing has to notice that a drive has corrupted a fragment. But a node
        // that has read one must have it repaired.
        let rotten = std::mem::take(&mut self.agenda.borrow_mut().rotten);
        if !rotten.is_empty() {
            self.walk(&rotten).await?;
            self.wait(5).await;
            self.rest().await?;
        }
        self.walk(&BTreeSet::new()).await
    }

    async fn walk(&self, rotten: &BTreeSet<DriveId>) -> Result<()> {
        let config = &self.world.process(Host(1)).config;
        let metadata = &*enfilade::simulation::metadata(config)?;
        let walk = async || {
            let view = metadata.watch_shared(0, Duration::ZERO).await?;
            let walk = Walk {
                rotten,
                metadata,
                nodes: &enfilade::simulation::nodes(config, view.clone())?,
                view: &view,
            };
            walk.all().await
        };
        let faults = self.within(30, walk).await.context("a walk fails")?;
        if let Some(fault) = faults.first() {
            let count = faults.len();
            bail!("status is healthy, but a fragment of {fault} ({count} objects in all)");
        }
        Ok(())
    }
}

impl Walk<'_> {
    async fn all(&self) -> Result<Vec<Fault>> {
        let mut faults = Vec::new();
        for bucket in self.view.buckets.values() {
            let query = VersionsQuery {
                limit: PAGE_MAX,
                ..VersionsQuery::default()
            };
            let mut page = self.metadata.versions(bucket.id, query).await?;
            ensure!(page.next.is_none(), "{} has several pages", bucket.name);
            page.versions.retain(|one| one.kind == VersionKind::Object);
            let checks = stream::iter(page.versions).map(|one| self.version(bucket.id, one));
            let found: Vec<_> = checks.buffered(VERSIONS).try_collect().await?;
            let named = |fault| format!("{}/{fault}", bucket.name);
            faults.extend(found.into_iter().flatten().map(named));
        }
        Ok(faults)
    }

    async fn version(&self, bucket: BucketId, listed: ListedVersion) -> Result<Option<Fault>> {
        let at = ObjectKey::new(bucket, listed.object.key);
        let record = self.metadata.record(&at, Some(listed.object.stamp.into()));
        let Some(record) = record.await? else {
            return Ok(None);
        };
        for blob in &*blobs_of(self.metadata, bucket, &at.key, &record).await? {
            let (Place::Striped { extents, .. }, Some(shape)) = (&blob.place, Shape::of(blob))
            else {
                continue;
            };
            for extent in extents {
                if let Err(fault) = self.extent(blob, shape, extent).await? {
                    let (key, id, volume) = (&at.key, blob.id, extent.volume);
                    return Ok(Some(format!("{key} {fault}: blob {id}, volume {volume}")));
                }
            }
        }
        Ok(None)
    }

    async fn extent(
        &self,
        blob: &Blob,
        shape: Shape,
        extent: &Extent,
    ) -> Result<Result<(), Fault>> {
        let volume = self.metadata.volumes(&[extent.volume]).await?.pop();
        let volume = &volume.context("a record names an unknown volume")?;
        let range = |stripe| FragmentRange {
            stripe,
            offset: 0,
            len: shape.unit_at(stripe, blob.len),
        };
        let stripes = extent.first_stripe..extent.first_stripe + extent.stripes;
        let ranges = &Vec::from_iter(stripes.map(range));
        let (k, width) = (shape.profile.k(), shape.profile.width());
        let columns = (0..width).map(|member| self.column(shape, volume, member, ranges));
        let columns: Vec<Column> = match try_join_all(columns).await?.into_iter().collect() {
            Ok(columns) => columns,
            Err(fault) => return Ok(Err(fault)),
        };
        let codec = Codec::new(k, width - k)?;
        for (index, range) in ranges.iter().enumerate() {
            let stripe = columns.iter().map(|column| column[index].as_deref());
            let Some(stripe) = stripe.collect::<Option<Vec<_>>>() else {
                continue;
            };
            let mut parity = vec![vec![0; range.len as usize]; width - k];
            let mut outputs = Vec::from_iter(parity.iter_mut().map(Vec::as_mut_slice));
            codec.encode(&stripe[..k], &mut outputs)?;
            if parity != stripe[k..] {
                return Ok(Err(format!("contradicts stripe {}", range.stripe)));
            }
        }
        Ok(Ok(()))
    }

    async fn column(
        &self,
        shape: Shape,
        volume: &Volume,
        member: usize,
        ranges: &[FragmentRange],
    ) -> Result<Result<Column, Fault>> {
        if !shape.stores(member) {
            let zeros = |range: &FragmentRange| Some(vec![0; range.len as usize]);
            return Ok(Ok(ranges.iter().map(zeros).collect()));
        }
        let drive = volume.members[member].and_then(|id| self.view.topology.drives.get(&id));
        let drive = drive.with_context(|| format!("volume {} lacks a member", volume.id))?;
        let at = ShardAddress {
            cluster: self.view.cluster,
            incarnation: self.view.incarnation,
            drive: drive.id,
            generation: drive.generation,
            volume: volume.id,
            epoch: volume.epoch,
            member: member.try_into()?,
        };
        let node = self.nodes.node(drive.enclosure).context("no such node")?;
        let read = node.read(ReadRequest::get(at, shape.blob, ranges.to_vec()));
        let read = read.await?;
        let may_rot = self.rotten.contains(&drive.id);
        let mut column = Vec::new();
        for fragment in read {
            column.push(match fragment {
                Ok(bytes) => Some(bytes.to_vec()),
                Err(FragmentFault::Corrupt | FragmentFault::Drive(_)) if may_rot => None,
                Err(fault @ (FragmentFault::Missing | FragmentFault::Corrupt)) => {
                    return Ok(Err(format!("fails on member {member} ({fault})")));
                }
                Err(fault) => return Err(fault.into()),
            });
        }
        Ok(Ok(column))
    }
}

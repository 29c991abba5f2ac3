//! Estimates the work and the space of converting a bucket to another storage class.

use enfilade_gateway::reencode::{is_convertible, kind_of, needs_rewrite, recoded};
use enfilade_host::plural::counted;
use enfilade_meta::api::class::{BucketStorage, Class, ClassCatalog};
use enfilade_meta::api::record::{Blob, ObjectRecord};
use enfilade_placement::topology::Topology;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{PoolId, Profile};
use tokio::time::timeout;

use super::catalog::bucket_id;
use super::survey;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::hardware::classes;
use crate::model::bucket_settings::{Estimate, EstimateRequest};

pub(super) async fn estimate(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<EstimateRequest>,
) -> Reply<Estimate> {
    Ok(Json(next_page(&cluster, &name, request).await?))
}

/// Adds about two seconds of the bucket's versions to an estimate.
pub(super) async fn next_page(
    cluster: &Cluster,
    name: &str,
    request: EstimateRequest,
) -> Result<Estimate, AdminError> {
    let facts = classes::gather(cluster).await?;
    let bucket = bucket_id(&facts.view, name)?;
    let (mut tally, available, warning) = {
        let review = classes::review(cluster, &facts)?;
        let class = (review.catalog.storing(&request.class)).filter(|class| !class.removed);
        let class = class.ok_or_else(|| classes::unknown(&request.class))?;
        let tally = Tally {
            share_of_all: capacity_permille(&facts.view.topology, &review.catalog, class.pool),
            class: Class {
                name: request.class.clone(),
                ..class.clone()
            },
            all: request.all,
            total: request.previous.unwrap_or_default(),
        };
        let current = BucketStorage::of(&facts.documents, bucket)?;
        let current = review
            .catalog
            .storing(current.class_name())
            .unwrap_or(class);
        let (from, to) = (review.describe(current), review.describe(class));
        let is_weaker = class.profile.m() < current.profile.m()
            || to.survives_enclosures < from.survives_enclosures;
        let warning = is_weaker.then(|| {
            format!(
                "class {} survives the loss of {}, but class {} that of {}",
                to.name,
                losses(class, to.survives_enclosures),
                from.name,
                losses(current, from.survives_enclosures)
            )
        });
        (tally, to.available_bytes, warning)
    };
    let after = tally.total.next.take();
    let after = after.map(|text| survey::open_cursor(cluster, bucket, &text));
    let visit = |record: &ObjectRecord, blobs: &[Blob]| tally.add(record, blobs);
    let page = survey::page(&*cluster.metadata, bucket, after.transpose()?, visit);
    let next = timeout(survey::PAGE_TIMEOUT, page).await??;
    let next = next.map(|next| survey::seal_cursor(cluster, &next));
    Ok(Estimate {
        warning,
        next: next.transpose()?,
        ..tally.conclude(name, available)
    })
}

fn losses(class: &Class, enclosures: usize) -> String {
    let drives = counted(class.profile.m(), "drive", "drives");
    let enclosures = counted(enclosures, "enclosure", "enclosures");
    format!("{drives} or {enclosures}")
}

/// The share of a pool in the capacity of all drives, in thousandths.
fn capacity_permille(topology: &Topology, catalog: &ClassCatalog, pool: PoolId) -> u64 {
    let capacity = |pool| -> u64 {
        let drives = topology.drives.values();
        let of_pool = drives.filter(|drive| catalog.admits(pool, drive.id));
        of_pool.map(|drive| drive.capacity >> 20).sum()
    };
    capacity(pool) * 1000 / capacity(PoolId::ANY).max(1)
}

/// The running totals of an estimate. They come from the client, so sums saturate.
struct Tally {
    class: Class,
    all: bool,
    /// [`capacity_permille`] of the class's pool.
    share_of_all: u64,
    total: Estimate,
}

impl Tally {
    fn add(&mut self, record: &ObjectRecord, blobs: &[Blob]) {
        let add = |sum: &mut u64, more: u64| *sum = sum.saturating_add(more);
        let (class, total) = (&self.class, &mut self.total);
        let mut rewritten = blobs
            .iter()
            .filter(|blob| needs_rewrite(blob, class.kind()))
            .peekable();
        let is_elsewhere = record.extensions().class_name() != class.name;
        if !is_convertible(record, self.all) {
            let is_kept = is_elsewhere && is_convertible(record, true);
            return add(&mut total.kept_objects, is_kept.into());
        }
        let is_chosen = !is_convertible(record, false);
        if is_elsewhere || is_chosen || rewritten.peek().is_some() {
            add(&mut total.objects, 1);
            add(&mut total.bytes, record.len);
        }
        for blob in rewritten {
            // The number of metadata replicas matters only for inline blobs.
            let before = survey::raw_len(blob, 0);
            let after = survey::raw_len(&recoded(blob, class.profile), 0);
            let returned = match kind_of(blob).map(|kind| kind.pool) {
                Some(pool) if pool == class.pool || class.pool == PoolId::ANY => before,
                Some(PoolId::ANY) => before.saturating_mul(self.share_of_all) / 1000,
                _ => 0,
            };
            add(&mut total.rewrite_bytes, blob.len);
            add(&mut total.raw_bytes_before, before);
            add(&mut total.raw_bytes_after, after);
            add(&mut total.raw_bytes_returned, returned);
            total.raw_bytes_largest = total.raw_bytes_largest.max(after);
        }
    }

    /// Compares the totals with the object bytes that still fit into the class.
    fn conclude(self, bucket: &str, available: u64) -> Estimate {
        let total = self.total;
        let growth = (total.raw_bytes_after).saturating_sub(total.raw_bytes_returned);
        let needed_bytes = growth.max(total.raw_bytes_largest);
        let available_bytes = raw(available, self.class.profile);
        let refusal = (needed_bytes > available_bytes).then(|| {
            format!(
                "cannot convert bucket {bucket} to class {0}: it needs at least {1} of free raw \
                 space, and the class has {2}; add drives or delete objects, and see `enfilade \
                 class show {0}`",
                self.class.name,
                ByteSize::bytes(needed_bytes),
                ByteSize::bytes(available_bytes)
            )
        });
        Estimate {
            needed_bytes,
            available_bytes,
            refusal,
            ..total
        }
    }
}

/// The raw bytes of object bytes in full stripes.
const fn raw(bytes: u64, profile: Profile) -> u64 {
    bytes / profile.k() as u64 * profile.width() as u64
}

#[cfg(test)]
mod tests {
    use enfilade_meta::api::record::{Attributes, Content, Extent, Layout, Place, VersionKind};
    use enfilade_placement::{BlobId, Stamp, VolumeId};

    use super::*;

    const MIB: u64 = 1 << 20;

    /// The estimate for ten objects of 8 MiB at 4+2 in pool `from`, with 50 MiB available at 8+3 in
    /// pool `to`, which has a quarter of the capacity.
    fn estimate(from: u8, to: u8) -> Estimate {
        let extent = Extent {
            volume: VolumeId::in_pool(PoolId::new(from), 1).unwrap(),
            first_stripe: 0,
            stripes: 32,
        };
        let blobs = [Blob {
            id: BlobId::new(1),
            len: 8 * MIB,
            crc64: 0,
            place: Place::Striped {
                profile: "4+2".parse().unwrap(),
                layout: Layout::Full,
                extents: vec![extent],
            },
        }];
        let record = ObjectRecord {
            stamp: Stamp::new(1),
            kind: VersionKind::Object,
            null_version: true,
            len: 8 * MIB,
            etag: String::new(),
            modified_ms: 0,
            attributes: Attributes::default(),
            checksum: None,
            parts: Vec::new(),
            content: Content::Blobs(blobs.to_vec()),
        };
        let mut tally = Tally {
            class: Class::new("WIDE", "8+3".parse().unwrap(), PoolId::new(to)),
            all: false,
            share_of_all: 250,
            total: Estimate::default(),
        };
        (0..10).for_each(|_| tally.add(&record, &blobs));
        tally.conclude("data", 50 * MIB)
    }

    #[test]
    fn only_the_space_that_returns_to_the_same_drives_counts_as_room() {
        for (pools, needed_mib, is_refused) in [
            ((0, 0), 11, false),
            ((1, 0), 11, false),
            ((1, 1), 11, false),
            ((0, 1), 80, true),
            ((2, 1), 110, true),
        ] {
            let total = estimate(pools.0, pools.1);
            let raw = (total.raw_bytes_before, total.raw_bytes_after);
            assert_eq!((total.objects, raw), (10, (120 * MIB, 110 * MIB)));
            let verdict = (total.needed_bytes, total.refusal.is_some());
            assert_eq!(verdict, (needed_mib * MIB, is_refused), "{pools:?}");
        }
    }
}

//! Tracks in-flight reads and reports the data that they need to the root leader, so that garbage
//! collection keeps it (PROTOCOLS 20).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::heartbeat::GatewayHeartbeat;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::reads::{DataId, ReadReport};
use enfilade_meta::api::record::{Blob, Content};
use enfilade_meta::env::Env;
use enfilade_meta::workers::Supervisor;
use enfilade_placement::GatewayId;
use parking_lot::Mutex;

use crate::path::view::View;

/// Prime, so that start times spread over all tables whatever the clock's resolution.
const TABLES: usize = 31;

/// Younger reads are covered by the grace period. Most end before they would be named.
const NAMED_AFTER: Duration = Duration::from_secs(5);

/// The most needs in a report, of 20 bytes each: twice the requests that a gateway serves at once.
const NEEDS_MAX: usize = 8192;

/// The in-flight reads, spread over several tables so that they rarely contend for a lock.
#[derive(Default)]
pub(crate) struct ActiveReads([Table; TABLES]);

/// The reads by start time and number, and the last number. Aligned so that tables do not share a
/// cache line.
#[derive(Default)]
#[repr(align(64))]
struct Table(Mutex<(BTreeMap<ReadId, Needs>, u64)>);

type ReadId = (Duration, u64);

/// The data of one read.
#[derive(Clone)]
struct Needs {
    key: DataId,
    /// `None` if there are too many for the record to list them.
    blobs: Option<Vec<DataId>>,
}

/// Counts a read as in flight until dropped.
pub(crate) struct ReadGuard {
    reads: Arc<ActiveReads>,
    id: ReadId,
}

impl ActiveReads {
    /// Counts a read of `range` of the stored bytes, which begins now.
    pub(crate) fn begin(
        self: &Arc<Self>,
        now: Duration,
        (at, content): (&ObjectKey, &Content),
        range: &Range<u64>,
    ) -> ReadGuard {
        let mut end = 0_u64;
        let overlapping = |blob: &Blob| {
            let start = end;
            end = end.saturating_add(blob.len);
            (start < range.end && range.start < end).then_some(DataId::of_blob(blob.id))
        };
        let blobs = content.in_record();
        let needs = Needs {
            key: DataId::of_key(&at.row_prefix()),
            blobs: blobs.map(|blobs| blobs.iter().filter_map(overlapping).collect()),
        };
        let (reads, number) = &mut *self.table(now).0.lock();
        *number += 1;
        reads.insert((now, *number), needs);
        ReadGuard {
            reads: Arc::clone(self),
            id: (now, *number),
        }
    }

    /// Completes `beat` with the reads. When the report runs out of room, the younger reads name
    /// their keys instead of their blobs, and then nothing.
    fn report(&self, mut beat: GatewayHeartbeat, now: Duration) -> ReadReport {
        let (mut named, mut unnamed) = (Vec::new(), None);
        for table in &self.0 {
            for ((began, _), needs) in &table.0.lock().0 {
                let age = now.saturating_sub(*began);
                if age < NAMED_AFTER {
                    unnamed = unnamed.max(Some(age));
                    break;
                }
                named.push((age, needs.clone()));
            }
        }
        named.sort_unstable_by_key(|(age, _)| std::cmp::Reverse(*age));
        beat.oldest_read = named.first().map(|(age, _)| *age).or(unnamed);
        let (mut needs, mut left) = (BTreeMap::new(), named.len());
        for (age, Needs { key, blobs }) in named {
            if needs.len() == NEEDS_MAX {
                unnamed = Some(age);
                break;
            }
            left -= 1;
            let blobs = blobs.filter(|blobs| needs.len() + blobs.len() + left <= NEEDS_MAX);
            for id in blobs.unwrap_or_else(|| vec![key]) {
                needs.entry(id).or_insert(age);
            }
        }
        ReadReport {
            beat,
            unnamed,
            needs,
        }
    }

    fn table(&self, began: Duration) -> &Table {
        &self.0[began.subsec_nanos() as usize % TABLES]
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        self.reads.table(self.id.0).0.lock().0.remove(&self.id);
    }
}

/// Starts a worker that sends the gateway's heartbeat, with its reads, every `interval`. Must
/// be called within a tokio runtime.
pub(crate) fn report(
    workers: &Supervisor,
    reads: &Arc<ActiveReads>,
    (env, metadata, view): (Env, Arc<dyn MetadataClient>, Arc<View>),
    interval: Duration,
) {
    let reads = Arc::clone(reads);
    let gateway = GatewayId::new(env.random.next_u128());
    workers.spawn("gateway_read_watermark", move || {
        let (env, metadata) = (env.clone(), Arc::clone(&metadata));
        let (view, reads) = (Arc::clone(&view), Arc::clone(&reads));
        async move {
            loop {
                env.clock.sleep(interval).await;
                let root = view.root();
                if root.revision == 0 {
                    continue;
                }
                let beat = GatewayHeartbeat {
                    cluster: root.cluster,
                    incarnation: root.incarnation,
                    gateway,
                    oldest_read: None,
                };
                let report = reads.report(beat, env.clock.now());
                if let Err(error) = metadata.report_reads(report).await {
                    tracing::debug!(%error, "failed to report the read watermark");
                }
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use enfilade_meta::api::record::Place;
    use enfilade_placement::{BlobId, BucketId, ClusterId, Incarnation};

    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn key(number: u128) -> ObjectKey {
        ObjectKey::new(BucketId::new(1), number.to_string())
    }

    fn key_id(number: u128) -> DataId {
        DataId::of_key(&key(number).row_prefix())
    }

    /// Blobs of ten bytes each.
    fn blobs(ids: Range<u128>) -> Content {
        let blob = |id| Blob {
            id: BlobId::new(id),
            len: 10,
            crc64: 0,
            place: Place::Inline,
        };
        Content::Blobs(ids.map(blob).collect())
    }

    fn report(reads: &ActiveReads) -> ReadReport {
        let beat = GatewayHeartbeat {
            cluster: ClusterId::new(1),
            incarnation: Incarnation::new(1),
            gateway: GatewayId::new(1),
            oldest_read: None,
        };
        reads.report(beat, NOW)
    }

    #[test]
    fn the_oldest_read_is_the_first_that_has_not_ended_in_any_table() {
        let reads = Arc::new(ActiveReads::default());
        let begin = |now| reads.begin(now, (&key(1), &blobs(0..1)), &(0..10));
        // Pairs of reads begin at the same time, and the last are too young to be named.
        let times = (0..100).map(|n| Duration::new(n / 2 * 2, n as u32 / 2));
        let guards: Vec<_> = times.map(begin).collect();
        for guard in guards {
            assert_eq!(report(&reads).beat.oldest_read, Some(NOW - guard.id.0));
        }
        assert_eq!(report(&reads).beat.oldest_read, None);
    }

    /// PROTOCOLS 20.
    #[test]
    fn a_read_names_the_blobs_of_its_range_or_else_its_key() {
        let (reads, seconds) = (Arc::new(ActiveReads::default()), Duration::from_secs);
        let parts = Content::Rows { blobs: 10_000 };
        let _guards = [
            reads.begin(seconds(10), (&key(1), &blobs(0..4)), &(10..30)),
            reads.begin(seconds(20), (&key(1), &blobs(0..4)), &(29..30)),
            reads.begin(seconds(30), (&key(2), &parts), &(0..u64::MAX)),
            reads.begin(seconds(98), (&key(3), &blobs(9..10)), &(0..10)),
        ];
        let blob = |id| (DataId::of_blob(BlobId::new(id)), seconds(90));
        let expected = BTreeMap::from([blob(1), blob(2), (key_id(2), seconds(70))]);
        let report = report(&reads);
        assert_eq!((report.needs, report.unnamed), (expected, Some(seconds(2))));
    }

    /// PROTOCOLS 20.
    #[test]
    fn a_report_is_bounded_and_covers_every_read() {
        for count in [4096, NEEDS_MAX as u128 + 1] {
            let reads = Arc::new(ActiveReads::default());
            let began = |n| Duration::from_millis(n as u64);
            let begin = |n| reads.begin(began(n), (&key(n), &blobs(n * 8..n * 8 + 8)), &(0..80));
            let _guards: Vec<_> = (0..count).map(begin).collect();
            let ReadReport { needs, unnamed, .. } = report(&reads);
            assert!(needs.len() <= NEEDS_MAX);
            assert_eq!(unnamed.is_some(), count > NEEDS_MAX as u128);
            for n in 0..count {
                let names = |id| needs.contains_key(&DataId::of_blob(BlobId::new(id)));
                let named = (n * 8..n * 8 + 8).all(names) || needs.contains_key(&key_id(n));
                assert!(named || unnamed >= Some(NOW - began(n)), "{n}");
            }
        }
    }
}

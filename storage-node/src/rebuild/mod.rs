//! Rebuilds fragments from the other fragments of their stripes.
//!
//! A fragment is decoded from the minimum number of checksum-verified sources. It is synced under
//! the identity of the fragment that it replaces, then read back and compared before success is
//! reported (P10). A rebuild can be interrupted and restarted at any point; intact fragments are
//! not rebuilt again.

mod companions;
mod examine;
mod heard;
mod sources;
mod stripe;

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::record::{Blob, Layout};
use enfilade_meta::env;
use enfilade_placement::{BlobId, Epoch, Profile};
use futures::future::{join, join_all};
use parking_lot::Mutex;

use crate::api::append::{APPEND_BYTES_MAX, FragmentHeader};
use crate::api::read::{FragmentFault, FragmentRange};
use crate::api::shape::Shape;
use crate::api::{Cause, Owner};
use crate::engine::{Append, Engine, EngineError, ShardKey, TrafficClass};
use crate::erasure::checksum::{FragmentSeed, fragment_checksums};
use crate::erasure::{Codec, ErasureError};
use crate::host::{Budget, Host, Lease};

pub(crate) use self::companions::{Companion, sharing};
pub(crate) use self::examine::{CorruptFragment, Examination, Finding, SuspectFragments};
pub(crate) use self::heard::{PeerInventory, given_up, know_all};
pub(crate) use self::sources::{Holding, Original, OwnerLookup, Sources};

/// Rebuilt bytes per step, unless a single fragment is larger.
const STEP_BYTES: u64 = 1024 * 1024;

/// Limits on the blobs and bytes in flight for one shard. Concurrent small blobs share commit
/// groups instead of each waiting for a round trip and a sync.
pub(crate) const BLOBS_AT_ONCE: usize = 32;
const BYTES_AT_ONCE: u64 = 2 * 1024 * 1024;

/// Retry count and delay when the drive's queue is full.
const BUSY_TRIES: u32 = 100;
const BUSY_PAUSE: Duration = Duration::from_millis(100);

/// Why a rebuild failed. No data was lost, and it can be retried.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(crate) enum RebuildError {
    /// Too few source fragments are currently readable.
    #[error("stripe {stripe} of blob {blob}: {present} of {needed} other fragments can be read")]
    TooFew {
        blob: BlobId,
        stripe: u32,
        present: usize,
        needed: usize,
    },
    /// The suspect fragment itself is currently unreadable.
    #[error("failed to read stripe {stripe} of blob {blob} from suspect member {member}")]
    Unseen {
        blob: BlobId,
        stripe: u32,
        member: usize,
    },
    /// The local engine failed the operation.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The drive failed to read.
    #[error("failed to read the drive: {0}")]
    Unreadable(String),
    /// The data read back differs from the data written.
    #[error("stripe {stripe} of blob {blob} failed read-back verification")]
    NotReadBack { blob: BlobId, stripe: u32 },
    /// The codec rejected its input, which is a bug.
    #[error("erasure decoding failed: {0}")]
    Codec(#[from] ErasureError),
    /// The blob's record is inconsistent, which is a bug.
    #[error("blob {0} is not stored in a volume")]
    NotStriped(BlobId),
}

/// The shard that receives rebuilt fragments.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) engine: Arc<Engine>,
    pub(crate) key: ShardKey,
    /// The volume's epoch.
    pub(crate) epoch: Epoch,
    /// The rate limit; `None` is unlimited.
    pub(crate) pace: Option<TrafficClass>,
    /// The label for traffic metrics.
    pub(crate) cause: Cause,
    /// Limits the bytes in flight; see [`window`].
    pub(crate) window: Budget,
    /// The other shards that are rebuilt from the same reads.
    pub(crate) companions: Arc<[Companion]>,
}

/// Creates the budget for fragments in flight to one shard.
pub(crate) fn window() -> Budget {
    Budget::new(BYTES_AT_ONCE)
}

/// Holds the window and memory for a batch of fragments until dropped.
pub(crate) struct RebuildPermit {
    _window: Lease,
    _room: Option<Lease>,
    _memory: Lease,
}

/// The blob metadata stored with rebuilt fragments.
pub(crate) struct Label<'a> {
    pub(crate) blob: BlobId,
    pub(crate) owner: Option<&'a Owner>,
    /// Whether a gateway has marked it as committed.
    pub(crate) committed: bool,
}

/// The blob to rebuild, and its owner.
pub(crate) struct Subject<'a> {
    pub(crate) blob: &'a Blob,
    pub(crate) owner: &'a Owner,
}

/// Fragment counts of a rebuild.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RebuildStats {
    /// Already intact.
    pub(crate) whole: u64,
    /// Decoded and stored.
    pub(crate) rebuilt: u64,
}

/// Rebuilds fragments.
pub(crate) struct Rebuild {
    pub(crate) host: Host,
    codecs: Mutex<HashMap<(usize, usize), Codec>>,
}

impl Rebuild {
    pub(crate) fn new(host: Host) -> Self {
        Self {
            host,
            codecs: Mutex::default(),
        }
    }

    /// Waits for space in the target's window, for other moves while clients are active, and for
    /// memory.
    pub(crate) async fn turn(&self, target: &Target, bytes: u64, memory: u64) -> RebuildPermit {
        let window = target.window.lease(bytes).await;
        let room = match target.pace {
            Some(TrafficClass::Moves) => self.host.share.room(bytes).await,
            Some(TrafficClass::Repair(_)) | None => None,
        };
        RebuildPermit {
            _window: window,
            _room: room,
            _memory: self.host.repairs.lease(memory).await,
        }
    }

    fn codec(&self, profile: Profile) -> Result<Codec, ErasureError> {
        let mut codecs = self.codecs.lock();
        let key = (profile.k(), profile.m());
        if let Some(codec) = codecs.get(&key) {
            return Ok(codec.clone());
        }
        let codec = Codec::new(profile.k(), profile.m())?;
        codecs.insert(key, codec.clone());
        Ok(codec)
    }

    /// Restores consecutive stripes of a blob that the target shard should hold. On `Ok`, each
    /// fragment has been read from the drive and verified.
    ///
    /// # Errors
    /// [`RebuildError`]; some stripes may already have been restored.
    pub(crate) async fn restore(
        &self,
        target: &Target,
        sources: &Sources,
        subject: &Subject<'_>,
        stripes: RangeInclusive<u32>,
    ) -> Result<RebuildStats, RebuildError> {
        let blob = subject.blob;
        let shape = Shape::of(blob).ok_or(RebuildError::NotStriped(blob.id))?;
        let (mut next, last) = (*stripes.start(), *stripes.end());
        let mut work = RebuildStats::default();
        while next <= last {
            let step = self.step(shape, blob, next, last);
            let after = next.saturating_add(u32::try_from(step.len()).unwrap_or(u32::MAX));
            let subject = (shape, subject.owner);
            let done = self.restore_step(target, sources, subject, &step).await?;
            work.whole += done.whole;
            work.rebuilt += done.rebuilt;
            if after == u32::MAX {
                break;
            }
            next = after;
        }
        Ok(work)
    }

    /// Like [`Rebuild::restore`], for a sorted list of stripes with their fragment lengths.
    ///
    /// # Errors
    /// See [`Rebuild::restore`].
    pub(crate) async fn restore_listed(
        &self,
        target: &Target,
        sources: &Sources,
        subject: (Shape, &Owner),
        stripes: &[(u32, u32)],
    ) -> Result<RebuildStats, RebuildError> {
        let mut work = RebuildStats::default();
        let most = self.step_bytes(subject.0);
        let mut rest = stripes;
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = rest.iter().take_while(|(_, len)| {
                bytes += u64::from(*len);
                bytes <= most
            });
            let (step, left) = rest.split_at(fits.count().max(1));
            let done = self.restore_step(target, sources, subject, step).await?;
            work.whole += done.whole;
            work.rebuilt += done.rebuilt;
            rest = left;
        }
        Ok(work)
    }

    /// The most bytes rebuilt in one step, limited by the repair memory and the record size.
    fn step_bytes(&self, shape: Shape) -> u64 {
        let memory = self.host.settings.repair_memory.get();
        let most = (memory / (shape.needed() as u64 + 1)).min(STEP_BYTES);
        most.min(APPEND_BYTES_MAX as u64)
    }

    /// The stripes of the next step, with their fragment lengths.
    fn step(&self, shape: Shape, blob: &Blob, first: u32, last: u32) -> Vec<(u32, u32)> {
        let most = self.step_bytes(shape);
        let mut step = Vec::new();
        let mut bytes = 0;
        for stripe in first..=last {
            let unit = shape.unit_at(stripe, blob.len);
            bytes += u64::from(unit);
            if !step.is_empty() && bytes > most {
                break;
            }
            step.push((stripe, unit));
        }
        step
    }

    async fn restore_step(
        &self,
        target: &Target,
        sources: &Sources,
        (shape, owner): (Shape, &Owner),
        step: &[(u32, u32)],
    ) -> Result<RebuildStats, RebuildError> {
        let blob = shape.blob;
        let absent = self.absent(target, blob, step).await?;
        let mut work = RebuildStats {
            whole: (step.len() - absent.len()) as u64,
            rebuilt: 0,
        };
        for run in absent.chunk_by(|a, b| a.0 + 1 == b.0) {
            let bytes = bytes_of(run);
            let companions = target.companions.iter();
            let companions = companions.filter_map(|one| Some((one.member()?, one)));
            let (others, companions): (Vec<usize>, Vec<_>) = companions
                .filter(|(member, _)| shape.stores(*member))
                .unzip();
            let memory = bytes * (shape.needed() + 1 + others.len()) as u64;
            let _turn = self.turn(target, bytes, memory).await;
            let found = sources.gather(shape, run).await?;
            let members = [vec![usize::from(target.key.member)], others].concat();
            let mut decoded = self.decode(shape, members, run, found).await?.into_iter();
            let fragments = decoded.next().unwrap_or_default();
            // Store the owner, so that the blob can be condemned if it has died (PROTOCOLS 19).
            let label = Label {
                blob,
                owner: Some(owner),
                committed: false,
            };
            let deliveries = companions.into_iter().zip(decoded);
            let deliveries =
                deliveries.map(|(one, made)| one.deliver(&self.host.env, &label, run, made));
            let deliveries = join_all(Vec::from_iter(deliveries));
            join(self.store(target, &label, run, &fragments), deliveries)
                .await
                .0?;
            self.host.metrics.repair.rebuilt.inc_by(run.len() as u64);
            work.rebuilt += run.len() as u64;
        }
        Ok(work)
    }

    /// The fragments of a step that are missing or corrupt in the shard.
    async fn absent(
        &self,
        target: &Target,
        blob: BlobId,
        step: &[(u32, u32)],
    ) -> Result<Vec<(u32, u32)>, RebuildError> {
        let _lease = self.host.repairs.lease(bytes_of(step)).await;
        let held = self.held(target, blob, step).await?;
        let absent = step.iter().zip(&held).filter(|(_, held)| held.is_none());
        Ok(absent.map(|(stripe, _)| *stripe).collect())
    }

    /// Reads and verifies whole fragments from the shard; `None` for each missing or corrupt one.
    pub(crate) async fn held(
        &self,
        target: &Target,
        blob: BlobId,
        stripes: &[(u32, u32)],
    ) -> Result<Vec<Option<Bytes>>, RebuildError> {
        let range = |&(stripe, len): &(u32, u32)| FragmentRange {
            stripe,
            offset: 0,
            len,
        };
        let ranges: Vec<FragmentRange> = stripes.iter().map(range).collect();
        let read = target.engine.read(target.key, blob, ranges.clone()).await;
        let mut held = Vec::with_capacity(stripes.len());
        for (answer, range) in read.into_iter().zip(&ranges) {
            held.push(match answer {
                Ok(blocks) => {
                    let bytes = blocks.bytes.len() as u64;
                    self.host.metrics.count_read(target.cause, bytes);
                    blocks.cut(range)
                }
                Err(FragmentFault::Drive(error)) => return Err(RebuildError::Unreadable(error)),
                Err(_) => None,
            });
        }
        Ok(held)
    }

    /// Decodes the fragments of each of `members` from their sources, on a blocking thread.
    async fn decode(
        &self,
        shape: Shape,
        members: Vec<usize>,
        run: &[(u32, u32)],
        found: Vec<Vec<(usize, Bytes)>>,
    ) -> Result<Vec<Vec<Bytes>>, RebuildError> {
        let codec = self.codec(shape.profile)?;
        let units: Vec<u32> = run.iter().map(|(_, unit)| *unit).collect();
        let decode = move || {
            let of_member = |member: &usize| {
                let stripes = units.iter().zip(&found);
                let one = |(unit, others): (&u32, &Vec<_>)| {
                    decode_one(&codec, shape, *member, *unit, others)
                };
                stripes.map(one).collect()
            };
            members.iter().map(of_member).collect()
        };
        let decoded: Result<_, ErasureError> = env::spawn_blocking(decode)
            .await
            .map_err(|_| EngineError::Failed("the decoder task was aborted".to_owned()))?;
        Ok(decoded?)
    }

    /// Appends fragments of consecutive stripes under the identity of those they replace, and reads
    /// them back. On `Ok` they are synced and verified. If the old header is still readable, the
    /// engine checks the new bytes against its checksums. Waits for the target's rate limit first.
    pub(crate) async fn store(
        &self,
        target: &Target,
        label: &Label<'_>,
        run: &[(u32, u32)],
        fragments: &[Bytes],
    ) -> Result<(), RebuildError> {
        let shares = match target.pace {
            Some(paced) => {
                target
                    .engine
                    .spend(bytes_of(run), paced, Duration::MAX)
                    .await
            }
            None => false,
        };
        let _step = shares.then(|| self.host.share.begin());
        self.append(target, label, run, fragments).await?;
        let back = self.held(target, label.blob, run).await?;
        for (((stripe, _), made), back) in run.iter().zip(fragments).zip(back) {
            if back.as_ref() != Some(made) {
                return Err(RebuildError::NotReadBack {
                    blob: label.blob,
                    stripe: *stripe,
                });
            }
        }
        Ok(())
    }

    async fn append(
        &self,
        target: &Target,
        label: &Label<'_>,
        run: &[(u32, u32)],
        fragments: &[Bytes],
    ) -> Result<(), RebuildError> {
        let Some((first_stripe, _)) = run.first() else {
            return Ok(());
        };
        let (key, blob) = (target.key, label.blob);
        let append = Append {
            epoch: target.epoch,
            blob,
            first_stripe: *first_stripe,
            fragments: headers(key, blob, run, fragments),
            owner: label.owner.cloned(),
            marks: label.committed.then_some(blob).into_iter().collect(),
            payload: fragments.to_vec(),
        };
        let bytes: u64 = fragments.iter().map(|bytes| bytes.len() as u64).sum();
        let mut tries = BUSY_TRIES;
        loop {
            let admitted = target.engine.await_admission(bytes, target.cause, None);
            let stored = match admitted.await {
                Ok(admission) => target.engine.append(key, append.clone(), admission).await,
                Err(error) => Err(error),
            };
            match stored {
                Ok(_) => {
                    self.host.metrics.count_write(target.cause, bytes);
                    return Ok(());
                }
                Err(EngineError::Busy) if tries > 0 => tries -= 1,
                Err(error) => return Err(error.into()),
            }
            self.host.env.clock.sleep(BUSY_PAUSE).await;
        }
    }
}

/// Decodes the fragment of one member, which has `unit` bytes.
fn decode_one(
    codec: &Codec,
    shape: Shape,
    member: usize,
    unit: u32,
    others: &[(usize, Bytes)],
) -> Result<Bytes, ErasureError> {
    // In a salvage, the shard is one of its own sources.
    if let Some((_, own)) = others.iter().find(|one| one.0 == member) {
        return Ok(own.clone());
    }
    let mut made = vec![0; unit as usize];
    let others = Vec::from_iter(others.iter().map(|(index, bytes)| (*index, &bytes[..])));
    let wanted = &mut [(member, &mut made[..])];
    match (shape.layout, others.first()) {
        (Layout::Shortened, Some(other)) => {
            codec.reconstruct_shortened(shape.short_index(), *other, wanted)?;
        }
        _ => codec.reconstruct(&others, wanted)?,
    }
    Ok(Bytes::from(made))
}

/// The lengths and checksums of a shard's fragments.
fn headers(
    key: ShardKey,
    blob: BlobId,
    run: &[(u32, u32)],
    fragments: &[Bytes],
) -> Vec<FragmentHeader> {
    let header = |((stripe, len), bytes): (&(u32, u32), &Bytes)| {
        let seed = FragmentSeed {
            volume: key.volume.get(),
            blob: blob.get(),
            stripe: *stripe,
            index: key.member,
        };
        FragmentHeader {
            len: *len,
            checksums: fragment_checksums(seed, bytes).collect(),
        }
    };
    run.iter().zip(fragments).map(header).collect()
}

/// The total length of fragments given as (stripe, length).
pub(crate) fn bytes_of(fragments: &[(u32, u32)]) -> u64 {
    fragments.iter().map(|(_, len)| u64::from(*len)).sum()
}

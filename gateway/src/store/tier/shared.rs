//! Requests that the visits of one task share, because their versions are in the same pack.
//!
//! Nothing here is proof. A member is verified like any other read, and a caller whose shared
//! request gives it nothing reads its member alone.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::residency::RemoteId;
use enfilade_remote::{RemoteError, Stored, TierStore};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::format::crc64;
use super::pack::{Part, download};
use super::transfers::Memory;
use crate::path::types::TierError;
use crate::store::Store;

/// The most objects whose state is remembered, at about 250 bytes each.
const STATES_MAX: usize = 20_000;

/// The time for which a queue trusts a state. It repeats its entries within one attempt.
const STATE_LIFE: Duration = Duration::from_secs(2);

/// Members that are at most this far apart share a request, which costs as much as these bytes.
const GAP_MAX: u64 = 4 << 10;

/// The state of an object on a tier, as one visit has found it.
pub(crate) struct State {
    pub(crate) stored: Stored,
    /// Set by the visit that has restored the object, or has billed its restore.
    pub(crate) restore: OnceCell<()>,
}

type Inspection = Arc<OnceCell<Result<Arc<State>, RemoteError>>>;

/// The shared requests of one attempt of a task.
pub(crate) struct SharedReads {
    is_scan: bool,
    states: Mutex<HashMap<String, (Duration, Inspection)>>,
}

impl SharedReads {
    pub(crate) fn new(is_scan: bool) -> Self {
        Self {
            is_scan,
            states: Mutex::default(),
        }
    }

    /// Inspects an object once for all callers that name the same `subject`.
    pub(crate) async fn state(
        &self,
        store: &Store,
        tier: RemoteId,
        subject: &str,
        object: &str,
    ) -> Result<Arc<State>, RemoteError> {
        let inspection = {
            let (mut states, now) = (self.states.lock(), store.env.clock.now());
            if states.len() >= STATES_MAX {
                states.clear();
            }
            let (since, inspection) = states.entry(subject.to_owned()).or_default();
            let has_failed = matches!(inspection.get(), Some(Err(_)));
            if now >= *since + STATE_LIFE && (has_failed || !self.is_scan) {
                (*since, *inspection) = (now, Inspection::default());
            }
            Arc::clone(inspection)
        };
        let inspect = || async {
            let stored = store.remotes.tier(tier).await?.inspect(object).await?;
            let restore = OnceCell::new();
            Ok(Arc::new(State { stored, restore }))
        };
        inspection.get_or_init(inspect).await.clone()
    }
}

/// The intact chunks of some members of a pack, with their memory.
pub(crate) struct Members {
    pub(crate) chunks: BTreeMap<u8, Bytes>,
    _memory: Memory,
}

/// The places of some members of a pack, with their CRCs.
pub(crate) struct Places {
    tier: (RemoteId, TierStore),
    object: String,
    places: BTreeMap<u8, (Range<u64>, u64)>,
}

impl Places {
    /// Reads the table of a pack for the members in `slots`.
    pub(crate) async fn find(
        store: &Store,
        tier: RemoteId,
        pack: &str,
        slots: &[u8],
    ) -> Result<Self, TierError> {
        let tier_store = store.remotes.tier(tier).await?;
        let table = Part::Data.table(&tier_store, pack).await?;
        let mut places = table.map(|table| table.slots).unwrap_or_default();
        places.retain(|slot, _| slots.contains(slot));
        Ok(Self {
            tier: (tier, tier_store),
            object: Part::Data.object(pack),
            places,
        })
    }

    /// The range of each request of the download.
    pub(crate) fn spans(&self) -> Vec<Range<u64>> {
        spans(self.places.values().map(|(range, _)| range.clone()))
    }

    /// Downloads the members, with one request for those that are close together.
    pub(crate) async fn download(self, store: &Store) -> Result<Members, TierError> {
        let (spans, (tier, tier_store), places) = (self.spans(), self.tier, self.places);
        let len = spans.iter().map(|span| span.end - span.start).sum();
        let _memory = store.transfers.reserve(tier, len, false).await;
        let mut chunks = BTreeMap::new();
        for span in spans {
            let bytes = download(&tier_store, &self.object, span.clone()).await?;
            let Some(bytes) = bytes else { break };
            for (slot, (range, crc)) in places.iter().filter(|it| span.contains(&it.1.0.start)) {
                let [from, to] = [range.start, range.end].map(|at| (at - span.start) as usize);
                if bytes.get(from..to).is_some_and(|it| crc64(&[it]) == *crc) {
                    chunks.insert(*slot, bytes.slice(from..to));
                }
            }
        }
        Ok(Members { chunks, _memory })
    }
}

/// Joins ascending ranges that are close together.
pub(crate) fn spans(ranges: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut spans: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        match spans.last_mut() {
            Some(last) if range.start <= last.end + GAP_MAX => last.end = range.end,
            _ => spans.push(range),
        }
    }
    spans
}

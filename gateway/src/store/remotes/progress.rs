//! Tells a cluster from an older image of itself, which has the same name (PROTOCOLS G).
//!
//! The owner of a tier keeps a count that only rises: first in a document, then on the tier. A
//! count on the tier that exceeds the document was therefore written by a later state of the
//! cluster, which may still need every copy.
//!
//! The count is not in the marker, because a delayed write of it could then undo a claim. It has
//! a checksum, because a count that a corrupt upload had raised would stop the owner for good.

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, DocumentQuery};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::env::Env;
use enfilade_placement::RequestId;
use enfilade_remote::{PROGRESS, RemoteError, TierStore};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Remote;

/// The owner that an older image records in the tier's document.
pub const LATER_STATE: &str = "a later state of this cluster";

/// The age of a count at which it is raised before a change of the tier, and otherwise. An image
/// that is younger than the count cannot be told from its original.
pub(super) const BUSY_PERIOD: Duration = Duration::from_secs(10);
pub(super) const IDLE_PERIOD: Duration = Duration::from_secs(600);

/// The reads of a count that is absent, corrupt or low. One bad read must not hide a later state.
const READS: usize = 3;

/// A step is random up to this, so that two images which start together do not stay level.
const STEP_MAX: u64 = 1 << 16;

const OBJECT_BYTES_MAX: usize = 4096;

/// The object on the tier.
#[derive(PartialEq, Serialize, Deserialize)]
struct Stored {
    owner: String,
    count: u64,
    crc32c: u32,
}

impl Stored {
    fn new(owner: &str, count: u64) -> Self {
        Self {
            owner: owner.to_owned(),
            count,
            crc32c: crc_fast::crc32_iscsi(format!("{owner} {count}").as_bytes()),
        }
    }

    /// The count in an object; `None` if it is corrupt or another owner's.
    fn count_of(json: &[u8], owner: &str) -> Option<u64> {
        let found: Self = serde_json::from_slice(json).ok()?;
        (found == Self::new(owner, found.count)).then_some(found.count)
    }
}

/// A cluster's access to the count of a tier whose marker names it.
pub struct Progress<'a> {
    metadata: &'a dyn MetadataClient,
    store: &'a TierStore,
    key: DocumentKey,
    owner: &'a str,
}

impl<'a> Progress<'a> {
    /// The count that `owner` keeps for a tier.
    pub fn of(
        metadata: &'a dyn MetadataClient,
        tier: &Remote,
        store: &'a TierStore,
        owner: &'a str,
    ) -> Self {
        // Named after the marker, so that it outlasts a removal of the tier.
        let key = DocumentKey::cluster("tier-progress", &format!("{:016x}", tier.marker));
        Self {
            metadata,
            store,
            key,
            owner,
        }
    }

    /// Whether a later state of this cluster has used the tier.
    ///
    /// # Errors
    /// When the tier or the metadata cannot be read.
    pub async fn is_behind(&self) -> Result<bool, RemoteError> {
        Ok(self.compare().await?.is_none())
    }

    /// Raises the count above that of every other state of this cluster, as a claim must.
    ///
    /// # Errors
    /// When the tier or the metadata fails.
    pub async fn overtake(&self, env: &Env) -> Result<(), RemoteError> {
        let floor = self.read_tier().await?;
        self.raise(env, floor).await.map(drop)
    }

    /// The cluster's count; `None` if it is behind the tier's.
    async fn compare(&self) -> Result<Option<u64>, RemoteError> {
        let mut own = 0;
        for _ in 0..READS {
            // In the opposite order of the writes.
            let there = self.read_tier().await?;
            own = self.read_document().await?.0;
            if there >= own {
                return Ok((there == own).then_some(own));
            }
        }
        Ok(Some(own))
    }

    /// The count on the tier; 0 if it is absent, corrupt or another owner's.
    async fn read_tier(&self) -> Result<u64, RemoteError> {
        match self.store.get_bytes(PROGRESS, OBJECT_BYTES_MAX).await {
            Ok(json) => Ok(Stored::count_of(&json, self.owner).unwrap_or(0)),
            Err(RemoteError::NotFound(_) | RemoteError::Changed(_)) => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// The count in the document, and the document's revision.
    async fn read_document(&self) -> Result<(u64, u64), RemoteError> {
        let page = self
            .metadata
            .documents(DocumentQuery::Get(self.key.clone()));
        let page = page.await.map_err(unavailable)?;
        let Some((_, Some(document))) = page.entries.first() else {
            return Ok((0, 0));
        };
        let count = serde_json::from_slice(&document.body).map_err(unavailable)?;
        Ok((count, document.revision))
    }

    async fn raise(&self, env: &Env, floor: u64) -> Result<u64, RemoteError> {
        let (own, revision) = self.read_document().await?;
        let step = 1 + env.random.next_u64() % STEP_MAX;
        let count = own.max(floor).saturating_add(step);
        let edit = DocumentEdit::put(self.key.clone(), count.to_string());
        let command = RootCommand::EditDocuments {
            edits: vec![edit.expecting(revision)],
            expected: None,
        };
        let request = RequestId::new(env.random.next_u128());
        let outcome = self.metadata.root(request, command).await;
        outcome.map_err(unavailable)?.map_err(unavailable)?;
        let json = serde_json::to_vec(&Stored::new(self.owner, count)).map_err(unavailable)?;
        self.store.put(PROGRESS, vec![Bytes::from(json)]).await?;
        Ok(count)
    }
}

fn unavailable(cause: impl std::fmt::Display) -> RemoteError {
    RemoteError::Unavailable(format!("cannot record the use of a tier: {cause}"))
}

/// The count of a tier as this process last saw it, and since when it has been that.
#[derive(Default)]
pub(super) struct Watch(Mutex<Option<(u64, Duration)>>);

impl Watch {
    /// Whether the count was compared and is younger than `period`.
    pub(super) fn is_fresh(&self, now: Duration, period: Duration) -> bool {
        let seen = *self.0.lock();
        seen.is_some_and(|(_, since)| now.saturating_sub(since) < period)
    }

    /// Returns whether the cluster is behind. Otherwise it raises the count: the first time, and if
    /// no process has raised it for `period`.
    pub(super) async fn is_behind(
        &self,
        progress: &Progress<'_>,
        env: &Env,
        period: Duration,
    ) -> Result<bool, RemoteError> {
        let Some(count) = progress.compare().await? else {
            tracing::trace!(target: "guard", "a tier that is ahead of the cluster is kept");
            *self.0.lock() = None;
            return Ok(true);
        };
        if self.begins_raise(count, env.clock.now(), period) {
            // A tier that refuses the write must stay usable.
            match progress.raise(env, 0).await {
                Ok(raised) => *self.0.lock() = Some((raised, env.clock.now())),
                Err(error) => tracing::debug!(%error, "failed to raise the count of a tier"),
            }
        }
        Ok(false)
    }

    fn begins_raise(&self, count: u64, now: Duration, period: Duration) -> bool {
        let mut seen = self.0.lock();
        let is_due = match *seen {
            Some((known, _)) if known < count => false,
            Some((_, since)) if now.saturating_sub(since) < period => return false,
            _ => true,
        };
        *seen = Some((count, now));
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flipped_bit_gives_another_count() {
        let json = serde_json::to_vec(&Stored::new("us/1", 1_234_560)).unwrap();
        assert_eq!(Stored::count_of(&json, "us/1"), Some(1_234_560));
        assert_eq!(Stored::count_of(&json, "them/1"), None);
        for bit in 0..json.len() * 8 {
            let mut corrupt = json.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Stored::count_of(&corrupt, "us/1"), None, "bit {bit}");
        }
    }
}

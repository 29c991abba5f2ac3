//! A node's cache of volumes, filled from the root view and by lookups.

use std::collections::BTreeMap;
use std::sync::Arc;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::RootView;
use enfilade_placement::{DriveId, DriveState, Epoch, Volume, VolumeId};
use parking_lot::{Mutex, MutexGuard};

use crate::api::ShardAddress;
use crate::api::error::ShardError;
use crate::rebuild::sharing;

/// The most cached lookups. These are sealed volumes, which the view omits.
const KEPT_MAX: usize = 4096;

pub(super) struct Volumes {
    /// `None` trusts every address.
    metadata: Option<Arc<dyn MetadataClient>>,
    known: Mutex<VolumeCache>,
}

#[derive(Default)]
struct VolumeCache {
    view: Arc<RootView>,
    asked: BTreeMap<VolumeId, Volume>,
}

impl VolumeCache {
    /// The newest known state of a volume.
    fn get(&self, id: VolumeId) -> Option<&Volume> {
        let both = [self.view.volumes.get(&id), self.asked.get(&id)];
        both.into_iter()
            .flatten()
            .max_by_key(|volume| (volume.epoch, volume.state))
    }
}

impl Volumes {
    pub(super) fn new(metadata: Arc<dyn MetadataClient>) -> Self {
        Self {
            metadata: Some(metadata),
            known: Mutex::default(),
        }
    }

    #[cfg(any(test, feature = "test-util"))]
    pub(super) fn trusting() -> Self {
        Self {
            metadata: None,
            known: Mutex::default(),
        }
    }

    pub(super) fn trusts(&self) -> bool {
        self.metadata.is_none()
    }

    fn known(&self) -> MutexGuard<'_, VolumeCache> {
        self.known.lock()
    }

    pub(super) fn learn(&self, view: Arc<RootView>) {
        let mut known = self.known();
        if view.revision >= known.view.revision {
            known.asked.retain(|id, asked| {
                let shown = view.volumes.get(id);
                shown.is_none_or(|shown| (shown.epoch, shown.state) < (asked.epoch, asked.state))
            });
            known.view = view;
        }
    }

    /// Returns the cached volume if it has at least this epoch, and otherwise fetches it from the
    /// root group.
    pub(super) async fn at_least(
        &self,
        id: VolumeId,
        epoch: Epoch,
    ) -> Result<Option<Volume>, ShardError> {
        let known = self.known().get(id).cloned();
        match known.filter(|volume| volume.epoch >= epoch) {
            Some(volume) => Ok(Some(volume)),
            None => self.get(id).await,
        }
    }

    /// Fetches a volume from the root group.
    pub(super) async fn get(&self, id: VolumeId) -> Result<Option<Volume>, ShardError> {
        let Some(metadata) = &self.metadata else {
            return Ok(None);
        };
        let volumes = metadata.volumes(&[id]).await;
        let volumes = volumes.map_err(|error| {
            ShardError::Unreachable(format!("failed to fetch volume {id} from root: {error}"))
        })?;
        let volume = volumes.into_iter().find(|volume| volume.id == id);
        if let Some(volume) = &volume {
            self.keep(volume.clone());
        }
        Ok(volume)
    }

    /// Caches a volume, unless a newer epoch is known.
    pub(super) fn keep(&self, volume: Volume) {
        let mut known = self.known();
        if known
            .get(volume.id)
            .is_some_and(|old| old.epoch > volume.epoch)
        {
            return;
        }
        known.asked.insert(volume.id, volume);
        if known.asked.len() > KEPT_MAX {
            known.asked.pop_first();
        }
    }

    /// Whether a drive returned after being marked failed. Such a drive is read-only (PROTOCOLS
    /// 26).
    pub(super) fn is_returned(&self, drive: DriveId) -> bool {
        let known = self.known();
        let drive = known.view.topology.drives.get(&drive);
        drive.is_some_and(|drive| drive.state == DriveState::Returned)
    }

    /// Whether the shard is being rebuilt on that drive, so that another rebuild of its volume may
    /// deliver fragments (PROTOCOLS 21).
    pub(super) fn is_rebuilt_at(&self, at: &ShardAddress) -> bool {
        let view = Arc::clone(&self.known().view);
        let intent = view.moves.intent(at.volume, at.member);
        intent
            .is_some_and(|intent| intent.to == at.drive && sharing(&view, intent).next().is_some())
    }

    /// Confirms with the root group that a shard without a local log belongs to this drive. A shard
    /// that was moved away and dropped must not be reported as empty.
    pub(super) async fn check_member(&self, at: &ShardAddress) -> Result<(), ShardError> {
        if self.trusts() {
            return Ok(());
        }
        let volume = self.get(at.volume).await?;
        let volume = volume.ok_or(ShardError::NotOpen(at.volume))?;
        if volume.members.get(usize::from(at.member)) == Some(&Some(at.drive)) {
            return Ok(());
        }
        Err(ShardError::StaleEpoch {
            volume: at.volume,
            current: volume.epoch,
        })
    }

    /// The volume's newer epoch, if the shard has moved to another drive (PROTOCOLS 21). Fetches an
    /// uncached volume, so that a dropped shard is not reported as missing.
    pub(super) async fn moved(&self, at: &ShardAddress) -> Option<Epoch> {
        let known = self.known().get(at.volume).cloned();
        let known = match known {
            Some(volume) => Some(volume),
            None => self.get(at.volume).await.ok().flatten(),
        };
        let volume = known.filter(|volume| volume.epoch > at.epoch)?;
        let member = volume
            .members
            .get(usize::from(at.member))
            .copied()
            .flatten();
        (member != Some(at.drive)).then_some(volume.epoch)
    }
}

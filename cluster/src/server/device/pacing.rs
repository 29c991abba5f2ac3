//! Admits commands by the space on the devices of their group's replicas (PROTOCOLS 8).
//!
//! Ticks, acknowledgements and the other upkeep of the cluster are not limited. They are small, and
//! free space or lead to that.

use std::sync::atomic::Ordering;

use enfilade_meta::api::command::{KeyOp, PartitionCommand, Position, Versioning};
use enfilade_meta::api::document::{DocumentEdit, Scope};
use enfilade_meta::api::encoding::encoded_len;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::roles::holders;
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_meta::client::in_process;
use enfilade_meta::partition;
use enfilade_placement::{BucketId, EnclosureId, PartitionId};

use super::allowances::Effect;
use crate::raft::groups::Group;
use crate::server::{MetadataService, read};

/// Polls of the other devices per silence timeout: one a second by default.
const POLLS: u32 = 15;

/// A poll allows the space left on another device divided by this. Its report is up to six polls
/// old, and those must together leave half of the space, as a check of the own device does: on a
/// busy machine, the other replica may compact nothing meanwhile.
const REPORTED_PARTS: u64 = 12;

/// An estimate of the space that a command takes until it is compacted. Its bytes are in the log
/// and in rows, and two more rows may hold its key. All of that is in the write-ahead log, and
/// again in the files of the next flush.
fn cost(command_len: usize, key_len: usize) -> u64 {
    /// The fixed parts of the rows, such as the result.
    const OVERHEAD: usize = 512;
    (4 * (command_len + key_len) + OVERHEAD) as u64
}

fn effect(op: &KeyOp, versioning: Versioning) -> Effect {
    match op.base() {
        KeyOp::Put { .. }
        | KeyOp::PutPart { .. }
        | KeyOp::CreateUpload { .. }
        | KeyOp::Import { .. } => Effect::Adds,
        // These write a delete marker.
        KeyOp::Delete { version: None, .. }
        | KeyOp::Expire {
            position: Position::Current,
            ..
        } if versioning != Versioning::Off => Effect::Changes,
        KeyOp::Delete { .. }
        | KeyOp::DeleteBypassingGovernance { .. }
        | KeyOp::Expire { .. }
        | KeyOp::AbortUpload { .. } => Effect::Frees,
        KeyOp::Amend { change, .. } => match change {
            Amendment::Tags(_)
            | Amendment::DatedTags { .. }
            | Amendment::Replace { .. }
            | Amendment::Extracted(Some(_)) => Effect::Adds,
            Amendment::Relocate { .. }
            | Amendment::DropLocal { .. }
            | Amendment::Migrate { .. } => Effect::Frees,
            _ => Effect::Changes,
        },
        _ => Effect::Changes,
    }
}

fn versioning(group: &Group, bucket: BucketId) -> Result<Versioning> {
    group
        .with_rows(|rows| partition::read::versioning(rows, group.id, bucket).map_err(read::failed))
}

impl MetadataService {
    /// Admits a client's command to a partition, if the devices have space for it.
    ///
    /// # Errors
    /// When it is refused, or has to wait.
    pub(in crate::server) fn check_room(&self, command: &PartitionCommand) -> Result<()> {
        let PartitionCommand::Key {
            bucket, key, op, ..
        } = command
        else {
            return Ok(());
        };
        let bytes = cost(encoded_len(command), key.len());
        if self.take_if_ample(bytes) {
            return Ok(());
        }
        let row = ObjectKey::new(*bucket, key.as_str()).row_prefix();
        let partition = |view: &RootView| Some(view.partition_of(row.as_bytes())?.id);
        let partition = self.known_view().and_then(|view| partition(&view));
        // Without the group, the proposal fails with a redirect.
        let Some(group) = partition.and_then(|id| self.0.groups.get(id)) else {
            return Ok(());
        };
        self.take_room(&group, effect(op, versioning(&group, *bucket)?), bytes)
    }

    /// The same for the commands with which S3 clients add to root's state.
    ///
    /// # Errors
    /// When it is refused, or has to wait.
    pub(in crate::server) fn check_root_room(&self, command: &RootCommand) -> Result<()> {
        let adds = |edit: &DocumentEdit| edit.key.scope != Scope::Cluster && edit.body.is_some();
        match command {
            RootCommand::CreateBucket { .. } | RootCommand::CreateBucketWith { .. } => {}
            RootCommand::EditDocuments { edits, .. } if edits.iter().any(adds) => {}
            _ => return Ok(()),
        }
        let bytes = cost(encoded_len(command), 0);
        match self.take_if_ample(bytes) {
            true => Ok(()),
            false => self.take_room(&*self.group(PartitionId::ROOT)?, Effect::Changes, bytes),
        }
    }

    fn take_if_ample(&self, bytes: u64) -> bool {
        let devices = &self.0.device;
        devices.is_busy.store(true, Ordering::Relaxed);
        devices.allowances.lock().take_if_ample(bytes)
    }

    fn take_room(&self, group: &Group, effect: Effect, bytes: u64) -> Result<()> {
        let voters = group.raft.voter_ids().flat_map(u32::try_from);
        let voters = Vec::from_iter(voters.map(EnclosureId::new));
        // A follower redirects the client to the leader, which decides.
        if !group.leads() && voters != [self.0.replica] {
            return Ok(());
        }
        let devices = &self.0.device;
        let now = self.0.env.clock.now();
        let taken = devices.allowances.lock().take(&voters, effect, bytes, now);
        if matches!(taken, Err(MetadataError::Unavailable(_))) {
            devices.wanted.notify_one();
        }
        taken
    }

    /// Renews the allowances of the other replicas' devices from their reports to root, until the
    /// service stops. An idle service with ample space asks nothing.
    pub(in crate::server) async fn follow_devices(self) {
        let client = in_process::client(&self);
        let devices = &self.0.device;
        while self.pause(self.0.settings.keeper.silence / POLLS).await {
            let Some(view) = self.known_view() else {
                continue;
            };
            let is_busy = devices.is_busy.swap(false, Ordering::Relaxed);
            if is_busy || view.tight || !devices.allowances.lock().are_ample() {
                self.renew_others(&client, &view).await;
            }
        }
    }

    async fn renew_others(&self, client: &dyn MetadataClient, view: &RootView) {
        let silence = self.0.settings.keeper.silence;
        let mut others = holders(view);
        // The leaders of several groups share a device without knowing of each other.
        let leaders = view.partitions.len().min(others.len()).max(1);
        others.remove(&self.0.replica);
        let mut reports = Vec::new();
        if !others.is_empty() {
            match tokio::time::timeout(silence / POLLS, client.roles()).await {
                Ok(Ok(found)) => reports = found,
                Ok(Err(error)) => tracing::debug!(%error, "failed to fetch the device reports"),
                Err(_) => tracing::debug!("timed out fetching the device reports"),
            }
        }
        let recent = reports.into_iter().filter(|report| report.age <= silence);
        let mut devices = Vec::from_iter(recent.filter_map(|report| report.device));
        devices.retain(|device| others.contains(&device.replica));
        let now = self.0.env.clock.now();
        let mut allowances = self.0.device.allowances.lock();
        allowances.retain(|id| id == self.0.replica || devices.iter().any(|it| it.replica == id));
        for device in devices {
            allowances.renew(device, REPORTED_PARTS * leaders as u64, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::Stamp;

    use super::*;
    use enfilade_meta::api::command::Conditions;

    #[test]
    fn a_delete_that_writes_a_marker_frees_nothing() {
        let delete = |version| KeyOp::Delete {
            version,
            conditions: Conditions::default(),
            modified_ms: 1,
        };
        let of_version = delete(Some(Stamp::new(1).into()));
        assert_eq!(effect(&delete(None), Versioning::Off), Effect::Frees);
        assert_eq!(effect(&delete(None), Versioning::Enabled), Effect::Changes);
        assert_eq!(effect(&of_version, Versioning::Enabled), Effect::Frees);
    }
}

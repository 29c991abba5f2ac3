//! Purges the garbage entries of retired volumes. No storage node collects them any more, so the
//! partition leader acknowledges them itself (PROTOCOLS 19 and 20).

use std::collections::BTreeSet;
use std::time::Duration;

use enfilade_meta::api::command::PartitionCommand;
use enfilade_meta::api::garbage::GarbageAck;
use enfilade_meta::api::{MetadataClient as _, Result};
use enfilade_meta::client::in_process;
use enfilade_meta::env;
use enfilade_meta::partition;
use enfilade_placement::{PartitionId, VolumeId, VolumeState};
use tokio::task::JoinHandle;

use crate::server::{MetadataService, read};

/// Volumes per lookup, and garbage entries per acknowledgement command.
const PAGE: usize = 256;
const ACKS: usize = 1000;

/// Every member index that a volume can have.
const MEMBERS: std::ops::Range<u8> = 0..128;

/// Purges retired garbage from the partitions that this process leads.
#[derive(Default)]
pub(crate) struct GarbagePurger {
    at: Duration,
    running: Option<JoinHandle<Option<()>>>,
}

impl GarbagePurger {
    /// Starts a background pass if one is due and none is running.
    pub(crate) fn keep(&mut self, service: &MetadataService, led: BTreeSet<PartitionId>) {
        let (now, pause) = (service.0.env.clock.now(), service.0.settings.keeper.retired);
        let running = self.running.as_ref();
        if now.saturating_sub(self.at) < pause || running.is_some_and(|one| !one.is_finished()) {
            return;
        }
        self.at = now;
        let (service, stop) = (service.clone(), service.0.stop.clone());
        let tasks = service.0.tasks.clone();
        let work = async move {
            for partition in led.into_iter().filter(|id| *id != PartitionId::ROOT) {
                if let Err(error) = service.forget_retired(partition).await {
                    tracing::debug!(%partition, %error, "failed to purge retired garbage");
                }
            }
        };
        let work = tasks.spawn(async move { stop.run_until_cancelled(work).await });
        self.running = Some(work);
    }
}

impl MetadataService {
    /// Acknowledges a partition's garbage entries for retired volumes.
    async fn forget_retired(&self, partition: PartitionId) -> Result<()> {
        let (group, root) = (self.group(partition)?, in_process::client(self));
        // Leave garbage that is not due, or only recently due, to the volume's members.
        let age = self.0.settings.keeper.garbage_grace * 2;
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let mut after: Option<VolumeId> = None;
        loop {
            let (volumes, last) = group.with_rows(|rows| {
                partition::read::old_garbage(rows, partition, after, age, env::page(PAGE))
                    .map_err(read::failed)
            })?;
            let volumes = match volumes.is_empty() {
                true => Vec::new(),
                false => root.volumes(&volumes).await?,
            };
            for volume in volumes {
                if volume.state != VolumeState::Retired {
                    continue;
                }
                loop {
                    let numbers = group.with_rows(|rows| {
                        partition::read::garbage_numbers(rows, partition, volume.id, ACKS)
                            .map_err(read::failed)
                    })?;
                    if numbers.is_empty() {
                        break;
                    }
                    let ack = |sequence| GarbageAck {
                        sequence,
                        volume: volume.id,
                        epoch: volume.epoch,
                        members: MEMBERS.collect(),
                    };
                    let acks = numbers.into_iter().map(ack).collect();
                    self.lead(&group, PartitionCommand::AckGarbage(acks))
                        .await?;
                }
            }
            match last {
                Some(_) => after = last,
                None => return Ok(()),
            }
        }
    }
}

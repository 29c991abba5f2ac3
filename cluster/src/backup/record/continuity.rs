//! Compares replicas with the chains that earlier runs have left, to notice a replica that has gone
//! back in time (PROTOCOLS 9). The chain is then the only record of the lost changes.
//!
//! A process reads the ends of its chains before its replicas start. A drive that appears later is
//! compared before any chain is continued or removed, but the group may have diverged by then.

use std::path::{Path, PathBuf};
use std::time::Duration;

use enfilade_meta::backup::changes::{Chain, Change, Kind, Place};
use enfilade_meta::bugs::Bug;
use enfilade_meta::env::{self, Env};
use enfilade_meta::wire::Identity;
use enfilade_placement::{ClusterId, Incarnation};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::{ChainDrive, Recorder};
use crate::backup::BackupError;
use crate::raft::groups::{Group, SavedEnd, SetBack};

/// A drive that hangs delays the start by this much.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the ends of the chains on the drives that respond.
pub(crate) async fn saved_ends(
    folders: &[PathBuf],
    identity: &Identity,
    env: &Env,
) -> Vec<SavedEnd> {
    let (cluster, life) = (identity.cluster, identity.incarnation);
    let read = |folder: PathBuf| env::spawn_blocking(move || ends_in(&folder, cluster, life));
    let reads = FuturesUnordered::from_iter(folders.iter().cloned().map(read));
    let reads = reads.take_until(env.clock.sleep(READ_TIMEOUT));
    let found: Vec<_> = reads.collect().await;
    found.into_iter().flatten().flatten().collect()
}

/// The ends of the chains on one drive, which may belong to another cluster.
fn ends_in(folder: &Path, cluster: ClusterId, life: Incarnation) -> Vec<SavedEnd> {
    let is_ours = |chain: &Chain| {
        let base = chain.files().into_iter().rfind(|file| file.1 == Kind::Base);
        let head = base.and_then(|(index, _)| chain.head(index).ok());
        chain.incarnation == life && head.is_some_and(|(id, _)| id == cluster)
    };
    let end = |chain: Chain| {
        let Place { index, term, .. } = chain.last_copy()?;
        Some(SavedEnd {
            group: chain.group,
            index,
            term,
            folder: chain.folder,
        })
    };
    let chains = Chain::find(folder, 0).into_iter().filter(is_ours);
    chains.filter_map(end).collect()
}

/// The result of comparing a replica with a chain.
enum Verdict {
    Continues,
    /// The replica may still apply the rest of the chain.
    Open,
    /// A follower has lost the end of the chain, which its leader may still have.
    Lost,
    SetBack,
}

impl Recorder {
    /// Compares a replica with its chain on each drive, until it has passed the chain's end.
    ///
    /// # Errors
    /// While the replica is set back. Its chains must then stay as they are.
    pub(super) fn check_chains(
        &self,
        drives: &[ChainDrive],
        group: &Group,
        now: &Place,
    ) -> Result<(), BackupError> {
        for drive in drives {
            let key = (drive.id, group.id);
            if self.compared.lock().contains(&key) || Bug::UnnoticedSetBack.is_on() {
                continue;
            }
            let chain = self.chain(drive, group.id);
            match compare(&chain, group, now).map_err(BackupError::io(&chain.folder))? {
                Verdict::Continues => _ = self.compared.lock().insert(key),
                Verdict::Open => {}
                Verdict::Lost => self.service.groups().doubt_followers(),
                Verdict::SetBack => {
                    let set_back = SetBack {
                        group: group.id,
                        folder: chain.folder,
                    };
                    if group.mark_set_back(set_back) && !group.is_young() {
                        self.service.groups().doubt_followers();
                    }
                }
            }
        }
        let set_back =
            |error| BackupError::io(Path::new("the drives"))(std::io::Error::other(error));
        group.check_not_set_back().map_err(set_back)
    }
}

/// Terms alone do not tell two histories apart: after a rollback, the same terms are used again.
fn compare(chain: &Chain, group: &Group, now: &Place) -> std::io::Result<Verdict> {
    let Some((end, command)) = end_of(chain) else {
        return Ok(Verdict::Continues);
    };
    if now.index < end.index {
        let is_behind = group.is_current() && *group.applied().borrow() < end.index;
        return Ok(match is_behind || now.term > end.term {
            true => Verdict::SetBack,
            false if group.is_voting_follower() && !group.has_reached(end.index) => Verdict::Lost,
            false => Verdict::Open,
        });
    }
    // An entry that was purged proves nothing.
    let entry = |index| {
        group
            .applied_from(index, index)
            .map(|mut found| found.pop())
    };
    let mut differs = entry(end.index)?.is_some_and(|(_, term, _)| term != end.term);
    if let Some((index, saved)) = command {
        differs |= entry(index)?.is_some_and(|(.., own)| own.as_deref() != Some(&saved[..]));
    }
    Ok(match differs {
        true => Verdict::SetBack,
        false => Verdict::Continues,
    })
}

/// The last point of a log, and the last command before it with its index.
type End = (Place, Option<(u64, Vec<u8>)>);

/// The end of a chain's newest log.
pub(super) fn end_of(chain: &Chain) -> Option<End> {
    let logs = chain
        .files()
        .into_iter()
        .filter(|file| file.1 != Kind::Base);
    logs.rev().find_map(|(from, _)| end_after(chain, from))
}

/// Like [`end_of`], for the log that is unbroken from an index.
pub(super) fn end_after(chain: &Chain, from: u64) -> Option<End> {
    let (mut place, mut saved, mut command) = (None, None, None);
    let read = chain.read_log(from, &mut |change| {
        match change {
            Change::Command(index, bytes) => command = Some((index, bytes)),
            Change::Point(point) => {
                place = Some(point.place);
                saved = command.take().or(saved.take());
            }
        }
        Ok(true)
    });
    Some((read.ok().and(place)?, saved))
}

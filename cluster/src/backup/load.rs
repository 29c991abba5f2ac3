//! A restore in which the nodes load the partitions, so that none has to hold them all
//! (PROTOCOLS 9). The root state is restored offline, on one node.

use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use enfilade_core::api::document::{DocumentKey, NAS_ATTACHMENT};
use enfilade_core::api::loading::{Loading, Offer};
use enfilade_core::backup::changes::Chain;
use enfilade_placement::{ClusterId, Incarnation, PartitionId, RequestId};

use super::replay::{Cut, Scratch, State, range_in};
use super::restore::{into_store, unfit};
use super::{
    BackupError, GroupFile, MANIFEST, Manifest, RestoreSummary, Target, manifest, path_of, verify,
};
use crate::api::MetadataClient as _;
use crate::api::encoding::encode;
use crate::api::error::MetadataError;
use crate::api::root::{Partition, RootCommand, RootView};
use crate::client::in_process;
use crate::env;
use crate::partition::restored::{self, RemoteCounts};
use crate::raft::bootstrap::lone_birth;
use crate::raft::snapshot::ranges_of;
use crate::raft::store::{RowRange, StateStore};
use crate::root::restored::{NewIncarnation, RootRestorer};
use crate::root::{documents, read};
use crate::rows::{RowWrite, Table};
use crate::server::MetadataService;

/// How far below a named folder chains are looked for: a tier's copy has them three levels down.
const DEPTH: u32 = 3;

/// The offers in one command.
const OFFERS: usize = 100;

/// The bytes of rows that are imported at once.
const PAGE_BYTES: usize = 1 << 20;

/// The pause before a node asks again whether the partitions are assigned.
const POLL: Duration = Duration::from_millis(500);

/// A partition whose last point is this much older than the root state has lost changes.
const LAG_MAX_MS: u64 = 45_000;

/// Where the rows of a group come from.
#[derive(Debug, Clone)]
enum Rows {
    Full(PathBuf, GroupFile),
    Changes(State),
}

impl Rows {
    fn build(&self, within: &Path) -> Result<Scratch, BackupError> {
        self.fill(Scratch::open(within)?)
    }

    fn fill(&self, scratch: Scratch) -> Result<Scratch, BackupError> {
        match self {
            Self::Full(backup, file) => scratch.copy(backup, file)?,
            Self::Changes(state) => scratch.build(state, None)?,
        }
        Ok(scratch)
    }
}

/// The root state with which a restore begins.
#[derive(Debug, Clone)]
pub struct SavedRoot {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// When it was saved, in milliseconds of Unix time.
    pub saved_ms: u64,
    rows: Rows,
    folder: Option<String>,
    until_ms: u64,
}

fn absolute(folder: &Path) -> Result<String, BackupError> {
    let path = std::path::absolute(folder).map_err(BackupError::io(folder))?;
    let path = path.into_os_string().into_string();
    path.map_err(|_| BackupError::io(folder)(io::Error::other("the name is not UTF-8")))
}

/// The chains below a named folder, or else in the drives' folders of backups.
fn chains(folder: Option<&Path>, drives: &[PathBuf]) -> Vec<Chain> {
    match folder {
        Some(folder) => Chain::find(folder, DEPTH),
        None => drives.iter().flat_map(|one| Chain::find(one, 0)).collect(),
    }
}

impl SavedRoot {
    /// That of a full backup, which is verified. Blocks.
    ///
    /// # Errors
    /// As for [`verify`].
    pub fn of_backup(folder: &Path) -> Result<Self, BackupError> {
        Self::of_manifest(folder, verify(folder)?)
    }

    /// That of a full backup, whose files are checked only when they are read.
    ///
    /// # Errors
    /// When the manifest lacks the root group, or the name of the folder is unusable.
    pub fn of_manifest(folder: &Path, manifest: Manifest) -> Result<Self, BackupError> {
        let mut files = manifest.files.into_iter();
        let root = files.find(|file| file.head.group == PartitionId::ROOT);
        let root = root.ok_or_else(|| BackupError::None(folder.to_owned()))?;
        Ok(Self {
            cluster: manifest.cluster,
            incarnation: manifest.incarnation,
            saved_ms: manifest.begun_ms,
            rows: Rows::Full(folder.to_owned(), root),
            folder: Some(absolute(folder)?),
            until_ms: u64::MAX,
        })
    }

    /// The newest that was saved up to a time, below `folder` or else in the drives' folders of
    /// backups. Blocks.
    ///
    /// # Errors
    /// When the name of the folder is unusable.
    pub fn newest(
        cluster: ClusterId,
        (folder, drives): (Option<&Path>, &[PathBuf]),
        until_ms: u64,
    ) -> Result<Option<Self>, BackupError> {
        let cut = Cut {
            cluster,
            revision: u64::MAX,
            until_ms,
        };
        let mut chains = chains(folder, drives);
        chains.retain(|chain| chain.group == PartitionId::ROOT);
        let states = chains.iter().flat_map(|chain| cut.states(chain));
        let newest = states.max_by_key(|one| (one.chain.incarnation, one.point.place.index));
        let folder = folder.map(absolute).transpose()?;
        Ok(newest.map(|state| Self {
            cluster,
            incarnation: state.chain.incarnation,
            saved_ms: state.point.saved_ms,
            rows: Rows::Changes(state),
            folder,
            until_ms,
        }))
    }

    /// Its last log entry; `None` for a full backup.
    pub fn entry(&self) -> Option<u64> {
        match &self.rows {
            Rows::Full(..) => None,
            Rows::Changes(state) => Some(state.point.place.index),
        }
    }

    /// Its revision, and the names of the buckets that hold the files of a NAS volume. It builds
    /// the state in memory, because the drives may be full. Blocks.
    ///
    /// # Errors
    /// When the files are corrupt, or the device fails.
    pub fn revision_and_nas_buckets(&self) -> Result<(u64, Vec<String>), BackupError> {
        let scratch = self.rows.fill(Scratch::in_memory())?;
        let (mut revision, mut names) = (0, Vec::new());
        let found = scratch.store().read(&mut |rows| {
            let view = read::view(rows).map_err(io::Error::other)?;
            revision = view.revision;
            for (name, bucket) in view.buckets {
                let key = DocumentKey::bucket(bucket.id, NAS_ATTACHMENT);
                let attachment = documents::get(rows, &key).map_err(io::Error::other)?;
                names.extend(attachment.map(|_| name));
            }
            Ok(())
        });
        found.map(|()| (revision, names)).map_err(unfit)
    }

    /// Restores it into an empty directory, like [`super::restore`]. The summary counts no
    /// partitions. Blocks.
    ///
    /// # Errors
    /// When the files are corrupt or do not match the target, or the device fails.
    pub fn restore(&self, target: &Target) -> Result<RestoreSummary, BackupError> {
        let failed = BackupError::io(&target.folder);
        let position = encode(&lone_birth(target.enclosure, &target.address).map_err(&failed)?);
        let scratch = self.rows.build(&target.folder)?;
        let mut root = RootRestorer::new(NewIncarnation {
            incarnation: target.incarnation,
            replica: target.enclosure,
            backup_ms: self.saved_ms,
        });
        let (mut pages, mut rows) = (Pages::of(&scratch, PartitionId::ROOT).map_err(&failed)?, 0);
        into_store(&target.folder, |store| {
            let mut source = || {
                pages.next(&mut |_, key, value| {
                    rows += 1;
                    root.row(key, value).map_err(io::Error::other)
                })
            };
            (store.import(PartitionId::ROOT, &[], &mut source, &position)).map_err(&failed)?;
            let end = root.end_for_nodes(self.folder.clone(), self.until_ms);
            let mut end = Some(end.map_err(unfit)?);
            (store.import(PartitionId::ROOT, &[], &mut || Ok(end.take()), &position))
                .map_err(&failed)
        })?;
        Ok(RestoreSummary {
            cluster: self.cluster,
            incarnation: target.incarnation,
            partitions: 0,
            rows,
        })
    }
}

/// Transforms a row; `None` drops it.
type Change<'a> = dyn FnMut(Table, &[u8], Vec<u8>) -> io::Result<Option<Vec<u8>>> + 'a;

/// The rows of a group in a scratch store that have not been read yet.
struct Pages<'a> {
    store: &'a dyn StateStore,
    ranges: Vec<RowRange>,
}

impl<'a> Pages<'a> {
    fn of(scratch: &'a Scratch, group: PartitionId) -> io::Result<Self> {
        let (store, mut ranges) = (scratch.store(), Vec::new());
        store.read(&mut |rows| ranges_of(group, rows).map(|found| ranges = found))?;
        // A split in progress is dropped, with the rows that it has copied.
        let own = group.get().to_be_bytes();
        ranges.retain(|range| range.table() != Some(Table::Side) || range.from == own);
        ranges.reverse();
        Ok(Self { store, ranges })
    }

    fn next(&mut self, change: &mut Change<'_>) -> io::Result<Option<Vec<RowWrite>>> {
        let Some(mut range) = self.ranges.pop() else {
            return Ok(None);
        };
        let table = range.table().ok_or(io::ErrorKind::InvalidData)?;
        let (mut page, mut bytes, mut rest) = (Vec::new(), 0, None);
        self.store.read(&mut |rows| {
            let scanned = rows.scan(
                table,
                &range.from,
                range.to.as_deref(),
                &mut |key, value| {
                    if bytes >= PAGE_BYTES {
                        rest = Some(key.to_vec());
                        return std::ops::ControlFlow::Break(());
                    }
                    bytes += key.len() + value.len();
                    page.push((key.to_vec(), value.to_vec()));
                    std::ops::ControlFlow::Continue(())
                },
            );
            scanned.map_err(io::Error::other)
        })?;
        if let Some(rest) = rest {
            range.from = rest;
            self.ranges.push(range);
        }
        let mut writes = Vec::with_capacity(page.len());
        for (key, value) in page {
            if let value @ Some(_) = change(table, &key, value)? {
                writes.push(RowWrite { table, key, value });
            }
        }
        Ok(Some(writes))
    }
}

/// The states of partitions that this node can load. Blocks.
fn sources(
    service: &MetadataService,
    loading: &Loading,
    drives: &[PathBuf],
) -> Result<Vec<(Offer, Rows)>, BackupError> {
    let folder = loading.folder.as_deref().map(Path::new);
    let cluster = service.peers().identity().cluster;
    if let Some(folder) = folder.filter(|folder| folder.join(MANIFEST).exists()) {
        let manifest = manifest(folder)?;
        let is_same = (manifest.cluster, manifest.incarnation) == (cluster, loading.incarnation);
        // A node may have been given only some of the files.
        let is_usable = |file: &&GroupFile| {
            let found = std::fs::metadata(path_of(folder, file.head.group));
            let is_whole = found.is_ok_and(|found| found.len() == file.bytes);
            is_same && is_whole && file.head.group != PartitionId::ROOT
        };
        let source = |file: GroupFile| {
            let offer = Offer {
                partition: file.head.group,
                range: range_in(folder, &file)?,
                index: 0,
                bytes: file.bytes,
                saved_ms: manifest.begun_ms,
            };
            Ok((offer, Rows::Full(folder.to_owned(), file)))
        };
        let files = manifest.files.iter().filter(is_usable).cloned();
        return files.map(source).collect();
    }
    let mut chains = chains(folder, drives);
    chains.retain(|one| one.incarnation == loading.incarnation && one.group != PartitionId::ROOT);
    let cut = Cut {
        cluster,
        revision: loading.revision,
        until_ms: loading.until_ms,
    };
    let states = cut.all_states(&chains, &service.groups().parts.staging)?;
    let source = |state: State| (state.offer(), Rows::Changes(state));
    Ok(states.into_iter().map(source).collect())
}

/// Logs which partitions this node has, and which of them end well before the root state.
fn report(sources: &[(Offer, Rows)], root_ms: u64) {
    let mut sources = Vec::from_iter(sources);
    sources.sort_by_key(|(offer, _)| (offer.partition, Reverse(offer.saved_ms)));
    sources.dedup_by_key(|(offer, _)| offer.partition);
    let partitions = Vec::from_iter(sources.iter().map(|(offer, _)| offer.partition.get()));
    tracing::info!(?partitions, "found saved partitions to restore");
    for (offer, rows) in sources {
        let lag_ms = root_ms.saturating_sub(offer.saved_ms);
        if let (Rows::Changes(state), true) = (rows, lag_ms > LAG_MAX_MS) {
            tracing::warn!(
                partition = %offer.partition,
                folder = %state.chain.folder.display(),
                seconds = lag_ms / 1000,
                "saved changes end early; the rest is lost unless another node has it"
            );
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    env::spawn_blocking(work).await.map_err(unfit)?
}

/// Does this node's part of a restore, if one awaits it: offers what it has, and loads the
/// partitions that the root group gives it. `drives` are the folders of backups on its drives.
///
/// # Errors
/// When the root group does not respond, a file or the device fails, or the node `has_other_drives`
/// before the partitions are assigned. It can be repeated.
pub async fn load(
    service: &MetadataService,
    drives: Vec<PathBuf>,
    has_other_drives: &(dyn Fn() -> bool + Sync),
) -> Result<(), BackupError> {
    let (client, own) = (in_process::client(service), service.replica());
    let view = async || {
        let view = client.watch_shared(0, Duration::ZERO).await;
        view.map_err(BackupError::Service)
    };
    let mut known = view().await?;
    let lacks = |partition: &&Partition| {
        let held = service.groups().get(partition.id);
        partition.replicas == [own] && held.is_none_or(|held| held.is_blank())
    };
    let is_done = !known.partitions.is_empty() && !known.partitions.values().any(|one| lacks(&one));
    if !known.is_recovering() || is_done {
        return Ok(());
    }
    let Some(loading) = client.loading().await.map_err(BackupError::Service)? else {
        return Ok(());
    };
    let (node, saved) = (service.clone(), loading.incarnation);
    let sources = blocking(move || sources(&node, &loading, &drives)).await?;
    let offers = Vec::from_iter(sources.iter().map(|(offer, _)| offer.clone()));
    report(&sources, known.recovery.map_or(0, |one| one.backup_ms));
    let mut chunks = offers.chunks(OFFERS);
    while known.partitions.is_empty() {
        if has_other_drives() {
            let cause = MetadataError::Unavailable("the drives have changed".to_owned());
            return Err(BackupError::Service(cause));
        }
        let offers = chunks.next().unwrap_or_default().to_vec();
        let (request, complete) = (service.env().random.next_u128(), offers.is_empty());
        let command = RootCommand::OfferPartitions {
            enclosure: own,
            offers,
            complete,
        };
        let outcome = client.root(RequestId::new(request), command).await;
        outcome.map_err(BackupError::Service)?.map_err(unfit)?;
        known = view().await?;
        if complete && known.partitions.is_empty() {
            service.env().clock.sleep(POLL).await;
        }
    }
    for partition in known.partitions.values().filter(lacks) {
        let is_it =
            |offer: &Offer| offer.partition == partition.id && offer.range.end == partition.end;
        let found = sources.iter().filter(|(offer, _)| is_it(offer));
        let lost = || io::Error::other(format!("the files of partition {} are gone", partition.id));
        let (_, rows) =
            (found.max_by_key(|(offer, _)| offer.index)).ok_or_else(|| unfit(lost()))?;
        install(
            service,
            (Arc::clone(&known), saved),
            partition,
            rows.clone(),
        )
        .await?;
        tracing::info!(partition = %partition.id, "loaded a partition from its backup");
    }
    Ok(())
}

/// Makes this node the only replica of a partition that an earlier incarnation has `saved`.
async fn install(
    service: &MetadataService,
    (view, saved): (Arc<RootView>, Incarnation),
    partition: &Partition,
    rows: Rows,
) -> Result<(), BackupError> {
    let (groups, id) = (service.groups(), partition.id);
    let staging = groups.parts.staging.clone();
    let scratch = blocking(move || rows.build(&staging)).await?;
    let failed = BackupError::io(&groups.parts.staging);
    let position = encode(&lone_birth(service.replica(), service.address()).map_err(&failed)?);
    let import = move |store: &dyn StateStore| {
        let buckets = (view.buckets.values())
            .map(|one| (one.id, one.clone()))
            .collect();
        let elapsed = view.incarnation.get().saturating_sub(saved.get());
        let (mut pages, mut dropped) = (Pages::of(&scratch, id)?, RemoteCounts::new());
        let (ranges, mut has_settings) = (pages.ranges.clone(), false);
        let mut source = || {
            let page = pages.next(&mut |table, key, value| {
                let row = restored::row(&buckets, elapsed, table, key, value, &mut dropped);
                row.map_err(io::Error::other)
            })?;
            if page.is_some() || std::mem::replace(&mut has_settings, true) {
                return Ok(page);
            }
            let mut settings = Vec::new();
            scratch.store().read(&mut |rows| {
                let found = restored::settings(rows, id, view.incarnation, &buckets, &dropped);
                found
                    .map(|found| settings = found)
                    .map_err(io::Error::other)
            })?;
            Ok(Some(settings))
        };
        store.import(id, &ranges, &mut source, &position)
    };
    let range = (partition.start.clone(), partition.end.clone());
    groups.adopt(id, range, import).await.map_err(failed)
}

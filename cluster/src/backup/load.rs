//! A restore in which the nodes load the partitions, so that none has to hold them all
//! (PROTOCOLS 9). The root state is restored offline, on one node. That node later submits the
//! [plan](super::verdict::plan), as the only offers of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::encoding::encode;
use enfilade_meta::api::loading::{Loading, Offer};
use enfilade_meta::api::root::{Partition, RootCommand, RootView};
use enfilade_meta::client::in_process;
use enfilade_meta::env;
use enfilade_meta::partition::restored::{self, RemoteCounts};
use enfilade_meta::root::restored::{NewIncarnation, RootRestorer};
use enfilade_meta::rows::{RowWrite, Table};
use enfilade_placement::{EnclosureId, Incarnation, PartitionId, RequestId};

use super::replay::Scratch;
use super::restore::{into_store, unfit};
use super::survey::{Places, Source};
use super::verdict::Load;
use super::{BackupError, RestoreSummary, Target};
use crate::raft::bootstrap::lone_birth;
use crate::raft::snapshot::ranges_of;
use crate::raft::store::{RowRange, StateStore};
use crate::server::MetadataService;

/// The offers in one command.
const OFFERS: usize = 100;

/// The [`Offer::index`] of a partition that begins empty.
const EMPTY: u64 = u64::MAX;

/// The bytes of rows that are imported at once.
const PAGE_BYTES: usize = 1 << 20;

fn absolute(folder: &Path) -> Result<String, BackupError> {
    let path = std::path::absolute(folder).map_err(BackupError::io(folder))?;
    let path = path.into_os_string().into_string();
    path.map_err(|_| BackupError::io(folder)(io::Error::other("the name is not UTF-8")))
}

impl Source {
    /// Restores a root state into an empty directory, like [`super::restore`]. The summary counts
    /// no partitions. Blocks.
    ///
    /// # Errors
    /// When the files are corrupt or do not match the target, or the device fails.
    pub fn restore_root(
        &self,
        target: &Target,
        places: &Places,
        saved_ms: u64,
    ) -> Result<RestoreSummary, BackupError> {
        let failed = BackupError::io(&target.folder);
        let position = encode(&lone_birth(target.enclosure, &target.address).map_err(&failed)?);
        let scratch = self.fill(Scratch::open(&target.folder)?)?;
        let folder = places.named.as_deref().map(absolute).transpose()?;
        let mut root = RootRestorer::new(NewIncarnation {
            incarnation: target.incarnation,
            replica: target.enclosure,
            backup_ms: saved_ms,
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
            let end = root.end_for_nodes(folder, places.until_ms.unwrap_or(u64::MAX));
            let mut end = Some(end.map_err(unfit)?);
            (store.import(PartitionId::ROOT, &[], &mut || Ok(end.take()), &position))
                .map_err(&failed)
        })?;
        Ok(RestoreSummary {
            cluster: places.cluster,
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

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    env::spawn_blocking(work).await.map_err(unfit)?
}

impl MetadataService {
    /// The folder of its store.
    pub fn folder(&self) -> &Path {
        let staging = &self.groups().parts.staging;
        staging.parent().unwrap_or(staging)
    }
}

impl Load {
    /// The number by which the root state names its state.
    pub fn entry(&self) -> u64 {
        self.state.as_ref().map_or(EMPTY, |one| one.position.index)
    }
}

/// Has the root group create the partitions of a plan, which holds up to the Unix time `saved_ms`.
/// `awaited` are the enclosures for which it waits.
///
/// # Errors
/// When the root group does not respond. It can be repeated with the same plan.
pub async fn submit(
    service: &MetadataService,
    (loads, saved_ms): (&[Load], u64),
    awaited: &BTreeSet<EnclosureId>,
) -> Result<(), BackupError> {
    let client = in_process::client(service);
    let offer = async |enclosure, offers: &[Offer]| {
        let command = RootCommand::OfferPartitions {
            enclosure,
            offers: offers.to_vec(),
            complete: offers.is_empty(),
        };
        let request = RequestId::new(service.env().random.next_u128());
        let outcome = client.root(request, command).await;
        outcome.map_err(BackupError::Service)?.map_err(unfit)
    };
    let mut by_host = BTreeMap::<_, Vec<_>>::new();
    for load in loads {
        by_host.entry(load.enclosure).or_default().push(Offer {
            partition: load.partition,
            range: load.range.clone(),
            index: load.entry(),
            bytes: load.state.as_ref().map_or(0, |state| state.bytes),
            saved_ms,
        });
    }
    for (host, offers) in &by_host {
        for chunk in offers.chunks(OFFERS) {
            offer(*host, chunk).await?;
        }
    }
    for host in awaited.iter().chain([&service.replica()]) {
        offer(*host, &[]).await?;
    }
    Ok(())
}

/// The partitions that the root group has given to this node, and that it has yet to load.
pub fn lacking<'a>(service: &MetadataService, view: &'a RootView) -> Vec<&'a Partition> {
    let lacks = |partition: &&Partition| {
        let held = service.groups().get(partition.id);
        partition.replicas == [service.replica()] && held.is_none_or(|held| held.is_blank())
    };
    view.partitions.values().filter(lacks).collect()
}

/// Loads those partitions.
///
/// # Errors
/// When the root group does not respond, or a file or the device fails. It can be repeated.
pub async fn load(
    service: &MetadataService,
    loading: &Loading,
    sources: &[Source],
) -> Result<(), BackupError> {
    let client = in_process::client(service);
    let view = client.watch_shared(0, Duration::ZERO).await;
    let view = view.map_err(BackupError::Service)?;
    let entries = client
        .loaded_entries()
        .await
        .map_err(BackupError::Service)?;
    for partition in lacking(service, &view) {
        let entry = entries.get(&partition.id).copied();
        let is_it = |Source { state, .. }: &&Source| {
            state.is_loadable
                && Some(state.position.index) == entry
                && state.range.epoch == partition.epoch
                && state.range.start <= partition.start
                && state.reaches(partition.end.as_ref())
        };
        let source = sources
            .iter()
            .filter(is_it)
            .max_by_key(|one| one.state.rank());
        if source.is_none() && entry != Some(EMPTY) {
            let text = format!("the files of partition {} are gone", partition.id);
            return Err(unfit(io::Error::other(text)));
        }
        let known = (Arc::clone(&view), loading.incarnation);
        install(service, known, partition, source.cloned()).await?;
        let from = source.map(|source| &source.state.folder);
        tracing::info!(partition = %partition.id, from, "loaded a restored partition");
    }
    Ok(())
}

/// The rows of a partition, in a store `within`.
fn build(
    within: &Path,
    source: Option<&Source>,
    wanted: &Partition,
    saved: Incarnation,
) -> Result<Scratch, BackupError> {
    let scratch = Scratch::open(within)?;
    let Some(source) = source else {
        scratch.edit(&|txn| restored::empty(txn, wanted, saved))?;
        return Ok(scratch);
    };
    let scratch = source.fill(scratch)?;
    scratch.edit(&|txn| restored::narrow(txn, source.state.group, wanted))?;
    scratch.edit(&|txn| restored::recount(txn, wanted.id))?;
    Ok(scratch)
}

/// Makes this node the only replica of a partition that an earlier incarnation has `saved`.
async fn install(
    service: &MetadataService,
    (view, saved): (Arc<RootView>, Incarnation),
    partition: &Partition,
    source: Option<Source>,
) -> Result<(), BackupError> {
    let (groups, id) = (service.groups(), partition.id);
    let staging = groups.parts.staging.clone();
    let wanted = partition.clone();
    let scratch = blocking(move || build(&staging, source.as_ref(), &wanted, saved)).await?;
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

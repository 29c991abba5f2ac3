//! Reads every source of a restore that one process can reach, and describes its states for the
//! [verdict](super::verdict) (PROTOCOLS 9). Everything blocks.
//!
//! A source that fails is passed over, but whatever it still proves is reported.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use enfilade_crypto::DataKey;
use enfilade_meta::api::document::{DocumentKey, NAS_ATTACHMENT};
use enfilade_meta::api::encoding::decode;
use enfilade_meta::api::root::{Bucket, RootView};
use enfilade_meta::backup::changes::{Chain, Kind, Point, Range};
use enfilade_meta::backup::position_row;
use enfilade_meta::root::{self, documents};
use enfilade_placement::{ClusterId, Incarnation, PartitionId};

use super::replay::{Cut, Mark, Scratch, State, marks, range_in};
use super::restore::unfit;
use super::stores::Store;
use super::verdict::{LAG_MAX_MS, LogPosition, Medium, Request, SavedState, newest_root};
use super::{BackupError, GroupFile, MANIFEST, Manifest, manifest, read};

/// How far below a named folder chains are looked for: a tier's sealed copy has them four levels
/// down.
const DEPTH: u32 = 4;

/// Where a process looks, and for what.
#[derive(Debug, Clone, Default)]
pub struct Places {
    /// The cluster whose sources count.
    pub cluster: ClusterId,
    /// The folders of metadata stores that are not in use.
    pub stores: Vec<PathBuf>,
    /// The folders of backups on the drives.
    pub drives: Vec<PathBuf>,
    /// The full backup, or the folder of saved changes, that the operator has named.
    pub named: Option<PathBuf>,
    /// The Unix time that the operator has named, in milliseconds.
    pub until_ms: Option<u64>,
    /// The master keys.
    pub keys: Vec<DataKey>,
}

impl Places {
    /// The state that these places ask for.
    pub const fn request(&self) -> Request {
        match self.named.is_none() && self.until_ms.is_none() {
            true => Request::Latest,
            false => Request::Named,
        }
    }

    fn cut(&self, revision: u64) -> Cut {
        Cut {
            cluster: self.cluster,
            revision,
            until_ms: self.until_ms.unwrap_or(u64::MAX),
        }
    }
}

/// Where the rows of a state come from.
#[derive(Clone)]
enum Rows {
    Backup(PathBuf, GroupFile),
    Changes(State),
    Store(Store),
}

/// A state, and the way to build it.
#[derive(Clone)]
pub struct Source {
    /// Its description for the verdict.
    pub state: SavedState,
    /// The view of a root state that was read.
    pub view: Option<RootView>,
    rows: Option<Rows>,
}

impl Source {
    const fn proof(state: SavedState) -> Self {
        Self {
            state,
            view: None,
            rows: None,
        }
    }

    const fn loadable(mut state: SavedState, rows: Rows) -> Self {
        state.is_loadable = true;
        Self {
            state,
            view: None,
            rows: Some(rows),
        }
    }

    pub(super) fn fill(&self, scratch: Scratch) -> Result<Scratch, BackupError> {
        match &self.rows {
            Some(Rows::Backup(folder, file)) => scratch.copy(folder, file)?,
            Some(Rows::Changes(state)) => scratch.build(state, None)?,
            Some(Rows::Store(store)) => store.copy(&self.state, &scratch)?,
            None => return Err(unfit(io::Error::other("the state cannot be loaded"))),
        }
        Ok(scratch)
    }

    /// Builds a root state in memory, because the drives may be full, and describes it.
    fn read_root(mut self) -> Self {
        let mut found = None;
        let built = self.fill(Scratch::in_memory()).and_then(|scratch| {
            let read = scratch.store().read(&mut |rows| {
                let view = root::read::view(rows).map_err(io::Error::other)?;
                let mut names = Vec::new();
                for (name, bucket) in &view.buckets {
                    let key = DocumentKey::bucket(bucket.id, NAS_ATTACHMENT);
                    let attachment = documents::get(rows, &key).map_err(io::Error::other)?;
                    names.extend(attachment.map(|_| name.clone()));
                }
                found = Some((view, names));
                Ok(())
            });
            read.map_err(unfit)
        });
        let Some((view, names)) = found else {
            skip(&self.state.folder, built.err());
            self.state.is_loadable = false;
            return Self::proof(self.state);
        };
        self.state.incarnation = view.incarnation;
        self.state.revision = view.revision;
        self.state.nas_buckets = Some(names);
        self.view = Some(view);
        self
    }
}

fn skip(folder: &str, error: Option<impl std::fmt::Display>) {
    let error = error.map(|error| error.to_string());
    tracing::warn!(
        folder,
        error,
        "skipping a source of metadata that cannot be read"
    );
}

/// A path that holds after the drive's folder is closed.
fn name_of(folder: &Path) -> String {
    let path = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
    path.display().to_string()
}

/// The root state with which partitions are loaded.
#[derive(Debug, Clone, Copy)]
pub struct Basis<'a> {
    /// Its incarnation before the restore.
    pub incarnation: Incarnation,
    /// Its revision.
    pub revision: u64,
    /// Its buckets.
    pub buckets: &'a BTreeMap<String, Bucket>,
    /// A folder for temporary stores.
    pub scratch: &'a Path,
}

/// A full backup.
struct Backup {
    folder: PathBuf,
    manifest: Manifest,
    is_requested: bool,
    /// The revision of its root state, if that was read.
    revision: Option<u64>,
}

impl Backup {
    fn state(&self, file: &GroupFile, (range, progress): (Range, u64)) -> SavedState {
        let unknown = LogPosition {
            index: progress,
            ..LogPosition::default()
        };
        let row = position_row(&self.folder, file).and_then(|row| decode(&row).ok());
        let [position, last_write] = row.unwrap_or([unknown; 2]);
        SavedState {
            medium: Medium::Backup,
            folder: name_of(&self.folder),
            incarnation: self.manifest.incarnation,
            group: file.head.group,
            range,
            position,
            last_write,
            revision: self.revision.unwrap_or(0),
            saved_ms: self.manifest.begun_ms,
            bytes: file.bytes,
            is_requested: self.is_requested,
            ..SavedState::default()
        }
    }

    fn source(&self, state: SavedState, file: &GroupFile) -> Source {
        Source::loadable(state, Rows::Backup(self.folder.clone(), file.clone()))
    }
}

/// The sources that a process has found. It keeps their stores open.
pub struct Survey {
    places: Places,
    /// Each chain, and whether it is in the requested place.
    chains: Vec<(Chain, bool)>,
    backups: Vec<Backup>,
    /// Each store, with its root state if it has one.
    stores: Vec<(Store, Option<SavedState>)>,
    /// The states of the root group.
    pub roots: Vec<Source>,
}

impl Survey {
    /// Finds the sources, and reads their root states.
    pub fn open(places: Places) -> Self {
        let mut survey = Self {
            chains: chains(&places),
            places,
            backups: Vec::new(),
            stores: Vec::new(),
            roots: Vec::new(),
        };
        for (chain, is_named) in &survey.chains {
            if chain.group == PartitionId::ROOT {
                let states = survey.places.cut(u64::MAX).states(chain).into_iter();
                let states = states.map(|state| of_state(state, *is_named).read_root());
                survey.roots.extend(states);
                let ends = survey.ends(chain, *is_named);
                survey.roots.extend(ends);
            }
        }
        survey.add_backups();
        for folder in survey.places.stores.clone() {
            if let Err(error) = survey.add_store(&folder) {
                skip(&name_of(&folder), Some(error));
            }
        }
        survey
    }

    /// A folder that was asked for, and the id of the missing master key that it is sealed with.
    pub fn locked(&self) -> Option<(&Path, &str)> {
        let mut keyless = self.chains.iter().filter(|(chain, _)| chain.key.is_none());
        keyless.find_map(|(chain, _)| Some((chain.folder.as_path(), chain.sealed_by()?)))
    }

    /// The root state with which a restore on this node begins.
    pub fn root(&self) -> Option<&Source> {
        let roots = self.roots.iter().map(|root| (root, &root.state));
        let usable = roots.filter(|(_, state)| state.is_loadable && state.is_requested);
        newest_root(usable).map(|(root, _)| root)
    }

    fn add_backups(&mut self) {
        let drives = self.places.drives.iter();
        let entries =
            drives.flat_map(|drive| std::fs::read_dir(drive).into_iter().flatten().flatten());
        let entries =
            entries.filter(|one| one.file_name().to_string_lossy().starts_with("backup-"));
        let is_latest = self.places.request() == Request::Latest;
        let mut folders = Vec::from_iter(entries.map(|one| (one.path(), is_latest)));
        folders.sort_by_key(|(folder, _)| {
            Reverse((folder.file_name().map(ToOwned::to_owned), folder.clone()))
        });
        folders.extend(self.places.named.clone().map(|folder| (folder, true)));
        for (folder, is_requested) in folders {
            let Some(manifest) = manifest(&folder)
                .ok()
                .filter(|one| one.cluster == self.places.cluster)
            else {
                continue;
            };
            let mut backup = Backup {
                folder,
                manifest,
                is_requested,
                revision: None,
            };
            let mut files = backup.manifest.files.iter();
            if let Some(file) = files.find(|file| file.head.group == PartitionId::ROOT) {
                let root = backup
                    .source(backup.state(file, Default::default()), file)
                    .read_root();
                backup.revision = root.view.as_ref().map(|view| view.revision);
                self.roots.push(root);
            }
            self.backups.push(backup);
        }
    }

    fn add_store(&mut self, folder: &Path) -> io::Result<()> {
        let store = Store::open(folder)?;
        let mut own = None;
        if store.groups()?.contains(&PartitionId::ROOT)
            && let Some([mut state, _]) = store.states(PartitionId::ROOT)?
        {
            state.is_requested = self.places.request() == Request::Latest;
            let root = Source::loadable(state, Rows::Store(store.clone())).read_root();
            if let Some(view) = &root.view {
                // A restore that was not finished has taken no write.
                if view.cluster != self.places.cluster || view.is_recovering() {
                    return Ok(());
                }
                own = Some(root.state.clone());
                self.roots.push(root);
            }
        }
        self.stores.push((store, own));
        Ok(())
    }

    /// The last point that a chain proves, and the last before the requested time.
    fn ends(&self, chain: &Chain, is_named: bool) -> Vec<Source> {
        let files = chain.files();
        let end = |until_ms: u64| {
            let point = chain.last_point(&|point| point.saved_ms <= until_ms)?;
            let index = point.place.index;
            let base = files
                .iter()
                .rfind(|file| file.1 == Kind::Base && file.0 <= index);
            let marks = marks(chain, base.map_or(0, |file| file.0));
            let logged = marks.iter().find(|mark| mark.point.place.index == index);
            let mark = Mark {
                last_write: logged.map_or(LogPosition::of(&point.place), |one| one.last_write),
                passed: None,
                point,
            };
            let is_before = self
                .places
                .until_ms
                .is_none_or(|until| mark.point.saved_ms <= until);
            Some(Source::proof(described(
                chain,
                &mark,
                is_named && is_before,
            )))
        };
        let times = [u64::MAX].into_iter().chain(self.places.until_ms);
        times.filter_map(end).collect()
    }

    /// The states of the partitions. Those that could be loaded on a `basis` are read in full.
    ///
    /// # Errors
    /// When a temporary store cannot be written.
    pub fn partitions(&self, basis: Option<Basis<'_>>) -> Result<Vec<Source>, BackupError> {
        let mut sources = Vec::new();
        let mut wanted = Vec::new();
        for (chain, is_named) in &self.chains {
            if chain.group != PartitionId::ROOT {
                sources.extend(self.ends(chain, *is_named));
                let fits = basis.is_some_and(|basis| basis.incarnation == chain.incarnation);
                wanted.extend((*is_named && fits).then(|| chain.clone()));
            }
        }
        if let Some(basis) = basis {
            let states = self
                .places
                .cut(basis.revision)
                .all_states(&wanted, basis.scratch)?;
            sources.extend(states.into_iter().map(|state| of_state(state, true)));
            self.note_early_ends(&mut sources, basis.incarnation);
        }
        for (store, root) in &self.stores {
            for group in store.groups().unwrap_or_default() {
                match self.of_store((store, root.as_ref()), group, basis) {
                    Ok(found) => sources.extend(found),
                    Err(error) => skip(&format!("the store of partition {group}"), Some(error)),
                }
            }
        }
        for backup in &self.backups {
            for file in backup
                .manifest
                .files
                .iter()
                .filter(|one| one.head.group != PartitionId::ROOT)
            {
                // A node may have been given only some of the files.
                let Ok(head) = range_in(&backup.folder, file) else {
                    continue;
                };
                let state = backup.state(file, head);
                let is_named = self.places.named.as_ref() == Some(&backup.folder);
                let is_loadable = (is_named || backup.revision.is_some())
                    && is_useful(&state, basis, &sources)
                    && read(&backup.folder, file, &mut |_, _| Ok(())).is_ok();
                sources.push(match is_loadable {
                    true => backup.source(state, file),
                    false => Source::proof(state),
                });
            }
        }
        Ok(sources)
    }

    fn of_store(
        &self,
        (store, root): (&Store, Option<&SavedState>),
        group: PartitionId,
        basis: Option<Basis<'_>>,
    ) -> io::Result<Vec<Source>> {
        // Without a root state, a later incarnation may be that of an unfinished restore.
        let is_wanted = |one: &Incarnation| basis.is_some_and(|basis| basis.incarnation == *one);
        let incarnation = match root {
            _ if group == PartitionId::ROOT => None,
            Some(root) => Some(root.incarnation),
            None => store.incarnation(group)?.filter(is_wanted),
        };
        let (Some(incarnation), Some(states)) = (incarnation, store.states(group)?) else {
            return Ok(Vec::new());
        };
        // The store's own root replica may lag, or be missing.
        let mut newer = store.buckets(group)?;
        newer.retain(|id| basis.is_some_and(|it| it.buckets.values().all(|one| one.id != *id)));
        let revision = match newer.is_empty() {
            true => root.map_or(0, |root| root.revision),
            false => u64::MAX,
        };
        let [mut state, end] = states.map(|state| SavedState {
            incarnation,
            revision,
            is_requested: self.places.request() == Request::Latest,
            ..state
        });
        let mut sources = vec![Source::proof(end)];
        if is_useful(&state, basis, &[]) {
            match store.verify(group) {
                Ok(bytes) => {
                    state.bytes = bytes;
                    sources.push(Source::loadable(state, Rows::Store(store.clone())));
                }
                Err(error) => skip(&state.folder, Some(error)),
            }
        }
        Ok(sources)
    }

    /// Marks the logs that stop before the requested point. Only the times of this node's own
    /// clock are compared, so a named folder is left out.
    fn note_early_ends(&self, sources: &mut [Source], incarnation: Incarnation) {
        let is_log = |state: &SavedState| {
            state.medium == Medium::Changes && state.incarnation == incarnation
        };
        let mut ends = BTreeMap::new();
        for Source { state, .. } in self.roots.iter().chain(&*sources) {
            if is_log(state) && self.places.named.is_none() {
                let end = ends.entry(state.group).or_default();
                *end = (state.position, Reverse(state.saved_ms), state.last_write).max(*end);
            }
        }
        let last_ms = ends.values().map(|(_, saved_ms, _)| saved_ms.0).max();
        let until_ms = self.places.until_ms;
        let wanted_ms = last_ms.unwrap_or(0).min(until_ms.unwrap_or(u64::MAX));
        for Source { state, .. } in sources.iter_mut().filter(|one| is_log(&one.state)) {
            // A write after a gap in the log may have been made before the requested time.
            let has_gap = until_ms.is_some()
                && (ends.get(&state.group)).is_some_and(|end| end.2 > state.position);
            state.ends_early = state.passed.is_none()
                && (has_gap || wanted_ms.saturating_sub(state.saved_ms) > LAG_MAX_MS);
        }
    }
}

/// Whether a state could be chosen, and so is worth reading in full.
fn is_useful(state: &SavedState, basis: Option<Basis<'_>>, known: &[Source]) -> bool {
    let fits =
        |one: Basis<'_>| one.incarnation == state.incarnation && one.revision >= state.revision;
    let replaces = |Source { state: other, .. }: &Source| {
        other.is_loadable && other.range == state.range && other.position >= state.position
    };
    state.is_requested && basis.is_some_and(fits) && !known.iter().any(replaces)
}

/// The cluster's chains on the drives and below the named folder, and whether each is requested.
fn chains(places: &Places) -> Vec<(Chain, bool)> {
    let own = places.drives.iter().flat_map(|drive| Chain::find(drive, 0));
    let mut chains = Vec::from_iter(own.map(|chain| (chain, places.named.is_none())));
    let named = places
        .named
        .iter()
        .filter(|one| !one.join(MANIFEST).exists());
    for mut chain in named.flat_map(|folder| Chain::find(folder, DEPTH)) {
        let seals = |key: &&DataKey| chain.sealed_by() == Some(&key.id().to_string());
        chain.key = places.keys.iter().find(seals).cloned();
        chains.push((chain, true));
    }
    chains.retain(|(chain, _)| {
        let mut bases = chain
            .files()
            .into_iter()
            .filter(|file| file.1 == Kind::Base);
        let head = bases.find_map(|(index, _)| chain.head(index).ok());
        head.is_none_or(|(cluster, _)| cluster == places.cluster)
    });
    chains
}

fn described(chain: &Chain, mark: &Mark, is_requested: bool) -> SavedState {
    let Point {
        place,
        revision,
        saved_ms,
    } = &mark.point;
    SavedState {
        medium: Medium::Changes,
        folder: name_of(&chain.folder),
        incarnation: chain.incarnation,
        group: chain.group,
        range: place.range.clone(),
        position: LogPosition::of(place),
        last_write: mark.last_write,
        revision: *revision,
        saved_ms: *saved_ms,
        is_requested,
        passed: mark.passed,
        ..SavedState::default()
    }
}

fn of_state(state: State, is_requested: bool) -> Source {
    let described = SavedState {
        bytes: state.bytes,
        ..described(&state.chain, &state.mark, is_requested)
    };
    Source::loadable(described, Rows::Changes(state))
}

//! Copies the saved metadata changes of an enclosure to the backup tier (PROTOCOLS 9).
//!
//! A file becomes the objects `metadata/CLUSTER/DRIVE/FILE/0`, `1` and so on. Files only grow, so
//! each upload adds the next piece. Sealed files are in a folder that names their key, so a new key
//! uploads them again before the others go.

mod sealing;
mod verify;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use enfilade_crypto::DataKey;
use enfilade_gateway::remotes::{self, LATER_STATE, Progress, Remote};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::root::RootView;
use enfilade_meta::backup::changes::FOLDER;
use enfilade_meta::backup::file::piece_context;
use enfilade_meta::env;
use enfilade_placement::{DriveId, PartitionId};
use enfilade_remote::TierStore;
use futures::TryStreamExt as _;

pub use self::sealing::is_unrecoverable;
use self::sealing::{plain_name, stored_name};
use crate::Services;

/// The document that names the tier.
const KIND: &str = "backup-tier";

const PIECE_BYTES: u64 = 8 << 20;

/// The most pieces of a file in one round, so that a large base does not hold back the logs.
const ROUND_PIECES: usize = 4;

/// The objects of a drive that is gone are deleted this long after that is noticed.
const GONE_KEPT: Duration = Duration::from_secs(7 * 86_400);

/// The name of the backup tier.
pub fn tier(documents: &Documents) -> Option<String> {
    let document = documents.get(&DocumentKey::cluster(KIND, ""))?;
    // A damaged name is that of no tier, which fails each copy.
    Some(String::from_utf8_lossy(&document.body).into_owned())
}

/// The edits that set [`tier`]. A new tier is sealed from the start.
pub fn set_tier(documents: &Documents, name: Option<&str>) -> Vec<DocumentEdit> {
    let key = DocumentKey::cluster(KIND, "");
    let Some(name) = name else {
        return vec![DocumentEdit::delete(key)];
    };
    let is_new = tier(documents).as_deref() != Some(name);
    let sealed = is_new.then(sealing::from_now_on);
    [DocumentEdit::put(key, name.to_owned())]
        .into_iter()
        .chain(sealed)
        .collect()
}

/// The chains of a drive.
pub struct Source {
    /// The drive.
    pub drive: DriveId,
    /// Its folder of backups.
    pub folder: PathBuf,
    /// The name of each file within that, and the length to upload.
    pub files: BTreeMap<String, u64>,
}

/// The objects of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Pieces {
    /// The number and the total length of those from the first up to any gap.
    count: u64,
    bytes: u64,
    /// The numbers of those after a gap, which no restore reads.
    strays: Vec<u64>,
}

impl Pieces {
    fn of(lengths: BTreeMap<u64, u64>) -> Self {
        let mut pieces = Self::default();
        for (number, length) in lengths {
            match number == pieces.count {
                true => (pieces.count, pieces.bytes) = (number + 1, pieces.bytes + length),
                false => pieces.strays.push(number),
            }
        }
        pieces
    }

    /// Makes all pieces strays.
    fn discard(&mut self) {
        self.strays.splice(..0, 0..self.count);
        (self.count, self.bytes) = (0, 0);
    }

    /// Deletes the last piece first, so that an interruption leaves no new gap.
    async fn delete_strays(&mut self, store: &TierStore, object: &str) -> Result<()> {
        while let Some(piece) = self.strays.pop() {
            store.delete(&format!("{object}/{piece}")).await?;
        }
        Ok(())
    }

    async fn delete(mut self, store: &TierStore, object: &str) -> Result<()> {
        self.discard();
        self.delete_strays(store, object).await
    }
}

/// The pieces of each file.
type Uploaded = BTreeMap<String, Pieces>;

/// The state of the uploads. After an error it must be replaced.
#[derive(Default)]
pub struct Mirror {
    tier: Option<(Remote, TierStore)>,
    /// The key that seals the pieces.
    key: Option<DataKey>,
    drives: BTreeMap<DriveId, Uploaded>,
    verifier: verify::Verifier,
    /// When the objects of each drive were listed.
    listed: BTreeMap<DriveId, Duration>,
    /// Since when each drive has been out of service.
    gone: BTreeMap<DriveId, Option<Duration>>,
}

impl Mirror {
    /// Follows the setting. Returns whether there is a backup tier.
    ///
    /// # Errors
    /// When the tier is unusable, or another cluster owns it.
    pub async fn open(&mut self, services: &Services, view: &RootView) -> Result<bool> {
        let documents = services.documents.current();
        let Some(name) = tier(&documents) else {
            *self = Self::default();
            return Ok(false);
        };
        let remote = remotes::by_name(&documents, &name)?;
        let remote = remote.with_context(|| format!("there is no tier {name}"))?;
        ensure!(
            remote.is_owned(view, &documents),
            "tier {name} belongs to another cluster or incarnation; see `enfilade tier claim`"
        );
        if self.tier.as_ref().is_none_or(|(known, _)| *known != remote) {
            let (keyring, opened) = (services.keyring.clone(), remote.clone());
            let store = env::spawn_blocking(move || opened.open_tier(&keyring)).await??;
            let metadata = &services.metadata;
            let progress = Progress::of(&**metadata, &remote, &store, &remote.owner);
            ensure!(
                !progress.is_behind().await?,
                "tier {name} belongs to {LATER_STATE}; see `enfilade tier claim`"
            );
            *self = Self::default();
            self.tier = Some((remote, store));
        }
        self.key = sealing::key(services, &documents)?;
        Ok(true)
    }

    /// Lists the drive that was listed least recently, if that was `period` ago, so that the pieces
    /// which the tier has lost are uploaded again.
    ///
    /// # Errors
    /// When the tier fails.
    pub async fn check(&mut self, view: &RootView, now: Duration, period: Duration) -> Result<()> {
        for drive in self.drives.keys() {
            self.listed.entry(*drive).or_insert(now);
        }
        let oldest = self.listed.iter_mut().min_by_key(|(_, at)| **at);
        let due = oldest.filter(|(_, at)| now.saturating_sub(**at) >= period);
        let (Some((drive, at)), Some((_, store))) = (due, &self.tier) else {
            return Ok(());
        };
        let mut found = list(store, &prefix(view, *drive)).await?;
        for (file, known) in self.drives.entry(*drive).or_default() {
            let mut found = found.remove(file).unwrap_or_default();
            if found != *known {
                tracing::warn!(%drive, file, "the backup tier has lost saved changes");
                // A piece of another length shifts all later ones.
                if found.count >= known.count {
                    found.discard();
                }
                *known = found;
            }
        }
        *at = now;
        self.verifier.allow();
        Ok(())
    }

    /// Uploads what is new, and then deletes what the drives no longer have. With `sweeps`, also
    /// the objects of drives that are gone. Returns false if there is more to upload.
    ///
    /// # Errors
    /// When the tier or a drive fails.
    pub async fn upload(
        &mut self,
        view: &RootView,
        sources: Vec<Source>,
        (sweeps, now): (bool, Duration),
    ) -> Result<bool> {
        let Some((remote, store)) = &self.tier else {
            return Ok(true);
        };
        let owner = store.expected_marker().await?.owner;
        ensure!(
            owner == remote.owner,
            "tier {} was claimed by {owner}",
            remote.name
        );
        let prefix = |drive| prefix(view, drive);
        let key = self.key.as_ref();
        let mut is_done = true;
        for source in &sources {
            let prefix = prefix(source.drive);
            let uploaded = match self.drives.entry(source.drive) {
                Entry::Vacant(unknown) => unknown.insert(list(store, &prefix).await?),
                Entry::Occupied(known) => known.into_mut(),
            };
            for (name, length) in source.files.iter().filter(|(_, length)| **length > 0) {
                let path = source.folder.join(name);
                let name = stored_name(key, name);
                let object = format!("{prefix}/{name}");
                let sent = uploaded.entry(name).or_default();
                self.verifier
                    .check((store, key), (&object, &path), sent)
                    .await?;
                is_done &= send((store, key), &object, (path, *length), sent).await?;
            }
        }
        self.verifier.end_round();
        for source in sources.iter().filter(|_| is_done) {
            let uploaded = self.drives.entry(source.drive).or_default();
            for (name, pieces) in uploaded.clone() {
                let plain = plain_name(&name);
                let is_replaced = |length: &u64| *length > 0 && stored_name(key, plain) != name;
                if source.files.get(plain).is_none_or(is_replaced) {
                    pieces
                        .delete(store, &format!("{}/{name}", prefix(source.drive)))
                        .await?;
                    uploaded.remove(&name);
                }
            }
        }
        for drive in view.topology.drives.keys().filter(|_| sweeps) {
            self.gone.entry(*drive).or_default();
        }
        if is_done {
            sweep(store, view, &mut self.gone, now).await?;
        }
        Ok(is_done)
    }
}

/// Notes which of some drives are out of service, and deletes the objects of those that stay so.
async fn sweep(
    store: &TierStore,
    view: &RootView,
    gone: &mut BTreeMap<DriveId, Option<Duration>>,
    now: Duration,
) -> Result<()> {
    for (drive, since) in gone.clone() {
        let known = view.topology.drives.get(&drive);
        let is_served = known.is_some_and(|one| one.state.is_served());
        let since = (!is_served).then(|| since.unwrap_or(now));
        gone.insert(drive, since);
        if since.is_some_and(|since| now.saturating_sub(since) >= GONE_KEPT) {
            let prefix = prefix(view, drive);
            let files = list(store, &prefix).await?;
            if view.keeps_unnamed() || !are_replaced(store, view, &files).await? {
                tracing::trace!(target: "guard", "mirrored changes of a lost drive are kept");
                tracing::warn!(%drive, "kept a lost drive's metadata changes on the backup tier");
                gone.insert(drive, Some(now));
                continue;
            }
            for (name, pieces) in files {
                pieces.delete(store, &format!("{prefix}/{name}")).await?;
            }
            gone.remove(&drive);
        }
    }
    Ok(())
}

/// Whether a drive in service has uploaded a base of each group that has some of these files.
async fn are_replaced(store: &TierStore, view: &RootView, files: &Uploaded) -> Result<bool> {
    let chain =
        |group: PartitionId| format!("{FOLDER}/{}/{}/", view.incarnation.get(), group.get());
    let mut chains = Vec::from_iter(view.groups().map(chain));
    chains.retain(|chain| files.keys().any(|name| plain_name(name).starts_with(chain)));
    let drives = view.topology.drives.values();
    for drive in drives.filter(|drive| drive.state.is_served()) {
        if chains.is_empty() {
            break;
        }
        let others = list(store, &prefix(view, drive.id)).await?;
        chains.retain(|chain| {
            let base = format!("{chain}base-");
            !others
                .keys()
                .any(|name| plain_name(name).starts_with(&base))
        });
    }
    Ok(chains.is_empty())
}

fn prefix(view: &RootView, drive: DriveId) -> String {
    format!("metadata/{}/{drive}", view.cluster)
}

async fn list(store: &TierStore, prefix: &str) -> Result<Uploaded> {
    let (mut listing, mut files) = (store.list(prefix, None), BTreeMap::new());
    while let Some(object) = listing.try_next().await? {
        let name = object
            .name
            .strip_prefix(prefix)
            .and_then(|name| name.strip_prefix('/'));
        if let Some((file, number)) = name.and_then(|name| name.rsplit_once('/'))
            && let Ok(number) = number.parse()
        {
            let lengths: &mut BTreeMap<u64, u64> = files.entry(file.to_owned()).or_default();
            lengths.insert(number, sealing::plain_len(file, object.len));
        }
    }
    let pieces = |(file, lengths)| (file, Pieces::of(lengths));
    Ok(files.into_iter().map(pieces).collect())
}

fn read_at(path: &Path, at: u64, bytes: u64) -> std::io::Result<Vec<u8>> {
    let mut piece = vec![0; usize::try_from(bytes).unwrap_or_default()];
    File::open(path)?.read_exact_at(&mut piece, at)?;
    Ok(piece)
}

/// Uploads the next pieces of a file. Returns whether that was all.
async fn send(
    (store, key): (&TierStore, Option<&DataKey>),
    object: &str,
    (path, length): (PathBuf, u64),
    sent: &mut Pieces,
) -> Result<bool> {
    // Another file had this name.
    if sent.bytes > length {
        sent.discard();
    }
    sent.delete_strays(store, object).await?;
    for _ in 0..ROUND_PIECES {
        let (path, at, bytes) = (
            path.clone(),
            sent.bytes,
            (length - sent.bytes).min(PIECE_BYTES),
        );
        if bytes == 0 {
            break;
        }
        let name = format!("{object}/{}", sent.count);
        let key = key.map(|key| (key.clone(), piece_context(Path::new(&name))));
        let read = move || {
            let piece = read_at(&path, at, bytes)?;
            Ok::<_, std::io::Error>(match key {
                Some((key, context)) => key.seal(&context, &piece),
                None => piece,
            })
        };
        let piece = match env::spawn_blocking(read).await? {
            // A newer base has replaced it.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(false),
            piece => piece.with_context(|| format!("cannot read the file of {object}"))?,
        };
        store.put(&name, vec![piece.into()]).await?;
        (sent.count, sent.bytes) = (sent.count + 1, at + bytes);
    }
    Ok(sent.bytes == length)
}

#[cfg(test)]
mod tests {
    use enfilade_remote::{Credentials, Location};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_gap_is_filled_and_the_objects_of_a_lost_drive_stay_for_a_week() {
        let folder = tempfile::tempdir().unwrap();
        let location = Location::Folder(folder.path().to_owned());
        let store = TierStore::open(&location.into(), &Credentials::None).unwrap();
        let (view, drive) = (RootView::default(), DriveId::new(1));
        let (prefix, file) = (prefix(&view, drive), folder.path().join("file"));
        std::fs::write(&file, "abcdefghijkl").unwrap();
        let (object, mut sent) = (format!("{prefix}/log-1"), Pieces::default());
        let upload = async |length, sent: &mut Pieces| {
            assert!(
                send((&store, None), &object, (file.clone(), length), sent)
                    .await
                    .unwrap()
            );
        };
        let listed = async || list(&store, &prefix).await.unwrap().remove("log-1");
        for length in 1..12 {
            upload(length, &mut sent).await;
        }
        assert_eq!(listed().await, Some(sent));
        let second = format!("{object}/1");
        store.delete(&second).await.unwrap();
        upload(12, &mut listed().await.unwrap()).await;
        assert_eq!(store.get_bytes(&second, 99).await.unwrap(), "bcdefghijkl");
        assert_eq!(listed().await, Some(Pieces::of([(0, 1), (1, 11)].into())));

        let mut gone = BTreeMap::from([(drive, None)]);
        for halves in 4..7 {
            assert!(listed().await.is_some());
            let now = GONE_KEPT / 2 * halves;
            sweep(&store, &view, &mut gone, now).await.unwrap();
        }
        assert_eq!(listed().await, None);

        // No other drive has uploaded the root group.
        let chain = format!("{FOLDER}/{}/0", view.incarnation.get());
        let only = format!("{prefix}/{chain}/base-7/0");
        store.put(&only, vec!["rows".into()]).await.unwrap();
        let mut gone = BTreeMap::from([(drive, Some(Duration::ZERO))]);
        sweep(&store, &view, &mut gone, GONE_KEPT).await.unwrap();
        assert_eq!(store.get_bytes(&only, 9).await.unwrap(), "rows");
    }
}

//! Copies the saved metadata changes of an enclosure to the backup tier (PROTOCOLS 9).
//!
//! A file becomes the objects `metadata/CLUSTER/DRIVE/FILE/0`, `1` and so on. Files only grow, so
//! each upload adds the next piece.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use enfilade_core::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_core::api::root::RootView;
use enfilade_core::env::{self, Env};
use enfilade_gateway::remotes::{self, Remote};
use enfilade_placement::DriveId;
use enfilade_remote::TierStore;
use futures::TryStreamExt as _;

use crate::api::routes::Admin;

/// The document that names the tier.
const KIND: &str = "backup-tier";

const PIECE_BYTES: u64 = 8 << 20;

/// The most pieces of a file in one round, so that a large base does not hold back the logs.
const ROUND_PIECES: usize = 4;

/// The objects of a drive that is gone are deleted this long after that is noticed.
const GONE_KEPT: Duration = Duration::from_secs(7 * 86_400);

/// The name of the backup tier.
pub(crate) fn tier(documents: &Documents) -> Option<String> {
    let document = documents.get(&DocumentKey::cluster(KIND, ""))?;
    String::from_utf8(document.body.to_vec()).ok()
}

/// The edit that sets [`tier`].
pub(crate) fn set_tier(name: Option<&str>) -> DocumentEdit {
    let key = DocumentKey::cluster(KIND, "");
    match name {
        Some(name) => DocumentEdit::put(key, name.to_owned()),
        None => DocumentEdit::delete(key),
    }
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

/// The number and the total length of the pieces of each file.
type Uploaded = BTreeMap<String, (u64, u64)>;

/// The state of the uploads. After an error it must be replaced.
#[derive(Default)]
pub struct Mirror {
    tier: Option<(Remote, TierStore)>,
    drives: BTreeMap<DriveId, Uploaded>,
    /// Since when each drive has been out of service.
    gone: BTreeMap<DriveId, Option<Duration>>,
}

impl Mirror {
    /// Follows the setting. Returns whether there is a backup tier.
    ///
    /// # Errors
    /// When the tier is unusable, or another cluster owns it.
    pub async fn open(&mut self, admin: &Admin, view: &RootView) -> Result<bool> {
        let documents = admin
            .documents()
            .ok()
            .context("the node is starting")?
            .current();
        let Some(name) = tier(&documents) else {
            *self = Self::default();
            return Ok(false);
        };
        let remote = remotes::by_name(&documents, &name);
        let remote = remote.with_context(|| format!("there is no tier {name}"))?;
        ensure!(
            remote.is_owned(view, &documents),
            "tier {name} belongs to another cluster or incarnation; see `enfilade tier claim`"
        );
        if self.tier.as_ref().is_none_or(|(known, _)| *known != remote) {
            let (keyring, opened) = (admin.keyring.clone(), remote.clone());
            let store = env::spawn_blocking(move || opened.open_tier(&keyring)).await??;
            *self = Self::default();
            self.tier = Some((remote, store));
        }
        Ok(true)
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
        sweeps: bool,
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
        let prefix = |drive: DriveId| format!("metadata/{}/{drive}", view.cluster);
        let mut is_done = true;
        for source in &sources {
            let prefix = prefix(source.drive);
            let uploaded = match self.drives.entry(source.drive) {
                Entry::Vacant(unknown) => unknown.insert(list(store, &prefix).await?),
                Entry::Occupied(known) => known.into_mut(),
            };
            for (name, length) in source.files.iter().filter(|(_, length)| **length > 0) {
                let (object, path) = (format!("{prefix}/{name}"), source.folder.join(name));
                let sent = uploaded.entry(name.clone()).or_default();
                is_done &= send(store, &object, (path, *length), sent).await?;
            }
        }
        for source in sources.iter().filter(|_| is_done) {
            let uploaded = self.drives.entry(source.drive).or_default();
            for (name, (pieces, _)) in uploaded.clone() {
                if !source.files.contains_key(&name) {
                    delete(store, &format!("{}/{name}", prefix(source.drive)), pieces).await?;
                    uploaded.remove(&name);
                }
            }
        }
        let now = Env::real().clock.now();
        for drive in view.topology.drives.keys().filter(|_| sweeps) {
            self.gone.entry(*drive).or_default();
        }
        for (drive, since) in self.gone.clone() {
            let is_served = view
                .topology
                .drives
                .get(&drive)
                .is_some_and(|one| one.state.is_served());
            let since = (!is_served).then(|| since.unwrap_or(now));
            self.gone.insert(drive, since);
            if is_done && since.is_some_and(|since| now.saturating_sub(since) >= GONE_KEPT) {
                for (name, (pieces, _)) in list(store, &prefix(drive)).await? {
                    delete(store, &format!("{}/{name}", prefix(drive)), pieces).await?;
                }
                self.gone.remove(&drive);
            }
        }
        Ok(is_done)
    }
}

async fn list(store: &TierStore, prefix: &str) -> Result<Uploaded> {
    let (mut listing, mut uploaded) = (store.list(prefix, None), Uploaded::new());
    while let Some(object) = listing.try_next().await? {
        let name = object
            .name
            .strip_prefix(prefix)
            .and_then(|name| name.strip_prefix('/'));
        if let Some((file, _)) = name.and_then(|name| name.rsplit_once('/')) {
            let (pieces, bytes) = uploaded.entry(file.to_owned()).or_default();
            (*pieces, *bytes) = (*pieces + 1, *bytes + object.len);
        }
    }
    Ok(uploaded)
}

/// Deletes the last piece first, so that an interruption leaves no gap.
async fn delete(store: &TierStore, object: &str, pieces: u64) -> Result<()> {
    for piece in (0..pieces).rev() {
        store.delete(&format!("{object}/{piece}")).await?;
    }
    Ok(())
}

/// Uploads the next pieces of a file. Returns whether that was all.
async fn send(
    store: &TierStore,
    object: &str,
    (path, length): (PathBuf, u64),
    sent: &mut (u64, u64),
) -> Result<bool> {
    // Another file had this name.
    if sent.1 > length {
        delete(store, object, sent.0).await?;
        *sent = (0, 0);
    }
    for _ in 0..ROUND_PIECES {
        let (path, at, bytes) = (path.clone(), sent.1, (length - sent.1).min(PIECE_BYTES));
        if bytes == 0 {
            break;
        }
        let read = move || {
            let mut piece = vec![0; usize::try_from(bytes).unwrap_or_default()];
            File::open(path)?
                .read_exact_at(&mut piece, at)
                .map(|()| piece)
        };
        let piece = match env::spawn_blocking(read).await? {
            // A newer base has replaced it.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(false),
            piece => piece.with_context(|| format!("cannot read the file of {object}"))?,
        };
        store
            .put(&format!("{object}/{}", sent.0), vec![piece.into()])
            .await?;
        *sent = (sent.0 + 1, at + bytes);
    }
    Ok(sent.1 == length)
}

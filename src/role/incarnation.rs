//! Cluster incarnations (PROTOCOLS 9). Each restore starts a new one with its own metadata. The
//! metadata of earlier incarnations is quarantined, never deleted.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use enfilade_host::files;
use enfilade_meta::api::restore::FIRST_LIFE;
use enfilade_placement::Incarnation;

/// The per-incarnation parts of a metadata folder: in-flight snapshots and the database.
const PARTS: [&str; 2] = ["snapshots", "db"];

/// The default for files that record no incarnation.
pub(crate) const fn first() -> Incarnation {
    FIRST_LIFE
}

/// Whether a file can omit the incarnation.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
pub(crate) fn is_first(life: &Incarnation) -> bool {
    *life == FIRST_LIFE
}

/// The subfolder in which a restore builds the metadata of a new incarnation.
pub(crate) fn staging(meta: &Path, life: Incarnation) -> PathBuf {
    meta.join(format!("life-{life}"))
}

/// Whether a folder holds metadata of any incarnation.
pub(crate) fn is_used(meta: &Path) -> bool {
    meta.join("db").exists()
}

/// Activates the staged metadata of an incarnation, if there is any. Idempotent, and safe to
/// interrupt.
///
/// # Errors
/// When the folder cannot be written.
pub(crate) fn begin(meta: &Path, life: Incarnation) -> Result<()> {
    let staging = staging(meta, life);
    if staging.join("db").exists() {
        quarantine(meta)?;
        rename(&staging.join("db"), &meta.join("db"))?;
    }
    if staging.exists() {
        fs::remove_dir(&staging).with_context(|| format!("cannot remove {}", staging.display()))?;
    }
    Ok(())
}

/// Renames the current metadata, if there is any, to `PART.before-N`.
///
/// # Errors
/// When the folder cannot be written.
pub(crate) fn quarantine(meta: &Path) -> Result<()> {
    for part in PARTS {
        let from = meta.join(part);
        let free = |number: &u32| !meta.join(format!("{part}.before-{number}")).exists();
        let number = (1..u32::MAX).find(free).unwrap_or(u32::MAX);
        if from.exists() {
            rename(&from, &meta.join(format!("{part}.before-{number}")))?;
        }
    }
    Ok(())
}

/// Renames durably.
fn rename(from: &Path, to: &Path) -> Result<()> {
    let synced = fs::rename(from, to).and_then(|()| {
        let mut folders = [from, to].into_iter().filter_map(Path::parent);
        folders.try_for_each(files::sync_folder)
    });
    synced.with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, text: &str) {
        fs::create_dir_all(path).unwrap();
        fs::write(path.join("CURRENT"), text).unwrap();
    }

    fn read(path: &Path) -> String {
        fs::read_to_string(path.join("CURRENT")).unwrap()
    }

    #[test]
    fn a_new_life_takes_the_place_of_the_old_one_which_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let meta = folder.path();
        let life = Incarnation::new(2);
        write(&meta.join("db"), "first");
        write(&meta.join("db.before-1"), "zeroth");
        begin(meta, life).unwrap();
        assert_eq!(read(&meta.join("db")), "first", "nothing was made");

        write(&staging(meta, life).join("db"), "second");
        begin(meta, life).unwrap();
        begin(meta, life).unwrap();
        assert_eq!(read(&meta.join("db")), "second");
        assert_eq!(read(&meta.join("db.before-1")), "zeroth");
        assert_eq!(read(&meta.join("db.before-2")), "first");
        assert!(!staging(meta, life).exists());
    }

    #[test]
    fn a_begin_that_broke_off_is_done_to_the_end() {
        let folder = tempfile::tempdir().unwrap();
        let meta = folder.path();
        let life = Incarnation::new(3);
        write(&meta.join("db"), "old");
        write(&staging(meta, life).join("db"), "new");
        // The crash came after the old one was set aside.
        quarantine(meta).unwrap();
        assert!(!is_used(meta));
        begin(meta, life).unwrap();
        assert_eq!(read(&meta.join("db")), "new");
        assert_eq!(read(&meta.join("db.before-1")), "old");
    }
}

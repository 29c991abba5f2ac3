//! The lives of a cluster (PROTOCOLS 9): a restore begins the next one, with metadata of its own.
//! What there was of an earlier life is set aside, never deleted.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use enfilade_cluster::api::restore::FIRST_LIFE;
use enfilade_placement::Incarnation;

use crate::files;

/// What a metadata folder holds of a life: its database, and snapshots under way.
const PARTS: [&str; 2] = ["snapshots", "db"];

/// For files that say nothing of a life: the first.
pub(crate) const fn first() -> Incarnation {
    FIRST_LIFE
}

/// Whether a file need not say it.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
pub(crate) fn is_first(life: &Incarnation) -> bool {
    *life == FIRST_LIFE
}

/// The folder inside a metadata folder in which the metadata of a new life is made.
pub(crate) fn staging(meta: &Path, life: Incarnation) -> PathBuf {
    meta.join(format!("life-{life}"))
}

/// Whether a folder holds metadata, of whatever life.
pub(crate) fn is_used(meta: &Path) -> bool {
    meta.join("db").exists()
}

/// Takes metadata into service that was made in the cradle of a life, if there is any. May be
/// broken off anywhere, and done again.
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

/// Renames the metadata of an earlier life, if there is any.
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

/// Durable when this returns.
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

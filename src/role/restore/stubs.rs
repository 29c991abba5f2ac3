//! Keeps a restore from dropping the versions that the stubs of NAS volumes name (PROTOCOLS 9).
//!
//! A volume frees a file once the newest backup or the saved changes cover it, so any older state
//! may lack its only copy.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use enfilade_admin::status::duration;
use enfilade_cluster::backup::SavedRoot;
use enfilade_host::shell;

use crate::role::backups;

/// Refuses `source` if a bucket holds the files of a NAS volume, unless the drives show that it is
/// the newest state. It needs temporary space `within` a folder.
pub(super) fn check(source: &SavedRoot, drives: &[PathBuf], within: &Path) -> Result<()> {
    let mut states = states(source, drives)?;
    let (buckets, cause) = if states.is_empty() {
        let cause = "the drives of this node hold no backups to compare it with. Restore on a \
                     node where `enfilade meta list` shows the newest";
        (source.nas_buckets(within)?, cause.to_owned())
    } else {
        states.retain(|(root, _)| root.saved_ms > source.saved_ms);
        states.sort_by_key(|(root, _)| Reverse(root.saved_ms));
        // A damaged state is no alternative.
        let read = |(root, words): (SavedRoot, String)| {
            let lead = duration((root.saved_ms - source.saved_ms).div_ceil(1000));
            let cause = format!("the drives hold one that is {lead} newer. Restore with {words}");
            Some((root.nas_buckets(within).ok()?, cause))
        };
        states.into_iter().find_map(read).unwrap_or_default()
    };
    if !buckets.is_empty() {
        bail!(
            "cannot restore this state: it may lack the only copy of files on the NAS volumes of \
             {}, and {cause}, or accept the loss with --allow-lost-stubs",
            buckets.join(", ")
        );
    }
    Ok(())
}

/// The states on the drives, each with the arguments that restore it.
fn states(source: &SavedRoot, drives: &[PathBuf]) -> Result<Vec<(SavedRoot, String)>> {
    let changes = backups::newest_changes(source.cluster, (None, drives), u64::MAX)?;
    let changes = changes.map(|root| (root, "--latest alone".to_owned()));
    let full = backups::list(drives, source.cluster).into_iter();
    let full = full.filter_map(|one| {
        let root = SavedRoot::of_manifest(&one.folder, one.manifest).ok()?;
        Some((root, shell::quote(&one.folder)))
    });
    Ok(changes.into_iter().chain(full).collect())
}

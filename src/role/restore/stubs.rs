//! Keeps a restore from dropping the versions that the stubs of NAS volumes name (PROTOCOLS 9).
//!
//! A volume frees a file once the saved changes cover it or, without them, the newest backup. Any
//! older state may lack its only copy.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use enfilade_cluster::backup::SavedRoot;
use enfilade_host::shell;
use enfilade_placement::Incarnation;

use super::Saved;
use crate::role::backups;

/// The changes of partitions can go on for this long after the last mark of an idle root group.
const CHANGES_LEAD_MS: u64 = 45_000;

const ELSEWHERE: &str = "Restore on a node where `enfilade meta list` shows the newest";

/// A state on the drives.
struct State {
    root: SavedRoot,
    /// It may hold writes up to this Unix time, in milliseconds.
    reach_ms: u64,
    /// The arguments that restore it.
    arguments: String,
}

/// Refuses `source` if a bucket holds the files of a NAS volume, unless the drives of this node,
/// which is in incarnation `known`, show that it is the newest state. It needs temporary space
/// `within` a folder.
pub(super) fn check(
    (from, source): (Saved<'_>, &SavedRoot),
    (drives, known): (&[PathBuf], Incarnation),
    within: &Path,
) -> Result<()> {
    let reach_ms = match from {
        Saved::Changes(None, u64::MAX) => source.saved_ms + CHANGES_LEAD_MS,
        _ => source.saved_ms,
    };
    let mut states = states(source, drives)?;
    let is_informed = states.iter().any(|one| one.root.incarnation >= known);
    states.retain(|one| one.reach_ms > reach_ms);
    states.sort_by_key(|one| Reverse(one.reach_ms));
    // A damaged state is no alternative.
    let read = |one: State| Some((one.root.nas_buckets(within).ok()?, one.arguments));
    let (buckets, cause) = match states.into_iter().find_map(read) {
        Some((buckets, arguments)) => (
            buckets,
            format!("the drives hold a newer state. Restore with {arguments}"),
        ),
        None if is_informed => return Ok(()),
        None => (
            source.nas_buckets(within)?,
            format!("this node has no current backup to compare it with. {ELSEWHERE}"),
        ),
    };
    if !buckets.is_empty() {
        bail!(
            "cannot restore this state: it may lack the only copy of files on the NAS volumes of \
             {}, and {cause}, or pass --allow-lost-stubs to restore it all the same",
            buckets.join(", ")
        );
    }
    if !is_informed {
        eprintln!(
            "warning: this node has no current backup to compare with, so a NAS volume that was \
             attached later would lose its stubs. {ELSEWHERE} if there is one"
        );
    }
    Ok(())
}

fn states(source: &SavedRoot, drives: &[PathBuf]) -> Result<Vec<State>> {
    let changes = backups::newest_changes(source.cluster, (None, drives), u64::MAX)?;
    let changes = changes.map(|root| State {
        reach_ms: root.saved_ms + CHANGES_LEAD_MS,
        root,
        arguments: "--latest alone".to_owned(),
    });
    let full = backups::list(drives, source.cluster).into_iter();
    let full = full.filter_map(|one| {
        Some(State {
            reach_ms: one.manifest.begun_ms,
            root: SavedRoot::of_manifest(&one.folder, one.manifest).ok()?,
            arguments: shell::quote(&one.folder),
        })
    });
    Ok(changes.into_iter().chain(full).collect())
}

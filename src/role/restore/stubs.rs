//! Keeps a restore from dropping the versions that the stubs of NAS volumes name (PROTOCOLS 9).
//!
//! This sees only the drives of one node. `meta restore finish` asks the others.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use enfilade_cluster::backup::SavedRoot;
use enfilade_recovery::newest::{self, Recency};

use super::Saved;

/// Refuses `source` if a bucket holds the files of a NAS volume, unless the drives of this node
/// show that it is the newest state.
pub(super) fn check(from: Saved<'_>, source: &SavedRoot, drives: &[PathBuf]) -> Result<()> {
    let (revision, buckets) = source.revision_and_nas_buckets()?;
    let is_latest = matches!(from, Saved::Changes(None, u64::MAX));
    let restored = Recency {
        saved_ms: source.saved_ms,
        latest: is_latest.then_some((source.incarnation, revision)),
    };
    let (buckets, cause) = match newest::on_drives(source.cluster, drives) {
        Some(newest) if newest.recency.exceeds(restored) => (
            newest.nas_buckets,
            format!(
                "the drives hold a newer state. Restore with {} alone",
                newest.arguments
            ),
        ),
        Some(_) => return Ok(()),
        None => (
            buckets,
            "this node has no current backup to compare it with. Restore on a node where \
             `enfilade meta list` shows the newest"
                .to_owned(),
        ),
    };
    ensure!(
        buckets.is_empty(),
        "cannot restore this state: it may lack the only copy of files on the NAS volumes of {}, \
         and {cause}, or pass --allow-lost-stubs to restore it all the same",
        buckets.join(", ")
    );
    Ok(())
}

//! Finds the guards in the product's source: the branches that refuse an erasure, or that detect a
//! failed checksum. A statement that no seed reaches leaves no trace of itself at run time.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

use crate::world::trace::GUARD;

const FOLDERS: [&str; 8] = [
    "cluster",
    "crates/admin",
    "crates/host",
    "crates/meta",
    "crates/recovery",
    "crates/remote",
    "gateway",
    "storage-node",
];

/// The messages of all guards.
pub(crate) fn all() -> Result<BTreeSet<String>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut messages = BTreeSet::new();
    for folder in FOLDERS {
        let found = collect(&root.join(folder), &mut messages);
        found.with_context(|| format!("cannot read the source in {folder}"))?;
    }
    Ok(messages)
}

fn collect(folder: &Path, messages: &mut BTreeSet<String>) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, messages)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path)?;
            let mark = format!("target: {GUARD:?}");
            let found = source.split(&mark).skip(1);
            messages.extend(found.filter_map(|rest| Some(rest.split('"').nth(1)?.to_owned())));
        }
    }
    Ok(())
}

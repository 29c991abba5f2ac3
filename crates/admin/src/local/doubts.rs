//! Describes what this process keeps or serves without proof (PROTOCOLS J).

use std::path::{Path, PathBuf};
use std::time::Duration;

use enfilade_host::plural::counted;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{DriveId, EnclosureId};
use enfilade_storage_node::engine::{Engine, SET_ASIDE};
use enfilade_storage_node::server::StorageNode;
use enfilade_storage_node::server::doubts::{Doubt, DoubtfulShards};

use crate::model::LocalDoubt;

/// The time in which an ordinary restart has compared a small drive. Until then it is a warning.
const COMPARED_WITHIN: Duration = Duration::from_secs(15);

/// The doubts about a node's drives. Blocks.
pub(super) fn of_node(node: &StorageNode) -> Vec<LocalDoubt> {
    let enclosure = node.identity().enclosure;
    let mut doubts = Vec::new();
    for engine in node.engines() {
        for (doubt, shards) in node.doubts(&engine) {
            doubts.push(LocalDoubt {
                enclosure: enclosure.get(),
                text: describe(engine.id(), doubt, shards),
                is_fault: doubt == Doubt::Uncompared && shards.age >= COMPARED_WITHIN,
            });
        }
        doubts.extend(logs_set_aside(&engine).map(|text| kept(enclosure, text)));
    }
    doubts
}

fn describe(drive: DriveId, doubt: Doubt, shards: DoubtfulShards) -> String {
    let count = counted(shards.count, "shard", "shards");
    let subject = format!("{count} ({})", ByteSize::bytes(shards.bytes));
    match doubt {
        Doubt::Uncompared => format!(
            "drive {drive} has {subject} still to compare with the other members, and may lack \
             recent writes until then"
        ),
        Doubt::Left => format!(
            "drive {drive} keeps {subject} that moved away, until the new members are proven to \
             have every fragment"
        ),
        Doubt::UnknownVolume => format!(
            "drive {drive} keeps {subject} of volumes that the metadata does not list: a newer \
             state of the metadata may need them"
        ),
    }
}

fn logs_set_aside(engine: &Engine) -> Option<String> {
    let folder = super::folder(engine)?.join(SET_ASIDE);
    let count = Some(entries(&folder).len()).filter(|count| *count > 0)?;
    Some(format!(
        "drive {} keeps {} without a valid head in {}: delete that folder once no volume is \
         damaged",
        engine.id(),
        counted(count, "shard log", "shard logs"),
        folder.display()
    ))
}

/// The metadata stores that a repair or a restore has replaced. Blocks.
pub(super) fn of_metadata(enclosure: EnclosureId, folder: &Path) -> Option<LocalDoubt> {
    let paths = entries(folder);
    let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
    let is_former = |name: &&str| name.starts_with("db.corrupt-") || name.starts_with("db.before-");
    let names = Vec::from_iter(names.filter(is_former));
    let text = format!(
        "enclosure {enclosure} keeps former metadata, which may have writes that the present \
         lacks: delete {} in {} once no object is missing",
        names.join(", "),
        folder.display()
    );
    (!names.is_empty()).then(|| kept(enclosure, text))
}

fn kept(enclosure: EnclosureId, text: String) -> LocalDoubt {
    LocalDoubt {
        enclosure: enclosure.get(),
        text,
        is_fault: false,
    }
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_former_metadata_stores_are_named() {
        let folder = tempfile::tempdir().unwrap();
        let add = |name| std::fs::create_dir(folder.path().join(name)).unwrap();
        add("db");
        assert_eq!(of_metadata(EnclosureId::new(2), folder.path()), None);
        add("db.corrupt-1");
        add("db.before-1");
        let doubt = of_metadata(EnclosureId::new(2), folder.path()).unwrap();
        assert!(doubt.text.contains("delete db.before-1, db.corrupt-1 in"));
        assert!(!doubt.is_fault);
    }
}

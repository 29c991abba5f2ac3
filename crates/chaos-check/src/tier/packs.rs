//! Reads the members of packs from their tables, by docs/internals/tier-format.md.

use std::collections::BTreeSet;

use super::bucket::Bucket;

/// The names in a bucket, with those of each pack replaced by those of its members that are not
/// marked for erasure. A pack without such a member is garbage, and keeps its names.
pub(super) fn unpack(bucket: &Bucket) -> Vec<String> {
    let mut names = BTreeSet::from_iter(bucket.names());
    let folder = |name: &String| {
        let folder = name.strip_suffix("/data").or(name.strip_suffix("/index"));
        folder.map(str::to_owned)
    };
    for folder in BTreeSet::from_iter(names.iter().filter_map(folder)) {
        let Some((root, rest)) = folder.split_once("objects/") else {
            continue;
        };
        let marks = format!("{root}erase/{}/", &rest[3..]);
        let bitmaps = names
            .iter()
            .filter_map(|name| hex::decode(name.strip_prefix(&marks)?).ok());
        let bitmaps: Vec<Vec<u8>> = bitmaps.collect();
        let [data, index] = ["data", "index"].map(|it| bucket.object(&format!("{folder}/{it}")));
        let table = index.clone().or(data.clone()).unwrap_or_default();
        let shared = |name: &String| {
            let file = name.strip_prefix(&folder)?.strip_prefix('/')?;
            hex::decode(file.strip_suffix(".deleted")?).ok()
        };
        let tombstones = Vec::from_iter(names.iter().filter_map(shared));
        let is_live = |slot: &usize| {
            let len = table.get(16 + 12 * slot..20 + 12 * slot);
            len.is_some_and(|len| len != [0; 4]) && !is_in(&bitmaps, *slot)
        };
        let mut members = Vec::new();
        for slot in (0..256).filter(is_live) {
            let is_deleted =
                names.contains(&format!("{folder}/{slot:03}.deleted")) || is_in(&tombstones, slot);
            let parts = [
                ("0", data.is_some()),
                ("json", index.is_some()),
                ("deleted", is_deleted),
            ];
            let present = parts.into_iter().filter(|(_, exists)| *exists);
            members.extend(present.map(|(suffix, _)| format!("{folder}{slot:03}.{suffix}")));
        }
        if !members.is_empty() {
            let own = format!("{folder}/");
            names.retain(|name| !name.starts_with(&own) && !name.starts_with(&marks));
            names.extend(members);
        }
    }
    names.into_iter().collect()
}

fn is_in(bitmaps: &[Vec<u8>], slot: usize) -> bool {
    (bitmaps.iter()).any(|bitmap| bitmap[slot / 8] & 0x80 >> (slot % 8) != 0)
}

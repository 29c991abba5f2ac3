//! Catalogs: dumps of the ledger and the namespace, from which a volume is restored.
//!
//! A catalog is a sequence of records. They are compressed in blocks, which are stored in chunks.
//! An index tells which blocks have a folder's names. The manifest is written last.

mod folders;
mod read;
mod retention;
mod write;

use std::ops::Range;

use anyhow::Result;
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};

pub(crate) use self::folders::Entries;
pub(crate) use self::read::{Catalog, Listed, Manifests, Tree};
use crate::backing::Attributes;
use crate::filesystem::FileId;
use crate::mark::Mark;

pub(crate) const PREFIX: &str = ".enfilade/catalog/";
const INDEX: &str = "index";
const MANIFEST: &str = "manifest";

/// The most bytes of a chunk that a reader accepts.
const CHUNK_MAX: usize = 256 << 20;

/// Stands for [`Record::Root`] among the folders of a block. No inode has this number.
const ROOT_RECORD: u64 = 0;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// A row of the ledger. These come first.
    Known {
        key: String,
        tag: String,
        is_own: bool,
    },
    Root(FileId, Attributes),
    /// The inode under a name. It replaces any earlier record of that name.
    Name {
        folder: FileId,
        name: Vec<u8>,
        inode: Option<Box<Inode>>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inode {
    pub(crate) id: FileId,
    pub(crate) links: u64,
    pub(crate) size: u64,
    pub(crate) device: u64,
    pub(crate) target: Vec<u8>,
    /// Its state is `Resident` if the file has changed since the object was written.
    pub(crate) mark: Option<Mark>,
    pub(crate) attributes: Attributes,
}

impl Inode {
    /// One without content.
    pub(crate) const fn bare(id: FileId, attributes: Attributes) -> Self {
        Self {
            id,
            links: 1,
            size: 0,
            device: 0,
            target: Vec::new(),
            mark: None,
            attributes,
        }
    }

    pub(crate) const fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.attributes.mode)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u32,
    pub(crate) volume: u64,
    pub(crate) epoch: u32,
    /// The cluster's agreed time at its start.
    pub(crate) begun_ms: u64,
    /// The server's time at the end of its walk. Former releases wrote neither this nor an index.
    #[serde(default)]
    ended_ms: Option<u64>,
    /// The SHA-256 of the index.
    #[serde(default)]
    index: Option<String>,
    /// The SHA-256 of each chunk.
    chunks: Vec<String>,
    /// The same for the parts with the origins of the writer's replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) origins: Vec<String>,
    /// The bucket that it was written to, if that is another one. Its object's origin tells.
    #[serde(skip)]
    pub(crate) site: Option<String>,
}

impl Manifest {
    /// The catalog has no change from after this time.
    pub(crate) fn time_ms(&self) -> u64 {
        self.ended_ms.unwrap_or(self.begun_ms)
    }
}

/// An entry of the index: a zstd frame with names.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    chunk: usize,
    range: Range<u64>,
    hash: [u8; 32],
    /// The inode numbers of the folders that those names are in.
    folders: Vec<u64>,
}

fn chunk_name(index: usize) -> String {
    format!("{index:06}")
}

fn origins_name(index: usize) -> String {
    format!("aliases-{index:06}")
}

pub(crate) fn decode_index(bytes: &[u8]) -> Result<Vec<Block>> {
    Ok(postcard::from_bytes(bytes)?)
}

/// Calls `visit` for each record of an uncompressed chunk.
pub(crate) fn decode(mut bytes: &[u8], visit: &mut dyn FnMut(Record) -> Result<()>) -> Result<()> {
    while !bytes.is_empty() {
        let (record, rest) = postcard::take_from_bytes(bytes)?;
        visit(record)?;
        bytes = rest;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mark::Time;

    #[test]
    fn the_index_is_pinned_and_a_manifest_may_lack_it() {
        let stored = hex::decode(format!("01020304{}020005", "07".repeat(32))).unwrap();
        let block = Block {
            chunk: 2,
            range: 3..4,
            hash: [7; 32],
            folders: vec![0, 5],
        };
        assert_eq!(decode_index(&stored).unwrap(), [block]);
        let former = r#"{"format":1,"volume":2,"epoch":3,"begun_ms":4,"chunks":[]}"#;
        let former: Manifest = serde_json::from_str(former).unwrap();
        assert_eq!((former.time_ms(), former.index), (4, None));
    }

    #[test]
    fn the_stored_form_is_pinned() {
        let id = FileId {
            inode: 9,
            generation: 8,
        };
        let attributes = Attributes {
            mode: 1,
            user: 2,
            group: 3,
            atime: Time(2, 5),
            mtime: Time(3, 7),
            extended: vec![(vec![0xa], vec![0xb])],
        };
        let inode = Inode {
            id,
            links: 1,
            size: 2,
            device: 3,
            target: vec![0xff],
            mark: Some(crate::mark::tests::sample()),
            attributes: attributes.clone(),
        };
        let (key, tag) = ("k".to_owned(), "7".to_owned());
        let (is_own, name, inode) = (true, vec![0xfe], Some(Box::new(inode)));
        let records = [
            Record::Known { key, tag, is_own },
            Record::Root(id, attributes),
            Record::Name {
                folder: id,
                name,
                inode,
            },
        ];
        let stored = "00016b013701 0109080102030405060701010a010b 02090801fe01090801020301ff01 \
                      0203612f620231370165ac0200050307 0102030405060701010a010b";
        let mut decoded = Vec::new();
        let mut keep = |record| {
            decoded.push(record);
            Ok(())
        };
        decode(&hex::decode(stored.replace(' ', "")).unwrap(), &mut keep).unwrap();
        assert_eq!(decoded, records);
    }
}

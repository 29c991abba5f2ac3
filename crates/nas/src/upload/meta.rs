//! The object metadata of an upload, from which a restore rebuilds what its catalog lacks.

use sha2::{Digest as _, Sha256};

use crate::filesystem::FileId;
use crate::mark::Object;

/// [`origin`].
pub(crate) const ORIGIN: &str = "x-amz-meta-enfilade-volume";
/// [`file_name`].
pub(crate) const FILE: &str = "x-amz-meta-enfilade-file";
/// The path in hexadecimal, if it is not the key.
pub(crate) const PATH: &str = "x-amz-meta-enfilade-path";
pub(crate) const HASH: &str = "x-amz-meta-enfilade-sha256";
pub(crate) const USER: &str = "x-amz-meta-uid";
pub(crate) const GROUP: &str = "x-amz-meta-gid";
pub(crate) const MODE: &str = "x-amz-meta-mode";
pub(crate) const MTIME: &str = "x-amz-meta-mtime";
/// The server's time at the start of the upload, in milliseconds. A listing has only seconds.
pub(crate) const TIME: &str = "x-amz-meta-enfilade-time";
/// The digests of the file's rights, and of those of the folders above it.
pub(crate) const RIGHTS: &str = "x-amz-meta-enfilade-rights";
pub(crate) const ABOVE: &str = "x-amz-meta-enfilade-above";
/// The [`label`] of the version whose file this one has replaced.
pub(crate) const REPLACES: &str = "x-amz-meta-enfilade-replaces";
/// Present if a writer had the file open.
pub(crate) const OPEN: &str = "x-amz-meta-enfilade-open";
/// The bytes of a sparse file's blocks that are not all zeros.
pub(crate) const DATA: &str = "x-amz-meta-enfilade-data";

/// The longest path that fits in the 2 KiB of an object's metadata.
pub(crate) const PATH_MAX: usize = 750;

fn short_hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

/// Marks an object as a volume's upload. It covers the key, because a copy keeps the metadata.
pub(crate) fn origin(volume: u64, key: &str) -> String {
    format!("{volume}-{}", short_hash(key))
}

/// Identifies a file among all servers of a volume.
pub(crate) fn file_name(epoch: u32, id: FileId) -> String {
    format!("{epoch}-{}-{}", id.inode, id.generation)
}

/// Identifies a version in few bytes.
pub(crate) fn label(object: &Object) -> String {
    label_of(&object.key, &object.tag())
}

pub(crate) fn label_of(key: &str, tag: &str) -> String {
    short_hash(&format!("{tag}\0{key}"))
}

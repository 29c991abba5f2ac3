//! Optional properties of object versions and uploads, and changes to existing versions.
//!
//! Records have a fixed layout. A new property is a new [`Extension`] variant, and a record without
//! extensions keeps the encoding of level 1.

use std::collections::BTreeMap;

use enfilade_crypto::frame;
use enfilade_placement::{Stamp, UploadId};
use serde::{Deserialize, Serialize};

use super::command::Conditions;
use super::record::{Attributes, Content};

/// The recipient of a grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grantee {
    /// An account, by id.
    Account(String),
    /// Everyone, including anonymous callers.
    AllUsers,
    /// Every authenticated caller.
    AuthenticatedUsers,
    /// S3's log delivery group.
    LogDelivery,
}

/// The access that a grant allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Permission {
    /// `READ`.
    Read,
    /// `WRITE`.
    Write,
    /// `READ_ACP`.
    ReadAcp,
    /// `WRITE_ACP`.
    WriteAcp,
    /// `FULL_CONTROL`.
    FullControl,
}

/// An entry of an access control list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Its recipient.
    pub grantee: Grantee,
    /// The granted access.
    pub permission: Permission,
}

/// An owner and an access control list. A version without one is private to the bucket's owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl {
    /// The owner's account id.
    pub owner: String,
    /// The grants.
    pub grants: Vec<Grant>,
}

/// The key that wraps an object's data key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeySource {
    /// The cluster's keyring (SSE-S3).
    Cluster,
    /// A named key (SSE-KMS).
    Kms {
        /// The key's name.
        key_id: String,
        /// The client's encryption context; empty if none.
        context: String,
    },
    /// A key that the client sends with every request (SSE-C).
    Customer,
}

/// Marks blobs as encrypted frames. Blob lengths, CRCs and offsets then describe the stored bytes,
/// while record lengths, part sizes and usage count the client's bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// The key that wraps the data key.
    pub source: KeySource,
    /// The wrapped data key.
    pub wrapped_key: Vec<u8>,
}

/// The checksum of one part of a completed upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartChecksum {
    /// The part's number.
    pub number: u16,
    /// The raw digest, in the algorithm of the object's checksum.
    pub value: Vec<u8>,
}

/// An optional property of a version or an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Extension {
    /// Its owner and grants.
    Acl(Acl),
    /// Its encryption.
    Encryption(Encryption),
    /// The checksums of its parts, in order.
    PartChecksums(Vec<PartChecksum>),
}

impl Extension {
    /// The sort order within [`Extensions`].
    const fn rank(&self) -> u8 {
        match self {
            Self::Acl(_) => 0,
            Self::Encryption(_) => 1,
            Self::PartChecksums(_) => 2,
        }
    }
}

/// A set with at most one extension of each kind.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Extensions(Vec<Extension>);

impl Extensions {
    /// The empty set.
    pub fn none() -> &'static Self {
        static NONE: Extensions = Extensions(Vec::new());
        &NONE
    }

    /// Whether there are no extensions.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds an extension, replacing any of the same kind.
    pub fn set(&mut self, extension: Extension) {
        self.0.retain(|other| other.rank() != extension.rank());
        self.0.push(extension);
        self.0.sort_by_key(Extension::rank);
    }

    /// Adds all of `other`, replacing extensions of the same kinds.
    pub fn merge(&mut self, other: &Self) {
        for extension in &other.0 {
            self.set(extension.clone());
        }
    }

    /// The owner and grants.
    pub fn acl(&self) -> Option<&Acl> {
        self.0.iter().find_map(|extension| match extension {
            Extension::Acl(acl) => Some(acl),
            _ => None,
        })
    }

    /// The encryption.
    pub fn encryption(&self) -> Option<&Encryption> {
        self.0.iter().find_map(|extension| match extension {
            Extension::Encryption(encryption) => Some(encryption),
            _ => None,
        })
    }

    /// The checksums of the parts.
    pub fn part_checksums(&self) -> Option<&[PartChecksum]> {
        self.0.iter().find_map(|extension| match extension {
            Extension::PartChecksums(checksums) => Some(checksums.as_slice()),
            _ => None,
        })
    }

    /// The number of client bytes in one blob of `stored` bytes.
    pub fn client_len(&self, stored: u64) -> u64 {
        match self.encryption() {
            Some(_) => frame::plain_len(stored),
            None => stored,
        }
    }

    /// Whether both sets interpret the same blobs alike: as frames, or as plaintext.
    pub(crate) fn same_framing(&self, other: &Self) -> bool {
        self.encryption().is_some() == other.encryption().is_some()
    }
}

impl FromIterator<Extension> for Extensions {
    fn from_iter<I: IntoIterator<Item = Extension>>(extensions: I) -> Self {
        let mut all = Self::default();
        for extension in extensions {
            all.set(extension);
        }
        all
    }
}

/// The content of a version that has extensions or was amended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendedContent {
    /// How often the version was amended.
    pub revision: u64,
    /// Its extensions.
    pub extensions: Extensions,
    /// Its blobs; never [`Content::Extended`].
    pub content: Content,
}

/// A change to an existing version that leaves its data untouched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Amendment {
    /// Replaces the tags.
    Tags(BTreeMap<String, String>),
    /// Places or lifts a legal hold.
    LegalHold(bool),
    /// Sets or removes the retention. Until it expires, retention can only be extended in the same
    /// mode, unless it is in governance mode and bypassed.
    Retention {
        /// As [`super::record::Lock::retain_until`].
        retain_until: Option<(u64, bool)>,
        /// Whether the caller asked, and is allowed, to bypass governance mode.
        bypass_governance: bool,
    },
    /// Sets one extension. It cannot add encryption to a plaintext version.
    Extension(Extension),
    /// Copies the current version of an unversioned key onto itself, and updates its modification
    /// time. It can neither add nor remove encryption.
    Replace {
        /// The new attributes.
        attributes: Attributes,
        /// The new extensions, which replace all existing ones.
        extensions: Extensions,
        /// Conditions on the key.
        conditions: Conditions,
    },
}

/// A version or an upload of a key, whose owner is requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnedBy {
    /// A version.
    Version(Stamp),
    /// An open upload.
    Upload(UploadId),
}

//! Optional properties of object versions and uploads, and changes to existing versions.
//!
//! Records have a fixed layout. A new property is a new [`Extension`] variant, and a record without
//! extensions keeps the encoding of level 1.

use std::collections::BTreeMap;

use enfilade_crypto::frame;
use enfilade_placement::{Stamp, UploadId};
use serde::{Deserialize, Serialize};

use super::class::STANDARD;
use super::command::Conditions;
use super::extracted::Extracted;
use super::record::{Attributes, Content};
pub use super::residency::NewContent;
use super::residency::{RemoteId, ReplicationState, Residency, Restore};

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
    #[serde(with = "super::encoding::byte_vec")]
    pub wrapped_key: Vec<u8>,
}

/// The checksum of one part of a completed upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartChecksum {
    /// The part's number.
    pub number: u16,
    /// The raw digest, in the algorithm of the object's checksum.
    #[serde(with = "super::encoding::byte_vec")]
    pub value: Vec<u8>,
}

/// The version that a replica was made from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaOrigin {
    /// The id of the source cluster.
    pub cluster: String,
    /// The version id in the source cluster.
    pub version: String,
    /// The modification time in the source cluster, in milliseconds of Unix time.
    pub modified_ms: u64,
}

/// The storage class in which the cluster stores the bytes of a version or an upload. A version
/// that was migrated to a tier keeps it, and a recall returns the bytes to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredClass {
    /// The name of the class.
    pub name: String,
    /// Whether a request or a rule chose the class. Otherwise it came from the bucket.
    pub chosen: bool,
}

impl StoredClass {
    /// The class of a version without [`Extension::Class`].
    pub fn standard() -> Self {
        Self {
            name: STANDARD.to_owned(),
            chosen: false,
        }
    }

    fn is_standard(&self) -> bool {
        !self.chosen && self.name == STANDARD
    }
}

/// Marks a version or a part whose stored bytes are compressed, wholly or in some parts. The bytes
/// are compressed first, and then encrypted if there is an [`Encryption`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compressed {
    /// The number of client bytes.
    pub len: u64,
    /// The CRC-64/NVME of the client's bytes. Only the unencrypted parts of open uploads have it.
    pub crc64: Option<u64>,
    /// The compressed length of each part before encryption, or `None` for a part that is not
    /// compressed. A single blob has one entry.
    pub parts: Vec<Option<u64>>,
}

impl Compressed {
    /// Whether this describes one blob that has `decrypted_len` bytes before encryption.
    pub(crate) fn describes_blob(&self, decrypted_len: u64) -> bool {
        self.len > 0 && self.parts == [Some(decrypted_len)]
    }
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
    /// Marks an internal upload that stages recalled blobs. Listings omit it, and it cannot be
    /// completed.
    Staging,
    /// Marks a replica, and names its origin.
    Replica(ReplicaOrigin),
    /// Marks a delete marker that stands in for newer versions that a recovery did not find.
    Placeholder,
    /// Its storage class, unless that is [`StoredClass::standard`].
    Class(StoredClass),
    /// Its compression. An upload never has it, because each part has its own.
    Compressed(Compressed),
    /// The fields that were extracted from its bytes. Only [`Amendment::Extracted`] sets them.
    Extracted(Extracted),
    /// The time at which a client last changed its tags, at any site, in milliseconds of Unix
    /// time.
    Tagged(u64),
    /// Marks a version that a pass of a live import created, with its id at the source. Needs
    /// level 4.
    Imported(String),
}

impl Extension {
    /// The sort order within [`Extensions`].
    const fn rank(&self) -> u8 {
        match self {
            Self::Acl(_) => 0,
            Self::Encryption(_) => 1,
            Self::PartChecksums(_) => 2,
            Self::Staging => 3,
            Self::Replica(_) => 4,
            Self::Placeholder => 5,
            Self::Compressed(_) => 6,
            Self::Class(_) => 7,
            Self::Extracted(_) => 8,
            Self::Tagged(_) => 9,
            Self::Imported(_) => 10,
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

    /// Adds an extension, replacing any of the same kind. [`StoredClass::standard`] is stored as no
    /// extension.
    pub fn set(&mut self, extension: Extension) {
        self.0.retain(|other| other.rank() != extension.rank());
        if matches!(&extension, Extension::Class(class) if class.is_standard()) {
            return;
        }
        self.0.push(extension);
        self.0.sort_by_key(Extension::rank);
    }

    /// Records the storage class.
    pub fn set_class(&mut self, class: StoredClass) {
        self.set(Extension::Class(class));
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

    /// The compression.
    pub fn compressed(&self) -> Option<&Compressed> {
        self.0.iter().find_map(|extension| match extension {
            Extension::Compressed(compressed) => Some(compressed),
            _ => None,
        })
    }

    /// The extracted fields.
    pub fn extracted(&self) -> Option<&Extracted> {
        self.0.iter().find_map(|extension| match extension {
            Extension::Extracted(extracted) => Some(extracted),
            _ => None,
        })
    }

    /// Sets or removes the extracted fields.
    pub fn set_extracted(&mut self, extracted: Option<Extracted>) {
        self.0.retain(|one| !matches!(one, Extension::Extracted(_)));
        self.0.extend(extracted.map(Extension::Extracted));
        self.0.sort_by_key(Extension::rank);
    }

    /// The time of the last change to the tags, if it was dated.
    pub fn tagged_ms(&self) -> Option<u64> {
        self.0.iter().find_map(|extension| match extension {
            Extension::Tagged(changed_ms) => Some(*changed_ms),
            _ => None,
        })
    }

    /// Sets or removes the time of the last change to the tags.
    pub fn set_tagged_ms(&mut self, changed_ms: Option<u64>) {
        self.0.retain(|one| !matches!(one, Extension::Tagged(_)));
        self.0.extend(changed_ms.map(Extension::Tagged));
        self.0.sort_by_key(Extension::rank);
    }

    /// Whether both sets are equal apart from their extracted fields, which no manifest holds.
    pub(crate) fn same_description(&self, other: &Self) -> bool {
        let described = |one: &&Extension| !matches!(one, Extension::Extracted(_));
        (self.0.iter().filter(described)).eq(other.0.iter().filter(described))
    }

    /// Whether there is no extension besides the compression.
    pub(crate) fn has_only_compression(&self) -> bool {
        matches!(self.0[..], [] | [Extension::Compressed(_)])
    }

    /// The checksums of the parts.
    pub fn part_checksums(&self) -> Option<&[PartChecksum]> {
        self.0.iter().find_map(|extension| match extension {
            Extension::PartChecksums(checksums) => Some(checksums.as_slice()),
            _ => None,
        })
    }

    /// The storage class; `None` for [`StoredClass::standard`].
    pub fn class(&self) -> Option<&StoredClass> {
        self.0.iter().find_map(|extension| match extension {
            Extension::Class(class) => Some(class),
            _ => None,
        })
    }

    /// The name of the storage class.
    pub fn class_name(&self) -> &str {
        self.class().map_or(STANDARD, |class| &class.name)
    }

    /// Whether these are the extensions of a staging upload.
    pub fn is_staging(&self) -> bool {
        self.0.contains(&Extension::Staging)
    }

    /// Whether these are the extensions of a placeholder.
    pub fn is_placeholder(&self) -> bool {
        self.0.contains(&Extension::Placeholder)
    }

    /// The id that a version has at the source of a live import.
    pub fn imported(&self) -> Option<&str> {
        self.0.iter().find_map(|extension| match extension {
            Extension::Imported(id) => Some(id.as_str()),
            _ => None,
        })
    }

    /// The origin of a replica.
    pub fn replica(&self) -> Option<&ReplicaOrigin> {
        self.0.iter().find_map(|extension| match extension {
            Extension::Replica(origin) => Some(origin),
            _ => None,
        })
    }

    /// The length of one blob of `stored` bytes without its encryption. These are the client's
    /// bytes unless the blob is compressed.
    pub fn decrypted_len(&self, stored: u64) -> u64 {
        match self.encryption() {
            Some(_) => frame::plain_len(stored),
            None => stored,
        }
    }

    /// Whether both sets interpret the same blobs alike, in encryption and in compression.
    pub(crate) fn same_framing(&self, other: &Self) -> bool {
        self.encryption().is_some() == other.encryption().is_some()
            && self.compressed() == other.compressed()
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
    /// Its remote copies and replication state.
    pub residency: Residency,
}

/// A change to an existing version. The bytes that clients read stay the same.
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
    /// Sets one extension. It cannot add encryption to a plaintext version, or change compression.
    Extension(Extension),
    /// Copies the current version of an unversioned key onto itself, and updates its modification
    /// time. It can neither add nor remove encryption.
    Replace {
        /// The new attributes.
        attributes: Attributes,
        /// The new extensions, which replace all existing ones except [`Extension::Compressed`]
        /// and [`Extension::Extracted`].
        extensions: Extensions,
        /// Conditions on the key.
        conditions: Conditions,
    },
    /// Announces an upload to a tier. An earlier pending copy on that tier is released.
    BeginCopy {
        /// The tier.
        remote: RemoteId,
        /// The name of the copy.
        name: String,
    },
    /// Marks a pending copy as verified, and releases the damaged copies on its tier.
    ConfirmCopy {
        /// The name of the copy.
        name: String,
        /// Whether its manifest describes the version as current. A mismatch is refused as stale.
        current: bool,
    },
    /// Marks a confirmed copy as damaged, or as verified again.
    MarkCopy {
        /// The name of the copy.
        name: String,
        /// Whether it is damaged.
        damaged: bool,
    },
    /// Releases a copy. Unless it is pending, local bytes or a verified copy must remain.
    DropCopy {
        /// The remote that holds it.
        remote: RemoteId,
        /// The name of the copy.
        name: String,
        /// The tiers that must not lose their last verified copy.
        keep: Vec<RemoteId>,
    },
    /// Releases the local bytes, if there are any, and ends a temporary restore.
    DropLocal {
        /// The tier that becomes the storage class. It must hold a verified copy.
        class: RemoteId,
        /// Further tiers that must hold a verified copy.
        keep: Vec<RemoteId>,
    },
    /// Gives a version without local bytes a new generation of content.
    Attach {
        /// The stored bytes. Their total length must be that of the version.
        content: NewContent,
        /// The end of a temporary restore, in milliseconds of Unix time. `None` recalls the version
        /// permanently.
        until_ms: Option<u64>,
    },
    /// Sets the restore state. With local bytes, `None` makes a temporary restore permanent.
    Restore(Option<Restore>),
    /// Records a read at the time of the amendment.
    Accessed,
    /// Sets or removes a replication state. Delete markers accept it too.
    Replication {
        /// The destination.
        remote: RemoteId,
        /// The new state.
        state: Option<ReplicationState>,
    },
    /// Replaces consecutive local blobs by new blobs with the same stored bytes, under a new
    /// generation. A new blob that covers the same bytes as an old one must have its CRC.
    Relocate {
        /// The position of the new blobs in the stored bytes.
        offset: u64,
        /// The new blobs. None may be empty, and together they must cover whole old blobs.
        content: NewContent,
    },
    /// Like [`Self::Relocate`], and sets the storage class. It moves the last blobs of a version
    /// that changes its class.
    Reclassify {
        /// The new class.
        class: StoredClass,
        /// The position of the new blobs in the stored bytes.
        offset: u64,
        /// The new blobs.
        content: NewContent,
    },
    /// Sets or removes the extracted fields. The revision stays the same, so no other change is
    /// refused as stale because of this one; every other amendment keeps the fields.
    Extracted(Option<Extracted>),
    /// Replaces the tags, and dates the change.
    DatedTags {
        /// The new tags.
        tags: BTreeMap<String, String>,
        /// As [`Extension::Tagged`].
        changed_ms: u64,
    },
    /// Like [`Self::DropLocal`], and releases the confirmed copies on the tier that was the storage
    /// class, unless it is in `keep`.
    ChangeTier {
        /// As in [`Self::DropLocal`].
        class: RemoteId,
        /// As in [`Self::DropLocal`].
        keep: Vec<RemoteId>,
    },
    /// Like [`Self::DropLocal`], and marks the garbage as migrated, so that spilling frees it
    /// early.
    Migrate {
        /// As in [`Self::DropLocal`].
        class: RemoteId,
        /// As in [`Self::DropLocal`].
        keep: Vec<RemoteId>,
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

//! Writes objects that are known to be stored intact: a HEAD request shows their length and the
//! provider's checksum, or else they are read back. An acknowledgement proves nothing.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_digest::crc::{CrcAlgorithm, Digest};
use futures::TryStreamExt as _;
use http::StatusCode;
use object_store::{Attribute, PutOptions};

use super::provider::{Addition, Headers, Provider};
use super::{Access, TierStore};
use crate::s3::content_md5;
use crate::{Checksum, RemoteError, RemoteFailure};

/// Writes of one object before the tier is considered faulty.
const ATTEMPTS: u32 = 4;

/// The user metadata that binds an object's checksum and length to its name.
const SEAL: &str = "enfilade";

/// The result of comparing the provider's checksum of an object with that of its upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seal {
    /// The provider holds what was uploaded under this name.
    Intact,
    /// The provider holds something else.
    Broken,
    /// One of the two checksums is missing.
    Unknown,
}

/// The state of a stored object, from a HEAD request.
#[derive(Debug, Clone)]
pub struct Stored {
    /// The length in bytes.
    pub len: u64,
    /// Whether it can be read.
    pub access: Access,
    /// Whether its checksum is that of its upload.
    pub seal: Seal,
}

/// A checksum with its value in base64.
#[derive(PartialEq, Eq)]
pub(super) struct Sum(Checksum, String);

fn crc(algorithm: CrcAlgorithm, parts: &[impl AsRef<[u8]>]) -> [u8; 8] {
    let mut digest = Digest::new(algorithm);
    parts.iter().for_each(|part| digest.update(part.as_ref()));
    digest.finalize().to_be_bytes()
}

impl Sum {
    pub(super) async fn of(checksum: Checksum, body: &[Bytes]) -> Self {
        let value = match checksum {
            Checksum::Crc64Nvme => STANDARD.encode(crc(CrcAlgorithm::Crc64Nvme, body)),
            Checksum::Crc32c => STANDARD.encode(&crc(CrcAlgorithm::Crc32Iscsi, body)[4..]),
            Checksum::Md5 => String::from_utf8_lossy(content_md5(body).await.as_bytes()).into(),
        };
        Self(checksum, value)
    }

    pub(super) fn header(&self) -> (&'static str, String) {
        match self {
            Self(Checksum::Crc64Nvme, value) => ("x-amz-checksum-crc64nvme", value.clone()),
            Self(Checksum::Crc32c, value) => ("x-goog-hash", format!("crc32c={value}")),
            Self(Checksum::Md5, value) => ("content-md5", value.clone()),
        }
    }

    /// The checksum that the provider reports for a whole object.
    fn reported(checksum: Checksum, headers: &Headers) -> Option<Self> {
        let value = match checksum {
            Checksum::Crc64Nvme => headers.get("x-amz-checksum-crc64nvme"),
            Checksum::Crc32c => {
                let all = headers.0.get_all("x-goog-hash").iter();
                let mut all = all.flat_map(|value| value.to_str().unwrap_or_default().split(','));
                all.find_map(|hash| hash.trim().strip_prefix("crc32c="))
            }
            Checksum::Md5 => headers.get("content-md5"),
        };
        Some(Self(checksum, value?.to_owned()))
    }

    /// The MD5 that an ETag may be.
    fn in_etag(headers: &Headers) -> Option<Self> {
        let digest = hex::decode(headers.get("etag")?.trim_matches('"')).ok()?;
        (digest.len() == 16).then(|| Self(Checksum::Md5, STANDARD.encode(digest)))
    }

    fn seal(&self, name: &str, len: u64) -> String {
        let crc = crc(CrcAlgorithm::Crc64Nvme, &[name, &self.1]);
        format!("{}-{}-{len}", self.0.name(), hex::encode(crc))
    }
}

/// The status that a wrong checksum gets everywhere.
pub(super) const WRONG_CHECKSUM: StatusCode = StatusCode::BAD_REQUEST;

/// Whether a retention policy of Google or Azure forbids changing an object for now.
pub(super) fn is_retained(error: &RemoteFailure) -> bool {
    error.code() == "RetentionPolicyNotMet" || error.code().starts_with("BlobImmutableDueTo")
}

impl TierStore {
    /// Whether the provider's checksum replaces reading objects back.
    pub fn trusts_checksums(&self) -> bool {
        self.options.trusted_checksum().is_some()
    }

    /// Writes and verifies an object that must stay online.
    pub async fn write(&self, name: &str, bytes: Bytes) -> Result<(), RemoteError> {
        self.write_in(name, bytes, None).await
    }

    /// Writes and verifies an object in the tier's storage class. An offline object cannot be read
    /// back, so without a trusted checksum it gets its class afterwards.
    pub async fn write_data(&self, name: &str, bytes: Bytes) -> Result<(), RemoteError> {
        if self.archives && !self.trusts_checksums() {
            let len = bytes.len() as u64;
            self.write_in(name, bytes, None).await?;
            return self.archive(name, len).await;
        }
        let class = self.options.storage_class.as_deref();
        self.write_in(name, bytes, class).await
    }

    /// Like [`Self::write_data`], but keeps what an earlier attempt has stored. Returns whether it
    /// had to write.
    pub async fn ensure_data(&self, name: &str, bytes: Bytes) -> Result<bool, RemoteError> {
        let sum = self.sum(std::slice::from_ref(&bytes)).await;
        if !self.holds(name, &bytes, sum.as_ref()).await? {
            return self.write_data(name, bytes).await.map(|()| true);
        }
        let len = bytes.len() as u64;
        if self.archives && !self.trusts_checksums() && self.check_class(name, len).await.is_err() {
            self.archive(name, len).await?;
        }
        Ok(false)
    }

    /// Describes an object without downloading it.
    pub async fn inspect(&self, name: &str) -> Result<Stored, RemoteError> {
        let found = async {
            let (listed, headers) = self.stat(name).await?;
            Ok(Stored {
                len: listed.len,
                access: self.access(name, &headers).await?,
                seal: self.seal_of(name, listed.len, &headers),
            })
        };
        self.finish("find", name, found.await).await
    }

    fn stored_seal<'h>(&self, headers: &'h Headers) -> Option<&'h str> {
        headers.get(&format!("{}-meta-{SEAL}", self.provider.prefix()))
    }

    pub(super) fn seal_of(&self, name: &str, len: u64, headers: &Headers) -> Seal {
        let Some(stored) = self.stored_seal(headers) else {
            return Seal::Unknown;
        };
        let mut all = [Checksum::Crc64Nvme, Checksum::Crc32c, Checksum::Md5].into_iter();
        let checksum = all.find(|checksum| stored.starts_with(checksum.name()));
        match checksum.and_then(|checksum| Sum::reported(checksum, headers)) {
            Some(sum) if sum.seal(name, len) == stored => Seal::Intact,
            Some(_) => Seal::Broken,
            // The ETag of an encrypted object only looks like an MD5.
            None if Sum::in_etag(headers).is_some_and(|sum| sum.seal(name, len) == stored) => {
                Seal::Intact
            }
            None if !stored.ends_with(&format!("-{len}")) => Seal::Broken,
            None => Seal::Unknown,
        }
    }

    /// The checksum for an upload. Even one that is not checked satisfies Object Lock.
    pub(super) async fn sum(&self, body: &[Bytes]) -> Option<Sum> {
        match self.folder {
            Some(_) => None,
            None => Some(Sum::of(self.options.checksum.unwrap_or(Checksum::Md5), body).await),
        }
    }

    pub(super) async fn put_as(
        &self,
        name: &str,
        chunks: Vec<Bytes>,
        sum: Option<&Sum>,
        class: Option<&str>,
    ) -> Result<(), RemoteFailure> {
        let mut options = PutOptions::default();
        if let Some(sum) = sum {
            let seal = Attribute::Metadata(SEAL.into());
            let len = chunks.iter().map(|chunk| chunk.len() as u64).sum();
            options.attributes.insert(seal, sum.seal(name, len).into());
            let addition = Addition::new(&self.provider, vec![sum.header()]);
            options.extensions = addition.into_extensions();
        }
        if let Some(class) = class.filter(|_| !matches!(*self.provider, Provider::Folder)) {
            let class = class.to_owned().into();
            options.attributes.insert(Attribute::StorageClass, class);
        }
        self.send(("write", name), chunks, options).await
    }

    async fn write_in(
        &self,
        name: &str,
        bytes: Bytes,
        class: Option<&str>,
    ) -> Result<(), RemoteError> {
        let sum = self.sum(std::slice::from_ref(&bytes)).await;
        let never = format!("it was written {ATTEMPTS} times and never found intact");
        let mut error = RemoteError::Unavailable(format!("{never}; check the tier's storage"))
            .context(self.subject("write", name));
        for _ in 0..ATTEMPTS {
            let put = self.put_as(name, vec![bytes.clone()], sum.as_ref(), class);
            match put.await {
                Ok(()) => {
                    let is_stored = match self.trusts_checksums() {
                        true => self.holds(name, &bytes, sum.as_ref()).await?,
                        false => self.reads_back(name, &bytes).await?,
                    };
                    if is_stored {
                        return Ok(());
                    }
                }
                // An earlier attempt may have stored the object that cannot be replaced.
                Err(error)
                    if is_retained(&error) || matches!(error.error, RemoteError::Archived(_)) =>
                {
                    let is_stored = self.holds(name, &bytes, sum.as_ref()).await?;
                    return if is_stored { Ok(()) } else { Err(error.error) };
                }
                Err(refusal) if refusal.has_status(WRONG_CHECKSUM) => error = refusal.error,
                Err(error) => return Err(error.error),
            }
        }
        Err(error)
    }

    /// Whether an object exists with exactly these bytes.
    async fn holds(
        &self,
        name: &str,
        bytes: &[u8],
        sum: Option<&Sum>,
    ) -> Result<bool, RemoteError> {
        let len = bytes.len() as u64;
        let headers = match self.stat(name).await {
            Ok((listed, headers)) if listed.len == len => headers,
            Ok(_) | Err(RemoteError::NotFound(_)) => return Ok(false),
            Err(error) => return Err(error.context(self.subject("find", name))),
        };
        // Without a trusted checksum, an object is archived only after it was read back.
        let is_archived = super::archive::is_archived(&headers);
        let sum = sum.filter(|_| self.trusts_checksums() || is_archived);
        match sum.map_or(Seal::Unknown, |sum| self.compare(name, len, sum, &headers)) {
            Seal::Intact => Ok(true),
            Seal::Broken => Ok(false),
            Seal::Unknown => Ok(!is_archived && self.reads_back(name, bytes).await?),
        }
    }

    /// Compares the headers of an object that has the right length with the checksum of an upload.
    /// An earlier object of the same name may have that length too.
    fn compare(&self, name: &str, len: u64, sum: &Sum, headers: &Headers) -> Seal {
        if let Some(reported) = Sum::reported(sum.0, headers) {
            return match reported == *sum {
                true => Seal::Intact,
                false => Seal::Broken,
            };
        }
        let encryption = headers.get("x-amz-server-side-encryption");
        let may_be_md5 = sum.0 == Checksum::Md5 && encryption.is_none_or(|kind| kind == "AES256");
        let is_upload = match Sum::in_etag(headers).filter(|_| may_be_md5) {
            Some(etag) => etag == *sum,
            // The provider has checked the upload that brought this seal, and shows no checksum.
            None => self.stored_seal(headers) == Some(&sum.seal(name, len)),
        };
        match is_upload {
            true => Seal::Intact,
            // Some stores drop user metadata, or have ETags that only look like an MD5.
            false => Seal::Unknown,
        }
    }

    async fn reads_back(&self, name: &str, mut bytes: &[u8]) -> Result<bool, RemoteError> {
        let mut response = match self.get(name, None).await {
            Err(RemoteError::NotFound(_)) => return Ok(false),
            response => response?,
        };
        loop {
            match response.try_next().await {
                Ok(Some(piece)) if bytes.starts_with(&piece) => bytes = &bytes[piece.len()..],
                Ok(None) => return Ok(bytes.is_empty()),
                Ok(Some(_)) | Err(_) => return Ok(false),
            }
        }
    }
}

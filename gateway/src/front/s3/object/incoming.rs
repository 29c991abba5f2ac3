//! Writes a request body or a copy source as a blob, and derives its ETag and checksum.

use enfilade_meta::api::record::{Checksum, ChecksumAlgorithm};
use enfilade_meta::api::root::EtagKind;
use enfilade_storage_node::api::Owner;
use s3s::S3Result;
use s3s::dto::StreamingBlob;

use crate::front::request::Extras;
use crate::front::s3::Backend;
use crate::front::s3::body::{self, BODY_LEN_MAX, CheckedBody};
use crate::front::s3::checksum::{self, Claims};
use crate::front::s3::errors::{self, BodyErrorSlot};
use crate::front::s3::sse::Cipher;
use crate::path::digest::fast_etag;
use crate::path::types::{Body, ReadStream, WriteBody};
use crate::store::class::Storage;
use crate::store::object_io::{self, StoredBlob, WriteOptions};
use crate::store::qos::Direction;

/// How the bytes of an object or a part are to be stored.
pub(crate) struct Destination<'a> {
    /// The key or part that the blob will belong to.
    pub(crate) owner: Owner,
    /// The checksum that the client asked for.
    pub(crate) algorithm: Option<ChecksumAlgorithm>,
    pub(crate) etag: EtagKind,
    pub(crate) storage: Storage,
    pub(crate) cipher: Option<&'a Cipher>,
}

impl Destination<'_> {
    /// Writes a request body of `len` bytes, if declared, and verifies the client's `claims`.
    ///
    /// # Errors
    /// The S3 error for a body that is too long, too short, too slow, wrongly signed or not as
    /// claimed; 503 when the cluster cannot store it.
    pub(crate) async fn receive(
        &self,
        backend: &Backend,
        (extras, claims): (&Extras, &Claims),
        body: Option<StreamingBlob>,
        len: Option<u64>,
    ) -> S3Result<StoredBlob> {
        backend.check_writable()?;
        if len.is_some_and(|len| len > BODY_LEN_MAX) {
            return Err(errors::too_large());
        }
        let fault = BodyErrorSlot::default();
        let body = CheckedBody::new(body, len, backend.settings.body, &backend.env, &fault);
        let body = body.open().await;
        let body = body.map_err(|error| fault.explain(error.into()))?;
        let mut body = self.describe(extras.pass.pace(Direction::Upload, body, len), len);
        body.md5 |= claims.md5.is_some();
        // The signature check computes the same digest.
        let sha256 = Some(ChecksumAlgorithm::Sha256);
        let known = extras.sha256.filter(|_| self.algorithm == sha256);
        if known.is_some() {
            body.digest = None;
        }
        let mut stored = self.write(backend, body, &fault).await?;
        if let Some(digest) = known {
            stored.digests.asked = Some((ChecksumAlgorithm::Sha256, digest.to_vec()));
        }
        claims.verify(&stored, extras.trailers.as_ref())?;
        Ok(stored)
    }

    /// Writes the `len` bytes of another object.
    ///
    /// # Errors
    /// 503 when the cluster cannot read or store them.
    pub(crate) async fn relay(
        &self,
        backend: &Backend,
        bytes: ReadStream,
        len: u64,
    ) -> S3Result<StoredBlob> {
        let fault = BodyErrorSlot::default();
        let body = self.describe(body::relay(bytes, &fault), Some(len));
        self.write(backend, body, &fault).await
    }

    fn describe(&self, body: Body, len: Option<u64>) -> WriteBody {
        WriteBody {
            owner: self.owner.clone(),
            body,
            len,
            len_max: BODY_LEN_MAX,
            digest: checksum::wanted(self.algorithm),
            md5: self.etag == EtagKind::Md5,
        }
    }

    async fn write(
        &self,
        backend: &Backend,
        body: WriteBody,
        fault: &BodyErrorSlot,
    ) -> S3Result<StoredBlob> {
        // An unencrypted upload derives its default checksum from the CRC-64 of each part.
        let is_plain_part = self.owner.upload.is_some() && self.cipher.is_none();
        let options = WriteOptions {
            kind: self.storage.kind,
            compress: self.storage.compresses(self.cipher.is_some()),
            key: self.cipher.map(|cipher| &cipher.key),
            needs_crc64: is_plain_part
                || self.etag == EtagKind::Fast
                || checksum::wanted(self.algorithm).is_none(),
        };
        let stored = object_io::write(&backend.path, body, options).await;
        stored.map_err(|error| fault.explain(error))
    }

    /// The ETag of what was written. With SSE-C it is a keyed hash, which reveals nothing about the
    /// plaintext but stays the same when a part is uploaded again.
    pub(crate) fn etag_of(&self, stored: &StoredBlob) -> S3Result<String> {
        let etag = match self.etag {
            EtagKind::Fast => stored.digests.crc64.map(|crc| fast_etag(crc, stored.len)),
            EtagKind::Md5 => stored.digests.md5.map(hex::encode),
        };
        let missing = || errors::internal("a required digest was not computed", "ETag");
        let etag = etag.ok_or_else(missing)?;
        Ok(match self.cipher.filter(|cipher| cipher.is_customer()) {
            Some(cipher) => cipher.key.derive("etag", etag.as_bytes()).id().to_string(),
            None => etag,
        })
    }

    /// The checksum of what was written: the client's choice, or by default CRC-64/NVME. With SSE-C
    /// there is no default, because checksums are stored in the clear.
    pub(crate) fn checksum_of(&self, stored: &StoredBlob) -> S3Result<Option<Checksum>> {
        if self.algorithm.is_none() && self.cipher.is_some_and(Cipher::is_customer) {
            return Ok(None);
        }
        checksum::of_body(stored, self.algorithm).map(Some)
    }
}

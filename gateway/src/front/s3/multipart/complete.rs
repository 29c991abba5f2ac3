//! `CompleteMultipartUpload`: validates the client's part list and derives the object's length and
//! checksum.

use enfilade_meta::api::command::{ChosenPart, KeyOp, KeyReply};
use enfilade_meta::api::extension::{Extension, Extensions, PartChecksum};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::PartsQuery;
use enfilade_meta::api::record::{
    Checksum, ChecksumAlgorithm, ChecksumScope, PartRecord, UploadRecord,
};
use enfilade_placement::UploadId;
use md5::{Digest, Md5};
use s3s::dto::{CompleteMultipartUploadInput, CompleteMultipartUploadOutput, CompletedPart};
use s3s::{S3Error, S3ErrorCode, S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::checksum::{self, named_checksums, scope_type, set_checksum};
use crate::front::s3::multipart::parts::client_parts;
use crate::front::s3::multipart::{PARTS_MAX, UploadChecksum, find, restored, upload_id};
use crate::front::s3::object::conditions::strong;
use crate::front::s3::object::write::{Target, put_version};
use crate::front::s3::sse::{self, CustomerKey};
use crate::front::s3::{Backend, Document, errors};

pub(crate) async fn upload(
    backend: &Backend,
    context: &RequestContext,
    input: CompleteMultipartUploadInput,
) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
    let bucket = context.bucket()?;
    let target = Target::new(backend, context, bucket, &input.key)?;
    let (at, upload) = (target.at(), upload_id(&input.upload_id)?);
    let named = input.multipart_upload.as_ref();
    let named = named.and_then(|named| named.parts.as_deref());
    let named = chosen_parts(named.unwrap_or_default())?;
    // If the upload is already complete, its parts are gone and the state machine repeats its
    // reply.
    let open = find(backend, &at, upload).await?;
    let summary = match &open {
        Some((record, extensions)) => summarize(&target, record, extensions, &named).await?,
        None => ObjectSummary::default(),
    };
    summary.check(&input)?;
    let mut extensions = Extensions::default();
    if !summary.parts.is_empty() {
        extensions.set(Extension::PartChecksums(summary.parts));
    }
    let named_etag = etag_of_parts(named.iter().map(|part| part.chosen.etag.as_str()))?;
    let parts = Vec::from_iter(named.into_iter().map(|part| part.chosen));
    restored::check_parts(backend, &at, upload, &parts).await?;
    let modified_ms = backend.env.clock.wall_ms();
    let opened = open.as_ref().map_or(Extensions::none(), |open| &open.1);
    let op = KeyOp::CompleteUpload {
        upload,
        etag: named_etag.clone(),
        parts,
        checksum: summary.checksum,
        modified_ms,
        conditions: target.conditions(opened).await?,
    };
    let op = op.with(extensions);
    let write = match &open {
        Some((record, _)) => target.creation(op, &record.attributes.tags, opened),
        None => context.upload_write(bucket, &input.key, op),
    };
    let reply = backend.apply(write).await?;
    let version_id = put_version(bucket, &reply);
    let (summary, len) = completed(reply, &named_etag)?;
    summary.check(&input)?;
    let headers = open.map(|(record, extensions)| {
        target.headers(
            extensions.encryption(),
            &record.attributes,
            len,
            modified_ms,
        )
    });
    let mut output = CompleteMultipartUploadOutput {
        bucket: Some(input.bucket.clone()),
        e_tag: Some(strong(named_etag)),
        location: context.extras.url.clone(),
        key: Some(input.key),
        ..CompleteMultipartUploadOutput::default()
    };
    if let Some(checksum) = summary.checksum {
        output.checksum_type = Some(scope_type(checksum.scope));
        set_checksum!(output, checksum.algorithm, checksum.value);
    }
    let mut response = Document::of(&output)?.replacing(CompleteMultipartUploadOutput::default());
    response.output.version_id = version_id;
    response.headers = headers.unwrap_or_default();
    Ok(response)
}

/// The object that the state machine assembled, and its length.
fn completed(reply: KeyReply, named_etag: &str) -> S3Result<(ObjectSummary, u64)> {
    let KeyReply::Completed {
        etag,
        checksum,
        len,
        ..
    } = reply
    else {
        let text = "unexpected metadata response to an upload completion";
        return Err(errors::internal(text, named_etag));
    };
    // Only a retry of the request that completed the upload succeeds again.
    if etag != named_etag {
        return Err(errors::no_such_upload());
    }
    let summary = ObjectSummary {
        len: Some(len),
        checksum,
        parts: Vec::new(),
    };
    Ok((summary, len))
}

/// Checks the request's encryption headers and part list against an open upload.
async fn summarize(
    target: &Target<'_>,
    upload: &UploadRecord,
    extensions: &Extensions,
    named: &[NamedPart],
) -> S3Result<ObjectSummary> {
    let encryption = extensions.encryption();
    sse::check_repeated(&target.context.extras.headers, encryption)?;
    // As in S3, only an upload with a checksum algorithm needs its customer-provided key here.
    let customer = CustomerKey::of_target(target.context)?;
    if customer.is_some() || upload.checksum.is_some() {
        sse::check_customer_key(encryption, customer.as_ref())?;
    }
    let Some(parts) = parts_of(target.backend, &target.at(), upload.id, extensions).await? else {
        return Ok(ObjectSummary::default());
    };
    match (encryption, upload.checksum) {
        (Some(_), None) => ObjectSummary::of_encrypted(named, &parts),
        (_, chosen) => ObjectSummary::of(named, &parts, chosen),
    }
}

/// A part as listed in the request.
#[derive(Debug, Clone, PartialEq, Eq)]
struct NamedPart {
    chosen: ChosenPart,
    algorithm: Option<ChecksumAlgorithm>,
}

/// Parses the request's part list.
///
/// # Errors
/// `MalformedXML` when it is empty or too long, or a part lacks its number or ETag;
/// `InvalidPartOrder`; `InvalidPart` for a number out of range; as [`checksum_of`].
fn chosen_parts(named: &[CompletedPart]) -> S3Result<Vec<NamedPart>> {
    if named.is_empty() || named.len() > PARTS_MAX {
        let text = format!("The request must list 1 to {PARTS_MAX} parts");
        return Err(errors::error(S3ErrorCode::MalformedXML, text));
    }
    let mut parts: Vec<NamedPart> = Vec::with_capacity(named.len());
    for part in named {
        let (Some(number), Some(etag)) = (part.part_number, &part.e_tag) else {
            let text = "Each part must have a part number and an ETag";
            return Err(errors::error(S3ErrorCode::MalformedXML, text));
        };
        let number = u16::try_from(number)
            .ok()
            .filter(|number| usize::from(*number) <= PARTS_MAX);
        let Some(number) = number.filter(|number| *number > 0) else {
            return Err(invalid_part("a part number is out of range"));
        };
        if parts
            .last()
            .is_some_and(|last| last.chosen.number >= number)
        {
            let text = "The list of parts was not in ascending order";
            return Err(errors::error(S3ErrorCode::InvalidPartOrder, text));
        }
        let given = checksum_of(part)?;
        parts.push(NamedPart {
            chosen: ChosenPart {
                number,
                etag: etag.value().to_owned(),
                checksum: given.map(|(_, value)| value.to_owned()),
            },
            algorithm: given.map(|(algorithm, _)| algorithm),
        });
    }
    Ok(parts)
}

/// The checksum that the request lists for a part. An empty one counts as absent.
///
/// # Errors
/// When it lists one that could not be verified: 501 for an unsupported algorithm, and
/// `InvalidPart` for a second checksum, because a part is stored with one.
fn checksum_of(part: &CompletedPart) -> S3Result<Option<(ChecksumAlgorithm, &str)>> {
    // Without `..`, so that a field which s3s adds cannot be overlooked.
    let CompletedPart {
        checksum_md5,
        checksum_sha512,
        checksum_xxhash128,
        checksum_xxhash3,
        checksum_xxhash64,
        checksum_crc32: _,
        checksum_crc32c: _,
        checksum_crc64nvme: _,
        checksum_sha1: _,
        checksum_sha256: _,
        e_tag: _,
        part_number: _,
    } = part;
    for (element, value) in [
        ("ChecksumMD5", checksum_md5),
        ("ChecksumSHA512", checksum_sha512),
        ("ChecksumXXHASH128", checksum_xxhash128),
        ("ChecksumXXHASH3", checksum_xxhash3),
        ("ChecksumXXHASH64", checksum_xxhash64),
    ] {
        if value.as_ref().is_some_and(|value| !value.is_empty()) {
            let advice = "Use CRC32, CRC32C, CRC64NVME, SHA1 or SHA256";
            return Err(errors::unsupported(
                "CompleteMultipartUpload",
                element,
                advice,
            ));
        }
    }
    let mut given = named_checksums!(part)
        .into_iter()
        .filter_map(|(algorithm, value)| Some((algorithm, value?.as_str())))
        .filter(|(_, value)| !value.is_empty());
    match (given.next(), given.next()) {
        (only, None) => Ok(only),
        _ => Err(invalid_part("a part has more than one checksum")),
    }
}

fn invalid_part(why: &str) -> S3Error {
    let text =
        format!("One or more of the specified parts could not be found or did not match: {why}");
    errors::error(S3ErrorCode::InvalidPart, text)
}

/// The multipart ETag: the MD5 of the parts' ETags (which need not be MD5s), and the part count.
///
/// # Errors
/// `InvalidPart` when an ETag is malformed.
fn etag_of_parts<'a>(etags: impl Iterator<Item = &'a str>) -> S3Result<String> {
    let (mut md5, mut count) = (Md5::new(), 0_usize);
    for etag in etags {
        let digits = etag.strip_suffix("-1").unwrap_or(etag);
        let part = hex::decode(digits).ok().filter(|part| part.len() == 16);
        md5.update(part.ok_or_else(|| invalid_part("an ETag is malformed"))?);
        count += 1;
    }
    Ok(format!("{}-{count}", hex::encode(md5.finalize())))
}

/// All parts of an upload, as [`client_parts`] returns them; `None` when the upload does not exist.
async fn parts_of(
    backend: &Backend,
    at: &ObjectKey,
    upload: UploadId,
    extensions: &Extensions,
) -> S3Result<Option<Vec<PartRecord>>> {
    let mut all: Vec<PartRecord> = Vec::new();
    loop {
        let after = all.last().map_or(0, |part| part.number);
        let query = PartsQuery {
            upload,
            after,
            limit: 1000,
        };
        let page = client_parts(backend, at, query, extensions).await?;
        let Some(page) = page else { return Ok(None) };
        let got = page.parts.len();
        all.extend(page.parts);
        if !page.more || got == 0 {
            return Ok(Some(all));
        }
    }
}

/// The length and checksum of the assembled object.
#[derive(Debug, Default, PartialEq, Eq)]
struct ObjectSummary {
    len: Option<u64>,
    checksum: Option<Checksum>,
    /// The checksums of its parts, if the upload was created with a checksum algorithm.
    parts: Vec<PartChecksum>,
}

/// The records of the parts that the request lists.
fn matching<'a>(named: &[NamedPart], parts: &'a [PartRecord]) -> S3Result<Vec<&'a PartRecord>> {
    let mut found = Vec::with_capacity(named.len());
    for part in named {
        let number = part.chosen.number;
        let at = parts.binary_search_by_key(&number, |part| part.number);
        let record = at.ok().and_then(|at| parts.get(at));
        let Some(record) = record.filter(|record| record.etag == part.chosen.etag) else {
            return Err(invalid_part(&format!("part {number}")));
        };
        let stored = record.checksum.as_ref().map(|checksum| checksum.algorithm);
        if part.algorithm.is_some() && part.algorithm != stored {
            return Err(invalid_part(&format!("checksum of part {number}")));
        }
        found.push(record);
    }
    Ok(found)
}

impl ObjectSummary {
    /// For an encrypted upload without a checksum algorithm. The CRCs of its blobs cover
    /// ciphertext, so the object has a checksum only if all parts have a CRC of one kind.
    fn of_encrypted(named: &[NamedPart], parts: &[PartRecord]) -> S3Result<Self> {
        let found = matching(named, parts)?;
        let first = found.first().and_then(|part| part.checksum.as_ref());
        let checksum = first.and_then(|first| {
            let parts = found.iter().map(|part| raw_of(part, first.algorithm).ok());
            checksum::combined(first.algorithm, &parts.collect::<Option<Vec<_>>>()?)
        });
        Ok(Self {
            len: Some(found.iter().map(|part| part.blob.len).sum()),
            checksum,
            parts: Vec::new(),
        })
    }

    fn of(
        named: &[NamedPart],
        parts: &[PartRecord],
        chosen: Option<UploadChecksum>,
    ) -> S3Result<Self> {
        let found = matching(named, parts)?;
        let mut kept = Vec::new();
        let checksum = match chosen {
            None => {
                let crc = |part: &&PartRecord| part.blob.crc64.to_be_bytes().to_vec();
                let parts: Vec<_> = found
                    .iter()
                    .map(|part| (crc(part), part.blob.len))
                    .collect();
                checksum::combined(ChecksumAlgorithm::Crc64Nvme, &parts)
            }
            Some((algorithm, scope)) => {
                let parts = found.iter().map(|part| raw_of(part, algorithm));
                let parts: Vec<(Vec<u8>, u64)> = parts.collect::<S3Result<_>>()?;
                kept.extend(
                    found
                        .iter()
                        .zip(&parts)
                        .map(|(part, (raw, _))| PartChecksum {
                            number: part.number,
                            value: raw.clone(),
                        }),
                );
                match scope {
                    ChecksumScope::FullObject => checksum::combined(algorithm, &parts),
                    ChecksumScope::Composite => {
                        let raw: Vec<_> = parts.into_iter().map(|(raw, _)| raw).collect();
                        Some(checksum::composite(algorithm, &raw))
                    }
                }
            }
        };
        let len = found.iter().map(|part| part.blob.len).sum();
        Ok(Self {
            len: Some(len),
            checksum,
            parts: kept,
        })
    }

    /// Verifies the size and checksum that the client declared for the object.
    fn check(&self, input: &CompleteMultipartUploadInput) -> S3Result<()> {
        let size = input.mpu_object_size.map(u64::try_from);
        if let (Some(size), Some(len)) = (size, self.len)
            && size != Ok(len)
        {
            let text = "The provided x-amz-mp-object-size does not match the sum of the parts";
            return Err(errors::invalid_request(text));
        }
        let Some(summary) = &self.checksum else {
            let claimed = named_checksums!(input).iter().any(|row| row.1.is_some());
            if claimed && self.len.is_some() {
                let text = "The upload was created without a checksum algorithm";
                return Err(errors::invalid_request(text));
            }
            return Ok(());
        };
        let scope = scope_type(summary.scope);
        if input
            .checksum_type
            .as_ref()
            .is_some_and(|named| named.as_str() != scope.as_str())
        {
            let text = "The upload was created with another checksum type";
            return Err(errors::invalid_request(text));
        }
        for (algorithm, value) in named_checksums!(input) {
            let Some(value) = value else { continue };
            if algorithm != summary.algorithm {
                let text = "The upload was created with another checksum algorithm";
                return Err(errors::invalid_request(text));
            }
            // Clients may send a composite checksum with or without its part count.
            let bare = summary.value.split('-').next();
            if *value != summary.value && Some(value.as_str()) != bare {
                let name = checksum::name(algorithm);
                let text = format!("The {name} you specified did not match what we received");
                return Err(errors::error(S3ErrorCode::BadDigest, text));
            }
        }
        Ok(())
    }
}

/// A part's raw checksum in the given algorithm, and its length.
fn raw_of(part: &PartRecord, algorithm: ChecksumAlgorithm) -> S3Result<(Vec<u8>, u64)> {
    let stored = part
        .checksum
        .as_ref()
        .filter(|checksum| checksum.algorithm == algorithm);
    let raw = stored.and_then(|checksum| checksum::raw(algorithm, &checksum.value));
    let missing = || invalid_part(&format!("part {} has no such checksum", part.number));
    Ok((raw.ok_or_else(missing)?, part.blob.len))
}

#[cfg(test)]
mod tests;

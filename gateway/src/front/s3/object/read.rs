//! `GetObject` and `HeadObject`.

use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::{Checksum, ObjectRecord};
use http::{HeaderMap, HeaderValue, header};
use s3s::dto::{
    ChecksumMode, GetObjectInput, GetObjectOutput, HeadObjectInput, HeadObjectOutput,
    TimestampFormat,
};
use s3s::{S3Error, S3ErrorCode, S3Response, S3Result};

use super::attributes::{self, part_checksum, signed};
use super::conditions::{self, Preconditions, Verdict, timestamp};
use super::range::{self, Selection, select};
use super::response_body::outgoing;
use super::write::add_expiration;
use super::{class, restore};
use crate::front::request::RequestContext;
use crate::front::s3::backend::response_version_id;
use crate::front::s3::sse::{self, Cipher, CustomerKey};
use crate::front::s3::{Backend, errors, lifecycle, lock, replica, tagging};
use crate::store::qos::Direction;
use crate::store::{object_io, text};

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    input: GetObjectInput,
) -> S3Result<S3Response<GetObjectOutput>> {
    let read = Read::find(backend, context, &input.key, input.version_id.as_deref()).await?;
    let (selection, mut response) = read.decide(input.part_number, input.checksum_mode)?;
    let encryption = read.found.record.extensions().encryption();
    let cipher = Cipher::unlock(backend, encryption, read.customer.as_ref()).await?;
    let key = cipher.map(|cipher| cipher.key);
    let len = selection.bytes.end - selection.bytes.start;
    let at = ObjectKey::new(context.bucket()?.id, &input.key);
    backend
        .accesses
        .on_read(backend, context.bucket()?, &input.key, &read.found.record);
    let pass = &context.extras.pass;
    pass.prepay(len).await?;
    let bytes = object_io::read(backend, at, read.found, key, selection.bytes).await;
    let (bytes, untaken) = (bytes.map_err(errors::read)?, backend.settings.body.untaken);
    let bytes = pass.pace(Direction::Download, bytes, Some(len));
    response.output.body = Some(outgoing(bytes, len, &backend.env, untaken));
    Ok(response)
}

pub(crate) async fn head(
    backend: &Backend,
    context: &RequestContext,
    input: HeadObjectInput,
) -> S3Result<S3Response<HeadObjectOutput>> {
    let read = Read::find(backend, context, &input.key, input.version_id.as_deref()).await?;
    let (_, response) = read.decide(input.part_number, input.checksum_mode)?;
    Ok(response.map_output(attributes::head))
}

/// An object that the caller may read.
pub(super) struct Read<'a> {
    backend: &'a Backend,
    context: &'a RequestContext,
    key: &'a str,
    /// Whether the request names a version.
    named: bool,
    customer: Option<CustomerKey>,
    pub(super) found: FetchedObject,
}

impl<'a> Read<'a> {
    /// Looks up the object, authorizes the operation on it and checks its customer-provided key.
    pub(super) async fn find(
        backend: &'a Backend,
        context: &'a RequestContext,
        key: &'a str,
        version: Option<&str>,
    ) -> S3Result<Self> {
        let (bucket, action) = (context.bucket()?, context.operation.action);
        let customer = CustomerKey::of_target(context)?;
        let found = context.readable(backend, action, bucket, key, version);
        let found = found.await?;
        sse::check_customer_key(found.record.extensions().encryption(), customer.as_ref())?;
        Ok(Self {
            backend,
            context,
            key,
            named: version.is_some(),
            customer,
            found,
        })
    }

    /// Evaluates the headers of a GET or HEAD, and decides what of the object to send.
    fn decide(
        &self,
        part: Option<i32>,
        checksum: Option<ChecksumMode>,
    ) -> S3Result<(Selection, S3Response<GetObjectOutput>)> {
        let (record, extras) = (&self.found.record, &self.context.extras);
        let mut headers = text::attributes::headers(record);
        headers.extend(extras.overrides.clone());
        check_preconditions(record, &extras.headers, &headers)?;
        self.add_features(&mut headers)?;
        let range = extras.headers.get(header::RANGE);
        let range = range.and_then(|range| range::parse(range.to_str().ok()?));
        let range = range.filter(|_| conditions::if_range_holds(&extras.headers, record));
        let selection = select(record.len, &record.parts, range, part)?;
        let mut output = attributes::output(record);
        output.content_length = Some(signed(selection.bytes.end - selection.bytes.start));
        output.content_range.clone_from(&selection.content_range);
        output.parts_count = selection.parts;
        output.version_id = response_version_id(self.context.bucket()?, record);
        let wanted = checksum.is_some_and(|mode| mode.as_str().eq_ignore_ascii_case("ENABLED"));
        if wanted && let Some(checksum) = checksum_of(record, &selection, part) {
            attributes::add_checksum(&mut output, &checksum);
        }
        Ok((selection, S3Response::with_headers(output, headers)))
    }

    /// Adds the headers for encryption, tags, storage class, object lock and expiration.
    fn add_features(&self, headers: &mut HeaderMap) -> S3Result<()> {
        let (backend, context, key) = (self.backend, self.context, self.key);
        let (bucket, record) = (context.bucket()?, &self.found.record);
        let encryption = record.extensions().encryption();
        sse::add_headers(encryption, &context.extras.headers, headers);
        tagging::add_headers(backend, context, bucket, key, record, headers);
        replica::add_headers(record, headers);
        if context.operation.method == "HEAD" {
            replica::add_original(backend, bucket.id, record, headers);
        }
        lock::add_headers(backend, context, bucket, key, record, headers);
        class::add_headers(backend, record, headers);
        restore::add_headers(record, headers);
        if !self.named {
            let (len, modified, tags) = (record.len, record.modified_ms, &record.attributes.tags);
            let expiration = lifecycle::expiration(backend, bucket, key, len, modified, tags);
            add_expiration(expiration, headers);
        }
        Ok(())
    }
}

/// The stored checksum of exactly the selected bytes, if there is one.
fn checksum_of(
    record: &ObjectRecord,
    selection: &Selection,
    part: Option<i32>,
) -> Option<Checksum> {
    let whole = || record.checksum.clone();
    part.and_then(|number| part_checksum(record, number))
        .or_else(|| whole().filter(|_| selection.bytes == (0..record.len)))
}

pub(super) fn check_preconditions(
    record: &ObjectRecord,
    request: &HeaderMap,
    stored: &HeaderMap,
) -> S3Result<()> {
    match Preconditions::of(request).decide(&record.etag, record.modified_ms) {
        Verdict::Pass => Ok(()),
        Verdict::NotModified => Err(not_modified(record, stored)),
        Verdict::Failed => Err(errors::precondition_failed()),
    }
}

/// A 304 response with the headers that a cache needs to revalidate its copy.
fn not_modified(record: &ObjectRecord, stored: &HeaderMap) -> S3Error {
    let mut error = S3Error::new(S3ErrorCode::NotModified);
    let mut headers = HeaderMap::new();
    for name in [header::CACHE_CONTROL, header::EXPIRES] {
        if let Some(value) = stored.get(&name) {
            headers.insert(name, value.clone());
        }
    }
    if let Ok(etag) = HeaderValue::try_from(format!("\"{}\"", record.etag)) {
        headers.insert(header::ETAG, etag);
    }
    let mut text = Vec::new();
    let modified = timestamp(record.modified_ms);
    if modified
        .format(TimestampFormat::HttpDate, &mut text)
        .is_ok()
        && let Ok(modified) = HeaderValue::from_bytes(&text)
    {
        headers.insert(header::LAST_MODIFIED, modified);
    }
    error.set_headers(headers);
    error
}

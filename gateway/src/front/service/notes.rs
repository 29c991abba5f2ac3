//! Copies the facts of HTTP requests and responses into their access records.

use http::header::USER_AGENT;
use http::{HeaderValue, Request};
use s3s::HttpResponse;
use s3s::header::X_AMZ_VERSION_ID;

use crate::front::access::{AccessRecord, KEY_LEN_MAX, SOURCE_LEN_MAX, TEXT_LEN_MAX, bounded};
use crate::front::request::{Head, RequestContext};
use crate::front::service::Client;

/// The most bytes of a document in a record. Any policy fits.
const DOCUMENT_LEN_MAX: usize = 20 << 10;

/// Notes the facts that even a malformed request has.
pub(super) fn arrival<B>(record: &mut AccessRecord, request: &Request<B>) {
    let client: Client = request.extensions().get().copied().unwrap_or_default();
    record.client = client.peer.map(|peer| peer.to_canonical());
    record.secure = client.secure;
    record.user_agent = request.headers().get(USER_AGENT).map(text);
}

/// Notes the resources that a request names.
pub(super) fn target(record: &mut AccessRecord, head: &Head) {
    record.bucket = head.bucket().map(|name| bounded(name, TEXT_LEN_MAX));
    record.key = head.key().map(|key| bounded(key, KEY_LEN_MAX));
    let version = head.parameter("versionId");
    record.version_id = version.map(|id| bounded(id, TEXT_LEN_MAX));
    let source = head.header_or_parameter("x-amz-copy-source");
    record.copy_source = source.map(|source| bounded(source, SOURCE_LEN_MAX));
    if !head.method.is_safe() {
        record.note_options(&head.headers);
        let query = head
            .query
            .iter()
            .map(|(name, value)| (name, value.as_bytes()));
        query.for_each(|(name, value)| record.note_option(&name.to_ascii_lowercase(), value));
    }
}

/// Notes the configuration that a request stores.
pub(super) fn document(record: &mut AccessRecord, context: &RequestContext) {
    let (body, operation) = (&context.extras.body, context.operation);
    if !body.is_empty() && (operation.method == "PUT" || operation.name == "RestoreObject") {
        let start = String::from_utf8_lossy(&body[..body.len().min(DOCUMENT_LEN_MAX)]);
        record.parameters.insert("body".to_owned(), start.into());
    }
}

/// Notes the version and the error code that a response names.
pub(super) fn result(record: &mut AccessRecord, response: &HttpResponse) {
    if record.version_id.is_none() {
        record.version_id = response.headers().get(X_AMZ_VERSION_ID).map(text);
    }
    if response.status().as_u16() >= 400 {
        record.error = response.body().bytes().and_then(|body| error_code(&body));
    }
}

pub(super) fn error_code(document: &[u8]) -> Option<String> {
    let (_, rest) = std::str::from_utf8(document).ok()?.split_once("<Code>")?;
    Some(bounded(rest.split_once("</Code>")?.0, TEXT_LEN_MAX))
}

fn text(value: &HeaderValue) -> String {
    bounded(&String::from_utf8_lossy(value.as_bytes()), TEXT_LEN_MAX)
}

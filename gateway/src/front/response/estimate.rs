//! The memory that a request needs while its response is built.
//!
//! An estimate covers what the handler holds while it waits for metadata, and the finished response
//! unless that consists mostly of escapes. Serialization briefly takes more, but never waits, so
//! only one response for each thread is in that state.

use enfilade_meta::api::document::BODY_MAX;
use enfilade_meta::api::key::KEY_LEN_MAX;
use enfilade_meta::api::query::PAGE_MAX;

use crate::front::request::RequestContext;
use crate::front::s3::Backend;

/// The most bytes that escaping makes of one, as in `&quot;`.
const ESCAPED_MAX: usize = 6;

/// The fields of an entry besides its key: owners, times, versions, checksums or an error.
const FIELDS_BYTES: usize = 1 << 10;

/// An entry of a listing. URL encoding triples a key; before that, the handler has three copies.
const ENTRY_BYTES: usize = 3 * KEY_LEN_MAX + FIELDS_BYTES;

/// A listed part or bucket.
const ITEM_BYTES: usize = 512;

/// The shortest entry of a multi-delete.
const DELETION_BYTES_MIN: usize = "<Object><Key/></Object>".len();

/// The estimate for an S3 request whose body has arrived; 0 if its response is normally small.
pub(crate) fn of(backend: &Backend, context: &RequestContext) -> usize {
    let page_max = PAGE_MAX as usize;
    let limit = |name| {
        let asked = context.parameter(name).and_then(|text| text.parse().ok());
        asked.unwrap_or(page_max).min(page_max)
    };
    let content = match context.operation.name {
        // The marker of the next page counts as an entry.
        "ListObjects" | "ListObjectsV2" | "ListObjectVersions" => {
            (limit("max-keys") + 1) * ENTRY_BYTES
        }
        "ListMultipartUploads" => (limit("max-uploads") + 1) * ENTRY_BYTES,
        "ListParts" => limit("max-parts") * ITEM_BYTES,
        "GetObjectAttributes" if asks_for_parts(context) => page_max * ITEM_BYTES,
        "ListBuckets" => backend.view.root().buckets.len() * ITEM_BYTES,
        "DeleteObjects" => {
            let len = context.extras.body.len();
            let entries = (len / DELETION_BYTES_MIN).min(page_max);
            // The message of a denial repeats the key.
            2 * len * ESCAPED_MAX + entries * FIELDS_BYTES
        }
        "GetBucketCors"
        | "GetBucketLifecycleConfiguration"
        | "GetBucketNotificationConfiguration"
        | "GetBucketReplication" => BODY_MAX,
        _ => return 0,
    };
    // A listing repeats its parameters.
    let parameters = context.extras.parameters.iter();
    let repeated: usize = parameters.map(|(_, value)| value.len()).sum();
    content + repeated * ESCAPED_MAX
}

fn asks_for_parts(context: &RequestContext) -> bool {
    let lists = context.extras.headers.get_all("x-amz-object-attributes");
    let mut lists = lists.iter().filter_map(|list| list.to_str().ok());
    lists.any(|list| list.contains("ObjectParts"))
}

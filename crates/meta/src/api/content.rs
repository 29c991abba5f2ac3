//! Reads the list of a version's blobs.

use std::borrow::Cow;

use enfilade_placement::BucketId;

use super::key::ObjectKey;
use super::record::{Blob, ObjectRecord};
use super::{MetadataClient, Result};

/// Blob rows per request.
const BLOBS: usize = 1000;

/// All local blobs of a version, including those that are stored in separate rows.
///
/// # Errors
/// When the partition is unavailable.
pub async fn blobs_of<'a>(
    metadata: &dyn MetadataClient,
    bucket: BucketId,
    key: &str,
    record: &'a ObjectRecord,
) -> Result<Cow<'a, [Blob]>> {
    if let Some(blobs) = record.content.in_record() {
        return Ok(Cow::Borrowed(blobs));
    }
    // A recall or a move stores the rows under a new stamp.
    let (at, stamp) = (ObjectKey::new(bucket, key), record.content_stamp());
    let (mut blobs, mut offset) = (Vec::new(), 0);
    while blobs.len() < record.content.blob_count() {
        let rows = metadata.blobs(&at, stamp, offset, BLOBS).await?;
        let Some(last) = rows.last() else { break };
        offset = last.offset + last.blob.len;
        blobs.extend(rows.into_iter().map(|row| row.blob));
    }
    Ok(Cow::Owned(blobs))
}

//! Checks the parts of an upload in a cluster that was once restored (PROTOCOLS 9).
//!
//! A restore can bring back the record of a part whose data has been collected since. Completing
//! that upload would acknowledge an object that cannot be read.

use bytes::Bytes;
use enfilade_meta::api::command::ChosenPart;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{PAGE_MAX, PartsQuery};
use enfilade_meta::api::record::{Content, PartRecord, Place};
use enfilade_meta::api::restore::FIRST_LIFE;
use enfilade_placement::{Stamp, UploadId};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use s3s::S3Result;

use crate::front::s3::{Backend, errors};
use crate::path::types::{ReadContent, ReadError};

/// The parts that are checked at once.
const AT_ONCE: usize = 16;

/// Fails unless the data of each chosen part is on the drives. `chosen` is in ascending order.
pub(super) async fn check_parts(
    backend: &Backend,
    at: &ObjectKey,
    upload: UploadId,
    chosen: &[ChosenPart],
) -> S3Result<()> {
    if backend.root().await?.incarnation == FIRST_LIFE {
        return Ok(());
    }
    let mut after = 0;
    loop {
        let query = PartsQuery {
            upload,
            after,
            limit: PAGE_MAX,
        };
        let page = backend.metadata.parts(at, query).await;
        let Some(mut page) = page.map_err(errors::metadata)? else {
            return Ok(());
        };
        let last = page.parts.last().map(|part| part.number);
        page.parts
            .retain(|part| (chosen.binary_search_by_key(&part.number, |one| one.number)).is_ok());
        let checks = stream::iter(page.parts).map(|part| check_part(backend, at, part));
        checks.buffered(AT_ONCE).try_collect::<()>().await?;
        match last {
            Some(last) if page.more => after = last,
            _ => return Ok(()),
        }
    }
}

/// Reads the first byte of each extent, since a volume drops all its stripes of a blob together.
async fn check_part(backend: &Backend, at: &ObjectKey, part: PartRecord) -> S3Result<()> {
    let Place::Striped {
        profile, extents, ..
    } = &part.blob.place
    else {
        return Ok(());
    };
    for extent in extents {
        let content = ReadContent {
            stamp: Stamp::new(0),
            content: Content::Blobs(vec![part.blob.clone()]),
            inline: Bytes::new(),
        };
        let start = u64::from(extent.first_stripe) * profile.stripe_len();
        match backend
            .path
            .read(at.clone(), content, start..start + 1)
            .await
        {
            Ok(_) => {}
            // Members may return, so the loss is not known to be permanent.
            Err(ReadError::Lost { .. } | ReadError::Gone(_)) => {
                return Err(errors::unavailable(format!(
                    "The data of part {} is not available, and may have been lost in a restore of \
                     the metadata. Upload the part again, or retry the request",
                    part.number
                )));
            }
            Err(error) => return Err(errors::read(error)),
        }
    }
    Ok(())
}

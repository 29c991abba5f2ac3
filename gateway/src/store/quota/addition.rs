//! The usage that a write adds, and the usage that it replaces.

use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::PartsQuery;
use enfilade_meta::api::record::{VersionId, VersionKind};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_placement::UploadId;

use super::Amount;

/// The kind of data that a write adds to a key.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Addition {
    /// An object version.
    Object,
    /// An open upload, without parts.
    Upload,
    /// A part of an upload, with its number.
    Part(UploadId, u16),
}

impl Addition {
    /// The usage of the new data, if it has `len` bytes.
    pub(super) fn amount(self, len: u64) -> Amount {
        Amount {
            bytes: len,
            objects: u64::from(!matches!(self, Self::Part(..))),
        }
    }

    /// The usage of the version or part that the write would replace now.
    pub(super) async fn replaced(
        self,
        metadata: &dyn MetadataClient,
        bucket: &Bucket,
        key: &str,
    ) -> Result<Amount> {
        let at = ObjectKey::new(bucket.id, key);
        // While the mode changes, partitions apply either one.
        let keeps_versions = [Some(bucket.versioning), bucket.pending];
        let keeps_versions = keeps_versions.contains(&Some(Versioning::Enabled));
        let len = match self {
            Self::Object if !keeps_versions => {
                let null = metadata.record(&at, Some(VersionId::Null)).await?;
                null.filter(|null| null.kind == VersionKind::Object)
                    .map(|null| null.len)
            }
            Self::Part(upload, number) => part_len(metadata, &at, upload, number).await?,
            Self::Object | Self::Upload => None,
        };
        Ok(len.map(|len| self.amount(len)).unwrap_or_default())
    }
}

/// The logical size of a part; `None` if it does not exist.
async fn part_len(
    metadata: &dyn MetadataClient,
    at: &ObjectKey,
    upload: UploadId,
    number: u16,
) -> Result<Option<u64>> {
    let query = PartsQuery {
        upload,
        after: number.saturating_sub(1),
        limit: 1,
    };
    let Some(parts) = metadata.stored_parts(at, query).await? else {
        return Ok(None);
    };
    let Some(part) = parts.page.parts.first().filter(|one| one.number == number) else {
        return Ok(None);
    };
    if let Some(Some(compressed)) = parts.compressed.first() {
        return Ok(Some(compressed.len));
    }
    let found = metadata.upload(at, upload).await?;
    Ok(found.map(|(_, extensions)| extensions.decrypted_len(part.blob.len)))
}

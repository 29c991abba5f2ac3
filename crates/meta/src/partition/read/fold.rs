//! Prefix and delimiter handling: which rows a listing visits, and which it skips by seeking.

use enfilade_placement::BucketId;

use crate::api::key::{ObjectKey, RowPrefix};

/// The keys of a bucket that begin with a prefix, folded at a delimiter.
pub(super) struct ListScope<'q> {
    bucket: BucketId,
    prefix: &'q str,
    delimiter: Option<&'q str>,
}

impl<'q> ListScope<'q> {
    pub(super) fn new(bucket: BucketId, prefix: &'q str, delimiter: Option<&'q str>) -> Self {
        let delimiter = delimiter.filter(|delimiter| !delimiter.is_empty());
        Self {
            bucket,
            prefix,
            delimiter,
        }
    }

    /// The common prefix that a key folds into; `None` if the key is listed itself.
    pub(super) fn folded<'k>(&self, key: &'k str) -> Option<&'k str> {
        let (delimiter, rest) = (self.delimiter?, key.strip_prefix(self.prefix)?);
        let end = self.prefix.len() + rest.find(delimiter)? + delimiter.len();
        key.get(..end)
    }

    /// The listing's first possible row key.
    pub(super) fn first(&self) -> Vec<u8> {
        RowPrefix::of_keys_from(self.bucket, self.prefix)
            .as_bytes()
            .to_vec()
    }

    /// The first row after the listing, or `None` for the end of the table.
    pub(super) fn end(&self) -> Option<Vec<u8>> {
        RowPrefix::of_keys_from(self.bucket, self.prefix).after()
    }

    /// The first possible row key after `after`, which is a key or a common prefix. `None` if
    /// nothing can follow.
    pub(super) fn first_after(&self, after: &str) -> Option<Vec<u8>> {
        if after.as_bytes() < self.prefix.as_bytes() {
            return Some(self.first());
        }
        match self.folded(after) {
            // The common prefix of `after` sorts at or before it, so all its keys are skipped.
            Some(folded) => self.past_folded(folded),
            None => ObjectKey::new(self.bucket, after).row_prefix().after(),
        }
    }

    /// The first row after all keys that are folded into `folded`.
    pub(super) fn past_folded(&self, folded: &str) -> Option<Vec<u8>> {
        RowPrefix::of_keys_from(self.bucket, folded).after()
    }
}

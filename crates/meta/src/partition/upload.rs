//! The row of an open upload.

use crate::api::encoding;
use crate::api::extension::Extensions;
use crate::api::record::UploadRecord;
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

/// A row of [`Table::Uploads`]: the record, followed by the extensions if there are any. A row
/// without extensions has the encoding of level 1.
pub(super) struct UploadRow {
    pub(super) record: UploadRecord,
    pub(super) extensions: Extensions,
}

impl UploadRow {
    pub(super) fn load(rows: &dyn Rows, key: &[u8]) -> Result<Option<Self>, RowsError> {
        let value = rows.get(Table::Uploads, key)?;
        value.map(|value| Self::decode(key, &value)).transpose()
    }

    /// The rows of a span with their keys, at most `limit`.
    pub(super) fn collect(
        rows: &dyn Rows,
        span: &typed::Span,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Self)>, RowsError> {
        typed::collect_with(rows, Table::Uploads, span, limit, Self::decode)
    }

    pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<Self, RowsError> {
        let (record, extensions) = encoding::decode_with_tail(value)
            .map_err(|source| typed::undecodable(Table::Uploads, key, source))?;
        Ok(Self {
            record,
            extensions: extensions.unwrap_or_default(),
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        match self.extensions.is_empty() {
            true => encoding::encode(&self.record),
            false => encoding::encode(&(&self.record, &self.extensions)),
        }
    }
}

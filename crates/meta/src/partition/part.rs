//! The row of a part of an open upload.

use crate::api::encoding;
use crate::api::extension::{Compressed, Extensions};
use crate::api::record::PartRecord;
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

/// A row of [`Table::Parts`]: the record, followed by its compression if it is compressed. Any
/// other row has the encoding of level 1.
pub(super) struct PartRow {
    pub(super) record: PartRecord,
    pub(super) compressed: Option<Compressed>,
}

impl PartRow {
    pub(super) fn load(rows: &dyn Rows, key: &[u8]) -> Result<Option<Self>, RowsError> {
        let value = rows.get(Table::Parts, key)?;
        value.map(|value| Self::decode(key, &value)).transpose()
    }

    /// The rows of a span with their keys, at most `limit`.
    pub(super) fn collect(
        rows: &dyn Rows,
        span: &typed::Span,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Self)>, RowsError> {
        typed::collect_with(rows, Table::Parts, span, limit, Self::decode)
    }

    pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<Self, RowsError> {
        let (record, compressed) = encoding::decode_with_tail(value)
            .map_err(|source| typed::undecodable(Table::Parts, key, source))?;
        Ok(Self { record, compressed })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        match &self.compressed {
            None => encoding::encode(&self.record),
            Some(compressed) => encoding::encode(&(&self.record, compressed)),
        }
    }

    /// The number of client bytes in the part, given the extensions of its upload.
    pub(super) fn client_len(&self, upload: &Extensions) -> u64 {
        match &self.compressed {
            Some(compressed) => compressed.len,
            None => upload.decrypted_len(self.record.blob.len),
        }
    }
}

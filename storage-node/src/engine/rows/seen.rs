//! Tracks blobs during a full log scan. Most appends start a new blob or extend one, and then need
//! no row lookup.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use enfilade_placement::BlobId;

/// The blobs of a log. Valid only for a scan that started with no rows in the index.
#[derive(Debug, Default)]
pub(crate) struct BlobTracker(HashMap<BlobId, Blob>);

#[derive(Debug)]
struct Blob {
    /// All stored stripes are below this one.
    end: u32,
    /// Whether the blob's row has an owner, or `None` if the row was deleted.
    row: Option<Ownership>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ownership {
    Yes,
    No,
}

/// Tells which lookups an append can skip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AppendHint {
    /// Whether all of its stripes lie beyond the stored ones.
    pub(super) beyond: bool,
    pub(super) row: RowChange,
}

/// How an append changes its blob's row, apart from commit marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowChange {
    /// The row does not exist yet.
    First,
    Nothing,
    /// Unknown: the row must be looked up.
    Perhaps,
}

impl BlobTracker {
    /// Tracks an append of stripes `first..end`.
    pub(super) fn append(
        &mut self,
        blob: BlobId,
        (first, end): (u32, u32),
        owned: bool,
    ) -> AppendHint {
        let owned = if owned { Ownership::Yes } else { Ownership::No };
        let known = match self.0.entry(blob) {
            Entry::Vacant(place) => {
                let row = Some(owned);
                place.insert(Blob { end, row });
                return AppendHint {
                    beyond: true,
                    row: RowChange::First,
                };
            }
            Entry::Occupied(known) => known.into_mut(),
        };
        let beyond = first >= known.end;
        known.end = known.end.max(end);
        let row = match (known.row, owned) {
            (Some(Ownership::Yes), _) | (Some(Ownership::No), Ownership::No) => RowChange::Nothing,
            (Some(Ownership::No), Ownership::Yes) | (None, _) => RowChange::Perhaps,
        };
        if let (Some(row), Ownership::Yes) = (&mut known.row, owned) {
            *row = Ownership::Yes;
        }
        AppendHint { beyond, row }
    }

    /// Tracks the deletion of a blob's row.
    pub(super) fn drop_row(&mut self, blob: BlobId) {
        if let Some(known) = self.0.get_mut(&blob) {
            known.row = None;
        }
    }
}

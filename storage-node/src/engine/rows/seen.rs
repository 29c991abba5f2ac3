//! What a walk from the beginning of a log has met: most appends are to blobs that are new, or go
//! on where they ended, and then no row has to be looked up.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use enfilade_placement::BlobId;

/// The blobs of a log. Only for a walk that began where there were no rows yet.
#[derive(Debug, Default)]
pub(crate) struct BlobTracker(HashMap<BlobId, Blob>);

#[derive(Debug)]
struct Blob {
    /// No stripe from this one on is here.
    end: u32,
    /// Whether there is a row of it, and what it says of the owner.
    row: Option<Ownership>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ownership {
    Yes,
    No,
}

/// What is known of the blob of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AppendHint {
    /// Whether none of the stripes is here.
    pub(super) beyond: bool,
    pub(super) row: RowChange,
}

/// What an append changes in the row of its blob, commit marks aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowChange {
    /// There is none yet.
    First,
    Nothing,
    /// To be looked up.
    Perhaps,
}

impl BlobTracker {
    /// Takes note of an append of stripes from `first` on, up to `end`.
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

    /// Takes note that the row of a blob goes.
    pub(super) fn drop_row(&mut self, blob: BlobId) {
        if let Some(known) = self.0.get_mut(&blob) {
            known.row = None;
        }
    }
}

//! Finds the key that splits a partition into halves of about equal size.
//!
//! A small partition's rows are counted. For a large one, the key range is bisected using the
//! storage's size estimates.

use std::io;
use std::ops::ControlFlow;

use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::partition;
use enfilade_meta::rows::{Rows, Table};
use enfilade_placement::PartitionId;

use super::bootstrap::Range;
use super::store::{RowRange, StateStore};

/// Partitions below this file size are counted exactly: about a million rows, in a second.
const COUNTED_BYTES: u64 = 64 << 20;

/// Maximum number of bisection steps: no key has more bits.
const HALVINGS_MAX: usize = 8 * 1100;

/// Every key has a row in one of these tables; the most representative comes first.
const TOLD_BY: [Table; 3] = [Table::Latest, Table::Versions, Table::Uploads];

/// Estimates a partition's size in files. Recent writes may be missing.
///
/// # Errors
/// When the storage fails.
pub(crate) fn size(store: &dyn StateStore, range: &Range) -> io::Result<u64> {
    let mut bytes = 0u64;
    for table in Table::KEYED {
        let end = range.1.as_ref().map(|end| end.as_bytes().to_vec());
        let rows = RowRange::new(table, range.0.as_bytes().to_vec(), end);
        bytes = bytes.saturating_add(store.size(&rows)?);
    }
    Ok(bytes)
}

/// A partition's key range; `None` if it has no local replica.
///
/// # Errors
/// When the storage fails or holds undecodable data.
pub(crate) fn range(store: &dyn StateStore, group: PartitionId) -> io::Result<Option<Range>> {
    let mut range = None;
    store.read(&mut |rows| {
        let info = partition::read::info(rows, group).map_err(io::Error::other)?;
        range = info.map(|info| (info.start, info.end));
        Ok(())
    })?;
    Ok(range)
}

/// The first key of a partition's second half; `None` if it has fewer than two keys. Blocks.
///
/// # Errors
/// When the storage fails or holds undecodable data.
pub(crate) fn middle(store: &dyn StateStore, group: PartitionId) -> io::Result<Option<RowPrefix>> {
    let Some(range) = range(store, group)? else {
        return Ok(None);
    };
    let large = size(store, &range)? >= COUNTED_BYTES;
    for table in TOLD_BY {
        let row = match large {
            true => halved(store, table, &range)?,
            false => counted(store, table, &range)?,
        };
        let key = row.and_then(|row| RowPrefix::split_row(&row).map(|(key, _)| key.row_prefix()));
        if let Some(at) = key.filter(|at| *at > range.0) {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

fn span(range: &Range) -> (&[u8], Option<&[u8]>) {
    (
        range.0.as_bytes(),
        range.1.as_ref().map(RowPrefix::as_bytes),
    )
}

/// The median row, by counting.
fn counted(store: &dyn StateStore, table: Table, range: &Range) -> io::Result<Option<Vec<u8>>> {
    let (from, to) = span(range);
    let mut middle = None;
    store.read(&mut |rows| {
        let mut all = 0usize;
        let scanned = rows.scan(table, from, to, &mut |_, _| {
            all += 1;
            ControlFlow::Continue(())
        });
        scanned.map_err(io::Error::other)?;
        if all < 2 {
            return Ok(());
        }
        let mut passed = 0;
        let scanned = rows.scan(table, from, to, &mut |key, _| {
            if passed == all / 2 {
                middle = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            passed += 1;
            ControlFlow::Continue(())
        });
        scanned.map_err(io::Error::other)
    })?;
    Ok(middle)
}

/// The first row past about half of the bytes, by bisection.
fn halved(store: &dyn StateStore, table: Table, range: &Range) -> io::Result<Option<Vec<u8>>> {
    let Some((low, high)) = ends(store, table, range)? else {
        return Ok(None);
    };
    let upto = |key: &[u8]| {
        let end = RowPrefix::from_bytes(key.to_vec());
        size(store, &(range.0.clone(), Some(end)))
    };
    let half = upto(&high)? / 2;
    let at = bisect((&low, &high), (half, half / 32), HALVINGS_MAX, upto)?;
    let mut found = None;
    store.read(&mut |rows| {
        found = first(rows, table, &at, span(range).1)?;
        Ok(())
    })?;
    Ok(found)
}

/// Finds a key between two others for which `upto`, the size of the rows before a key, is within
/// `error` of `goal`. Returns the last key tried if there is none.
pub(super) fn bisect(
    (low, high): (&[u8], &[u8]),
    (goal, error): (u64, u64),
    halvings_max: usize,
    upto: impl Fn(&[u8]) -> io::Result<u64>,
) -> io::Result<Vec<u8>> {
    let (mut low, mut high, mut at) = (low.to_vec(), high.to_vec(), high.to_vec());
    for _ in 0..halvings_max {
        let Some(between) = between(&low, &high) else {
            break;
        };
        let bytes = upto(&between)?;
        at.clone_from(&between);
        if bytes.abs_diff(goal) <= error {
            break;
        }
        match bytes < goal {
            true => low = between,
            false => high = between,
        }
    }
    Ok(at)
}

/// The first and the last row of a range.
fn ends(
    store: &dyn StateStore,
    table: Table,
    range: &Range,
) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
    let (from, to) = span(range);
    let mut ends = None;
    store.read(&mut |rows| {
        let end = to.unwrap_or(&[0xff; 9]);
        let last = rows.last(table, from, end).map_err(io::Error::other)?;
        let first = first(rows, table, from, to)?;
        ends = first.zip(last.map(|(key, _)| key));
        Ok(())
    })?;
    Ok(ends)
}

fn first(
    rows: &dyn Rows,
    table: Table,
    from: &[u8],
    to: Option<&[u8]>,
) -> io::Result<Option<Vec<u8>>> {
    let mut first = None;
    let scanned = rows.scan(table, from, to, &mut |key, _| {
        first = Some(key.to_vec());
        ControlFlow::Break(())
    });
    scanned.map_err(io::Error::other)?;
    Ok(first)
}

/// The midpoint of two byte strings read as fractions; `None` if they are too close.
fn between(low: &[u8], high: &[u8]) -> Option<Vec<u8>> {
    let len = low.len().max(high.len()) + 1;
    let byte = |bytes: &[u8], index: usize| u16::from(bytes.get(index).copied().unwrap_or(0));
    let mut sum = vec![0u16; len];
    let mut carry = 0;
    for index in (0..len).rev() {
        let digit = byte(low, index) + byte(high, index) + carry;
        (sum[index], carry) = (digit & 0xff, digit >> 8);
    }
    let mut half = Vec::with_capacity(len);
    for digit in sum {
        let whole = (carry << 8) | digit;
        half.push(u8::try_from(whole >> 1).unwrap_or(u8::MAX));
        carry = whole & 1;
    }
    // Keep the shortest prefix that lies strictly between the two.
    let apart = (0..len).find(|index| half[..=*index] > *low && half[..=*index] < *high)?;
    half.truncate(apart + 1);
    Some(half)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{any, prop_assert, proptest};

    use super::*;

    proptest! {
        #[test]
        fn what_is_between_two_keys_is_greater_than_one_and_less_than_the_other(
            a in vec(any::<u8>(), 0..6), b in vec(any::<u8>(), 0..6)
        ) {
            let (low, high) = (a.clone().min(b.clone()), a.max(b));
            match between(&low, &high) {
                Some(between) => prop_assert!(low < between && between < high, "{between:?}"),
                // Only what differs by less than one more digit.
                None => {
                    let rest = high.strip_prefix(low.as_slice());
                    let near = rest.is_some_and(|rest| rest.iter().all(|byte| *byte == 0));
                    prop_assert!(near, "{low:?} {high:?}");
                }
            }
        }
    }
}

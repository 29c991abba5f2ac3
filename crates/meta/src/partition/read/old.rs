//! Long-overdue garbage, usually because a member is absent or the volume no longer exists.

use enfilade_placement::{PartitionId, VolumeId};

use crate::partition::keys::{Kind, Side};
use crate::partition::state::{self, Garbage};
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

/// Examines up to `limit` volumes after `after`, and returns, in order, those with a dead blob at
/// least `age_ms` old in partition time. Also returns the last volume examined, or `None` at the
/// end.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn old_garbage(
    rows: &dyn Rows,
    group: PartitionId,
    after: Option<VolumeId>,
    age_ms: u64,
    limit: usize,
) -> Result<(Vec<VolumeId>, Option<VolumeId>), RowsError> {
    let side = Side::new(group);
    let now = state::clock(rows, side)?.now;
    let (mut found, mut last) = (Vec::new(), after);
    for _ in 0..limit {
        let (all, end) = side.all(Kind::Garbage);
        let from = last.map_or(all, |last| side.garbage(last, u64::MAX));
        // A volume's first entry is its oldest.
        let span = (from, end);
        let Some((key, garbage)) = typed::collect::<Garbage>(rows, Table::Side, &span, 1)?.pop()
        else {
            return Ok((found, None));
        };
        let Some((volume, _)) = Side::garbage_id(&key) else {
            return Err(typed::broken(Table::Side, &key, "no volume"));
        };
        if garbage.since.0.saturating_add(age_ms) <= now.0 {
            found.push(volume);
        }
        last = Some(volume);
    }
    Ok((found, last))
}

/// The sequence numbers of up to `limit` dead blobs of a volume.
///
/// # Errors
/// When rows cannot be read.
pub fn garbage_numbers(
    rows: &dyn Rows,
    group: PartitionId,
    volume: VolumeId,
    limit: usize,
) -> Result<Vec<u64>, RowsError> {
    let span = Side::new(group).garbage_after(volume, 0);
    let keys = typed::keys(rows, Table::Side, &span, limit)?;
    let number = |key: &Vec<u8>| Side::garbage_id(key).map(|(_, number)| number);
    Ok(keys.iter().filter_map(number).collect())
}

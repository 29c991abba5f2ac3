//! Advances partition time and performs a bounded amount of the work that is due.

use crate::api::command::GroupTime;
use crate::partition::keys::{Kind, Side};
use crate::partition::{content, state};
use crate::rows::{RowsError, Table, Txn};
use crate::typed;

use super::bucket::go_on_aborting;

/// Rows expired per tick; may be exceeded by the rows of one version. While more are due, the
/// leader ticks on every pass of its control loop, several times per second. That outpaces the
/// group's commits, each of which adds one expiring row.
pub(in crate::partition) const EXPIRED_MAX: usize = 20_000;

pub(in crate::partition) fn apply(
    txn: &mut Txn<'_>,
    side: Side,
    elapsed_ms: u64,
) -> Result<(), RowsError> {
    let mut clock = state::clock(txn, side)?;
    clock.now = GroupTime(clock.now.0.saturating_add(elapsed_ms));
    let span = side.expired(clock.expired, clock.now);
    let due = typed::keys(txn, Table::Side, &span, EXPIRED_MAX)?;
    let mut all = due.len() < EXPIRED_MAX;
    let (mut reached, mut rows) = (clock.expired, 0);
    for entry in due {
        if rows >= EXPIRED_MAX {
            all = false;
            break;
        }
        let Some((until, target)) = side.expiry_target(&entry) else {
            return Err(typed::broken(Table::Side, &entry, "not an expiry entry"));
        };
        reached = until;
        rows += 1 + content::forget(txn, side, &target)?;
        txn.delete(Table::Side, target);
        txn.delete(Table::Side, entry);
    }
    // Expiry entries are always added for a future time, so none appear below this.
    clock.expired = if all { clock.now } else { reached };
    typed::store(txn, Table::Side, side.single(Kind::Clock), &clock);
    go_on_aborting(txn, side)
}

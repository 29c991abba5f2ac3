//! Advances the stamp counter of a copied cluster (PROTOCOLS 4).

use crate::api::command::{KeyReply, Outcome};
use crate::partition::keys::{Kind, Side};
use crate::partition::state;
use crate::rows::{RowsError, Table, Txn};
use crate::typed;

pub(in crate::partition) fn apply(
    txn: &mut Txn<'_>,
    side: Side,
    count: u64,
) -> Result<Outcome, RowsError> {
    let last = state::counter(txn, side, Kind::Stamp)?.saturating_add(count);
    typed::store(txn, Table::Side, side.single(Kind::Stamp), &last);
    Ok(Ok(KeyReply::Done))
}

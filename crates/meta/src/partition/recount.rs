//! Recounts the usage of buckets and remotes from a partition's own rows.
//!
//! Counters stay with the parent in a split, so they add up only among states of one moment. A
//! restore may load each range from another moment (PROTOCOLS 9).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use enfilade_placement::{BucketId, PartitionId};

use crate::api::key::RowPrefix;
use crate::api::query::Usage;
use crate::partition::copies::{self, RemoteCounts};
use crate::partition::keyed::{signed, version_usage};
use crate::partition::keys::{Kind, Side};
use crate::partition::part::PartRow;
use crate::partition::upload::UploadRow;
use crate::partition::{outbox, state};
use crate::rows::{Rows, RowsError, Table, Txn};
use crate::typed::{self, Span};

/// Replaces the counters of `group`. It reads every version, upload and part in its range.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn recount(txn: &mut Txn<'_>, group: PartitionId) -> Result<(), RowsError> {
    let side = Side::new(group);
    let Some(range) = state::range(txn, side)? else {
        return Ok(());
    };
    let (buckets, remotes) = count(txn, &range.cut((Vec::new(), None)))?;
    for kind in [Kind::Usage, Kind::Remote] {
        for key in typed::keys(txn, Table::Side, &side.all(kind), usize::MAX)? {
            txn.delete(Table::Side, key);
        }
    }
    for (bucket, usage) in buckets {
        if usage != Usage::default() {
            typed::store(txn, Table::Side, side.bucket(Kind::Usage, bucket), &usage);
        }
    }
    for (remote, usage) in remotes {
        outbox::count_remote(txn, side, remote, usage)?;
    }
    Ok(())
}

fn count(
    rows: &dyn Rows,
    span: &Span,
) -> Result<(BTreeMap<BucketId, Usage>, RemoteCounts), RowsError> {
    let mut buckets = BTreeMap::<_, Usage>::new();
    let mut remotes = RemoteCounts::new();
    for table in [Table::Latest, Table::Versions, Table::Uploads, Table::Parts] {
        typed::scan(rows, table, span, &mut |key, value| {
            let Some((at, _)) = RowPrefix::split_row(key) else {
                return Err(typed::broken(table, key, "no object key"));
            };
            let usage = buckets.entry(at.bucket).or_default();
            match table {
                Table::Uploads => {
                    let upload = UploadRow::decode(key, value)?;
                    usage.uploads += i64::from(!upload.extensions.is_staging());
                }
                Table::Parts => *usage += part_usage(rows, key, value)?,
                _ => {
                    let record = typed::decode(table, key, value)?;
                    copies::tally(&mut remotes, &record, 1);
                    *usage += version_usage(&record, table == Table::Latest, 1);
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok((buckets, remotes))
}

/// A part's key is that of its upload, followed by its number. Staged parts do not count.
fn part_usage(rows: &dyn Rows, key: &[u8], value: &[u8]) -> Result<Usage, RowsError> {
    let (upload, _) = key.split_at(key.len().saturating_sub(size_of::<u16>()));
    let upload = UploadRow::load(rows, upload)?;
    let Some(upload) = upload.filter(|upload| !upload.extensions.is_staging()) else {
        return Ok(Usage::default());
    };
    Ok(Usage {
        parts: 1,
        part_bytes: signed(PartRow::decode(key, value)?.client_len(&upload.extensions)),
        ..Usage::default()
    })
}

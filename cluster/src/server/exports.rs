//! Exports of a group's rows, for backups (PROTOCOLS 9).
//!
//! An export reads one storage snapshot on its own thread, at the pace of the client's requests. It
//! buffers a few parts and holds nothing that blocks the group. The client chooses the export's id
//! and may request the last part again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::Result;
use enfilade_meta::api::encoding::encode;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::restore::{ExportHead, ExportPart, ExportQuery};
use enfilade_meta::backup::POSITION_TABLE;
use enfilade_meta::rows::Table;
use enfilade_placement::{PartitionId, RequestId};
use parking_lot::Mutex;

use super::MetadataService;
use crate::backup::verdict::LogPosition;
use crate::backup::writes::{SEARCHED, last_write};
use crate::raft::bootstrap::range_of;
use crate::raft::snapshot::Export;

/// Maximum number of concurrent exports, each of which buffers a few MiB.
const EXPORTS_MAX: usize = 4;

/// Idle timeout. An abandoned export pins a snapshot, and with it space on the metadata device.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The open exports.
#[derive(Default)]
pub(super) struct Exports(Mutex<BTreeMap<RequestId, ExportSession>>);

struct ExportSession {
    asked: Duration,
    /// Whether all parts were sent. A finished export buffers nothing and only serves retries.
    ended: bool,
    work: Arc<tokio::sync::Mutex<ExportCursor>>,
}

struct ExportCursor {
    group: PartitionId,
    export: Export,
    /// The row of [`POSITION_TABLE`], until it is sent.
    position: Option<Vec<u8>>,
    /// The number and content of the last part sent.
    last: (u64, ExportPart),
}

impl Exports {
    fn find(&self, id: RequestId, now: Duration) -> Option<Arc<tokio::sync::Mutex<ExportCursor>>> {
        let mut open = self.0.lock();
        let one = open.get_mut(&id)?;
        one.asked = now;
        Some(Arc::clone(&one.work))
    }

    fn begin(&self, id: RequestId, now: Duration, work: ExportCursor) -> Result<()> {
        let mut open = self.0.lock();
        let under_way = open.values().filter(|one| !one.ended);
        if under_way.count() >= EXPORTS_MAX {
            let text = format!("{EXPORTS_MAX} backups are already running; retry later");
            return Err(MetadataError::Unavailable(text));
        }
        let work = Arc::new(tokio::sync::Mutex::new(work));
        let ended = false;
        open.insert(
            id,
            ExportSession {
                asked: now,
                ended,
                work,
            },
        );
        Ok(())
    }

    fn end(&self, id: RequestId) {
        if let Some(one) = self.0.lock().get_mut(&id) {
            one.ended = true;
        }
    }

    /// Aborts all exports; their clients must start over. An open export keeps the storage from
    /// being reopened.
    pub(super) fn break_off(&self) {
        self.0.lock().clear();
    }

    /// Drops the exports whose idle timeout has expired.
    pub(super) fn sweep(&self, now: Duration) {
        let mut open = self.0.lock();
        open.retain(|_, one| now.saturating_sub(one.asked) < IDLE_MAX);
    }
}

impl MetadataService {
    /// Returns the requested part of a group's rows, starting the export at part 0.
    pub(super) async fn export(
        &self,
        group: PartitionId,
        query: &ExportQuery,
    ) -> Result<ExportPart> {
        let now = self.0.env.clock.now();
        if let Some(work) = self.0.exports.find(query.export, now) {
            let part = work.lock().await.part(query.part).await?;
            if part == ExportPart::End {
                self.0.exports.end(query.export);
            }
            return Ok(part);
        }
        if query.part > 0 {
            let text = "unknown or expired export; restart the export of this group".to_owned();
            return Err(MetadataError::Invalid(text));
        }
        let (head, work) = self.begin_export(group, query).await?;
        self.0.exports.begin(query.export, now, work)?;
        Ok(head)
    }

    async fn begin_export(
        &self,
        id: PartitionId,
        query: &ExportQuery,
    ) -> Result<(ExportPart, ExportCursor)> {
        let failed = |error: std::io::Error| MetadataError::Unavailable(error.to_string());
        let group = self.group(id)?;
        // Include every write acknowledged before this point.
        group.linearize().await?;
        let export = group.export().await.map_err(failed)?;
        let empty = || MetadataError::Unavailable(format!("group {id} has no rows yet"));
        let (export, (term, index)) = export.ok_or_else(empty)?;

        let recent = move || group.applied_from(index.saturating_sub(SEARCHED), index);
        let recent = enfilade_meta::env::spawn_blocking(recent).await;
        let recent = recent
            .map_err(|error| failed(error.into()))?
            .map_err(failed)?;
        let end = LogPosition::new(term, index);
        let position = Some(encode(&[end, last_write(id, &recent, end)]));
        let (start, end) = range_of(&export.ranges).unwrap_or_default();
        if query.at.as_ref().is_some_and(|at| *at != start) {
            let text = format!("partition {id} does not start at the requested key");
            return Err(MetadataError::StaleRoute(text));
        }
        let identity = self.0.peers.identity();
        let head = ExportPart::Begin(ExportHead {
            cluster: identity.cluster,
            incarnation: identity.incarnation,
            group: id,
            start,
            end,
        });
        let work = ExportCursor {
            group: id,
            export,
            position,
            last: (0, head.clone()),
        };
        Ok((head, work))
    }
}

impl ExportCursor {
    async fn part(&mut self, number: u64) -> Result<ExportPart> {
        let (last, part) = &self.last;
        if number == *last {
            return Ok(part.clone());
        }
        if number != last + 1 || *part == ExportPart::End {
            let text = format!("part {number} does not follow part {last} of an export");
            return Err(MetadataError::Invalid(text));
        }
        let part = self.next().await?;
        self.last = (number, part.clone());
        Ok(part)
    }

    async fn next(&mut self) -> Result<ExportPart> {
        if let Some(position) = self.position.take() {
            let rows = vec![(Vec::new(), position)];
            return Ok(ExportPart::Rows {
                table: POSITION_TABLE,
                rows,
            });
        }
        loop {
            let stopped = || MetadataError::Invalid("the export reader stopped early".to_owned());
            let rows = self.export.rows.recv().await.ok_or_else(stopped)?;
            let rows = rows.map_err(|error| MetadataError::Invalid(error.to_string()))?;
            let Some((range, rows)) = rows else {
                return Ok(ExportPart::End);
            };
            let range = usize::try_from(range).ok();
            let range = range.and_then(|range| self.export.ranges.get(range));
            let Some(range) = range else { continue };
            // Skip rows copied for a pending split; they are useless outside this group.
            let own = range.from.starts_with(&self.group.get().to_be_bytes());
            if range.table() == Some(Table::Side) && !own {
                continue;
            }
            let table = range.table;
            return Ok(ExportPart::Rows { table, rows });
        }
    }
}

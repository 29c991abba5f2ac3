//! Exports the rows and the commands of a group for a backup (PROTOCOLS 9).

use std::io;
use std::sync::Arc;

use enfilade_meta::api::encoding::decode;
use enfilade_meta::backup::changes::{Place, Range};
use enfilade_meta::partition;
use enfilade_placement::PartitionId;
use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;

use super::Group;
use crate::raft::snapshot::{self, Export};
use crate::raft::store::{RowRange, RowSink};
use crate::raft::types::{Entry, Position};

/// The bytes of a part of the rows, and of the commands.
const PART_BYTES: usize = 1 << 20;

/// The most entries that are read at once.
const PART_ENTRIES: u64 = 4096;

/// An applied entry: its index, its term, and its command unless it is Raft's own.
pub(crate) type Applied = (u64, u64, Option<bytes::Bytes>);

impl Group {
    /// Streams the rows from a storage snapshot taken during this call, so the group keeps running.
    /// `None` if the replica has no rows yet.
    ///
    /// # Errors
    /// When the storage fails.
    pub(crate) async fn export(&self) -> io::Result<Option<(Export, (u64, u64))>> {
        // Not held during the export: later replacements are invisible to the snapshot.
        drop(self.state.hold()?);
        let exported = snapshot::export(self.id, Arc::clone(&self.rows)).await?;
        Ok(exported.and_then(|(meta, export)| {
            let id = meta.last_log_id?;
            Some((export, (id.leader_id.term, id.index)))
        }))
    }

    /// Takes a snapshot, passes its place in the log and its rows' ranges to `begin`, and then the
    /// rows to `sink` if that returns true. Does nothing if the replica has no rows yet. Blocks.
    pub(crate) fn read_all(
        &self,
        begin: &mut dyn FnMut(Place, &[RowRange]) -> io::Result<bool>,
        sink: &mut RowSink<'_>,
    ) -> io::Result<()> {
        let mut own = Some(self.state.hold()?);
        let mut begin = |rows: &dyn enfilade_meta::rows::Rows, position: Option<bytes::Bytes>| {
            own = None;
            let position = position.map(|bytes| decode::<Position>(&bytes)).transpose();
            let position = position.map_err(io::Error::other)?.unwrap_or_default();
            let Some(applied) = position.applied else {
                return Ok(Vec::new());
            };
            let info = match self.id {
                PartitionId::ROOT => None,
                id => partition::read::info(rows, id).map_err(io::Error::other)?,
            };
            let place = Place {
                index: applied.index,
                term: applied.leader_id.term,
                range: info.map(Range::from).unwrap_or_default(),
            };
            let ranges = snapshot::ranges_of(self.id, rows)?;
            Ok(if begin(place, &ranges)? {
                ranges
            } else {
                Vec::new()
            })
        };
        self.rows.export(self.id, PART_BYTES, &mut begin, sink)
    }

    /// The last applied entry and the range after it; `None` if there is none. Blocks.
    pub(crate) fn place(&self) -> io::Result<Option<Place>> {
        let mut found = None;
        let mut begin = |place, _: &[RowRange]| {
            found = Some(place);
            Ok(false)
        };
        self.read_all(&mut begin, &mut |_, _| std::ops::ControlFlow::Break(()))?;
        Ok(found)
    }

    /// Some entries from `from` up to the applied index `last`. If the first were purged, the
    /// result begins later or is empty. Blocks.
    pub(crate) fn applied_from(&self, from: u64, last: u64) -> io::Result<Vec<Applied>> {
        if from > last {
            return Ok(Vec::new());
        }
        let to = (last + 1).min(from + PART_ENTRIES);
        let entries = self.log.read_unsaved(from, to, PART_BYTES)?;
        Ok(entries.into_iter().map(applied).collect())
    }
}

pub(crate) fn applied(entry: Entry) -> Applied {
    let id = entry.log_id();
    let command = match entry.payload {
        EntryPayload::Normal(command) => Some(command.bytes),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    };
    (id.index, id.leader_id.term, command)
}

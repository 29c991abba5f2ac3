//! Exports all rows of a group for a backup (PROTOCOLS 9).

use std::io;
use std::sync::Arc;

use super::Group;
use crate::raft::snapshot::{self, Export};

impl Group {
    /// Streams the rows from a storage snapshot taken during this call, so the group keeps running.
    /// `None` if the replica has no rows yet.
    ///
    /// # Errors
    /// When the storage fails.
    pub(crate) async fn export(&self) -> io::Result<Option<Export>> {
        // Not held during the export: later replacements are invisible to the snapshot.
        drop(self.state.hold()?);
        let exported = snapshot::export(self.id, Arc::clone(&self.rows)).await?;
        Ok(exported.map(|(_, export)| export))
    }
}

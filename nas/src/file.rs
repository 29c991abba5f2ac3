//! A file that is open or in transition, and the steps that let a client change it.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::sync::{Arc, Weak};

use fuser::BackingId;
use parking_lot::Mutex;
use rustix::io::Errno;

use crate::backing::FileId;
use crate::mark::{Mark, State, now_ms};
use crate::stream::Stream;
use crate::volume::Volume;

type Table = Mutex<HashMap<FileId, Weak<Active>>>;

/// A file in use.
pub(crate) struct Active {
    pub(crate) id: FileId,
    /// Held during an upload, a migration or a recall.
    pub(crate) transition: Mutex<()>,
    /// Held while the mark changes, and never during a request to the cluster.
    pub(crate) state: Mutex<Open>,
    table: Arc<Table>,
}

#[derive(Default)]
pub(crate) struct Open {
    pub(crate) opens: u32,
    pub(crate) writers: u32,
    /// Counts the permissions to write, so that a transition notices one.
    pub(crate) changes: u64,
    /// Whether the mark is known to be durably resident.
    pub(crate) is_resident: bool,
    pub(crate) reader: Option<Arc<File>>,
    pub(crate) writer: Option<Arc<File>>,
    /// The first open decides on passthrough, and that holds until the last close.
    pub(crate) passthrough: Option<Arc<BackingId>>,
    /// Set while the file is an open stub.
    pub(crate) stream: Option<Arc<Stream>>,
    /// The kernel reports a failed writeback once, and all opens share one descriptor.
    pub(crate) sync_error: Option<i32>,
}

/// The files in use.
#[derive(Default)]
pub(crate) struct Files(Arc<Table>);

impl Files {
    pub(crate) fn get(&self, id: FileId) -> Arc<Active> {
        let mut table = self.0.lock();
        table.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let active = Arc::new(Active {
                id,
                transition: Mutex::default(),
                state: Mutex::default(),
                table: Arc::clone(&self.0),
            });
            table.insert(id, Arc::downgrade(&active));
            active
        })
    }

    pub(crate) fn all(&self) -> Vec<Arc<Active>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        if table
            .get(&self.id)
            .is_some_and(|one| one.strong_count() == 0)
        {
            table.remove(&self.id);
        }
    }
}

impl Volume {
    /// Makes a file durably resident, before anything changes its data. It must not be a stub.
    pub(crate) fn permit_write(&self, id: FileId, open: &mut Open, file: &File) -> io::Result<()> {
        if self.nodes.is_replaced(id) {
            return Err(Errno::STALE.into());
        }
        open.changes += 1;
        if !open.is_resident {
            if let Some(mark) = Mark::read(file)?.filter(|mark| mark.state != State::Resident) {
                mark.with(State::Resident).write(file)?;
                // If the mark may not be durable, the next attempt must sync again.
                file.sync_all().inspect_err(|_| drop(mark.write(file)))?;
            }
            open.is_resident = true;
        }
        self.pending.add(id, self.nodes.place(id), now_ms());
        Ok(())
    }
}

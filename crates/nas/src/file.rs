//! A file that is open or in transition, and the steps that let a client change its data.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use fuser::BackingId;
use parking_lot::{Condvar, Mutex};
use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::bug::Bug;
use crate::filesystem::{FileId, Handle};
use crate::heirs::Unprotected;
use crate::mark::{Mark, State};
use crate::stream::Stream;
use crate::usage::Usage;
use crate::volume::Volume;

type Table = Mutex<HashMap<FileId, Weak<Active>>>;

/// A file in use.
pub(crate) struct Active {
    pub(crate) id: FileId,
    /// Held during an upload, a migration or a recall.
    pub(crate) transition: Mutex<()>,
    /// Whether the transition is a recall, for which the freeing of space must not wait.
    pub(crate) is_recalling: AtomicBool,
    /// The bytes that a running recall has written. They stay while this is locked.
    pub(crate) recalled: Mutex<Option<u64>>,
    pub(crate) has_advanced: Condvar,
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
    pub(crate) reader: Option<Handle>,
    pub(crate) writer: Option<Handle>,
    /// The first open decides on passthrough, and that holds until the last close.
    pub(crate) passthrough: Option<Arc<BackingId>>,
    /// Set while the file is an open stub.
    pub(crate) stream: Option<Arc<Stream>>,
    /// Whether anyone but a scanner has opened it for reading.
    pub(crate) has_user: bool,
    /// The kernel reports a failed writeback once, and all opens share one descriptor.
    pub(crate) sync_error: Option<i32>,
}

/// A client's open of a file.
#[derive(Clone)]
pub(crate) struct Opened {
    pub(crate) active: Arc<Active>,
    pub(crate) writes: bool,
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
                is_recalling: AtomicBool::default(),
                recalled: Mutex::default(),
                has_advanced: Condvar::new(),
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

impl Active {
    pub(crate) fn set_recalled(&self, bytes: Option<u64>) {
        *self.recalled.lock() = bytes;
        self.has_advanced.notify_all();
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
    /// Opens a file for a client. The first open may register it for passthrough.
    pub(crate) fn open(
        &self,
        id: FileId,
        writes: bool,
        register: impl FnOnce(&Handle) -> Option<BackingId>,
    ) -> io::Result<Opened> {
        let active = self.files.get(id);
        let mut open = active.state.lock();
        if writes {
            self.check_writable(id)?;
        }
        let reader = match &open.reader {
            Some(reader) => Arc::clone(reader),
            None => self.reopen(id, OFlags::RDONLY)?,
        };
        let stream = match open.opens {
            0 => Mark::of_stub(&reader)?.map(|mark| Stream::new(mark.object)),
            _ => open.stream.clone(),
        };
        match &stream {
            Some(stream) if reader.stat()?.size != stream.object.size => {
                return Err(Errno::IO.into());
            }
            None if writes => self.permit_write(id, &mut open, &reader)?,
            _ => {}
        }
        // A mapping of a stub with passthrough would read zeros.
        if open.opens == 0 && stream.is_none() {
            open.passthrough = register(&reader).map(Arc::new);
        }
        (open.reader, open.stream) = (Some(reader), stream);
        open.opens += 1;
        open.writers += u32::from(writes);
        drop(open);
        Ok(Opened { active, writes })
    }

    pub(crate) fn close(&self, Opened { active, writes }: &Opened) {
        let mut open = active.state.lock();
        open.opens -= 1;
        open.writers -= u32::from(*writes);
        if *writes && open.is_resident {
            self.pending.add(active.id, None, self.clock.now_ms());
        }
        if open.writers == 0 {
            open.writer = None;
            if let Some(file) = open.reader.as_ref().filter(|_| *writes) {
                self.writer_left(file);
            }
        }
        if open.opens > 0 {
            return;
        }
        let (reader, stream) = (open.reader.take(), open.stream.take());
        (open.passthrough, open.sync_error) = (None, None);
        let has_user = std::mem::take(&mut open.has_user);
        if let Some((reader, stream)) = reader.zip(stream) {
            stream.close(None);
            if has_user && stream.is_mostly_read() {
                self.note_whole_read((active.id, &reader));
            }
        }
    }

    /// The descriptor with which to write an open file; `None` while it is a stub.
    pub(crate) fn writable(&self, active: &Active) -> io::Result<Option<Handle>> {
        self.check_fence()?;
        let mut open = active.state.lock();
        if open.stream.is_some() {
            return Ok(None);
        }
        let writer = match &open.writer {
            Some(writer) => Arc::clone(writer),
            None => self.reopen(active.id, OFlags::RDWR)?,
        };
        if !open.is_resident {
            self.permit_write(active.id, &mut open, &writer)?;
        }
        Ok(Some(Arc::clone(open.writer.insert(writer))))
    }

    /// Sets a file's size, after `recall` if it is a stub that keeps some data.
    pub(crate) fn resize(
        &self,
        id: FileId,
        size: u64,
        recall: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let active = self.files.get(id);
        loop {
            let mut open = active.state.lock();
            self.check_writable(id)?;
            let file = self.reopen(id, OFlags::RDWR)?;
            let Some(stub) = Mark::of_stub(&file)? else {
                self.permit_write(id, &mut open, &file)?;
                return file.set_len(size);
            };
            if stub.object.size == size {
                let mtime = self.clock.now();
                return Mark { mtime, ..stub }.write(&file);
            }
            drop((file, open));
            // Emptying would have to wait for a running recall in any case.
            match size > 0
                || active
                    .is_recalling
                    .load(std::sync::atomic::Ordering::SeqCst)
            {
                true => recall()?,
                false => self.empty_stub(id)?,
            }
        }
    }

    fn check_writable(&self, id: FileId) -> io::Result<()> {
        match self.nodes.is_replaced(id) {
            true => Err(Errno::STALE.into()),
            false => self.check_fence(),
        }
    }

    /// Makes a file durably resident, before anything changes its data. It must not be a stub.
    fn permit_write(&self, id: FileId, open: &mut Open, file: &Handle) -> io::Result<()> {
        self.check_writable(id)?;
        open.changes += 1;
        let now_ms = self.clock.now_ms();
        if !open.is_resident {
            if let Some(mark) = Mark::read(file)?.filter(|mark| mark.state != State::Resident) {
                Usage::keep_ctime(file);
                // A full disk must not prevent a truncation.
                let _ = Unprotected::new(now_ms).write(file);
                mark.with(State::Resident).write(file)?;
                if !Bug::WritesBeforeMarkIsDurable.is_injected() {
                    // If the mark may not be durable, the next attempt must sync again.
                    file.sync().inspect_err(|_| drop(mark.write(file)))?;
                }
            }
            open.is_resident = true;
        }
        self.pending.add(id, self.nodes.place(id), now_ms);
        Ok(())
    }

    /// Opens a file, also one without links that a client still uses.
    pub(crate) fn reopen(&self, id: FileId, flags: OFlags) -> io::Result<Handle> {
        match self.nodes.get(id.inode) {
            Some((known, Some(kept))) if known == id => kept.reopen(flags),
            _ => self.backing.open(id, flags),
        }
    }
}

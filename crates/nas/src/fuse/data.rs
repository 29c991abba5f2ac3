//! Open files. The kernel reads and writes those with passthrough itself.
//!
//! The kernel locks a file during a write or a truncation. A rename of it then waits, with its
//! folder and all moves between folders locked. A recall therefore waits in OPEN where it can, and
//! otherwise gives way.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use bytes::Bytes;
use fuser::{BackingId, FileHandle, FopenFlags, OpenAccMode, OpenFlags, ReplyData, Whence};
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use super::{Mount, respond};
use crate::backing::Place;
use crate::file::Opened;
use crate::filesystem::{FileId, Handle, linux};
use crate::mark::Mark;
use crate::stream::Stream;
use crate::volume::Volume;

/// A recall under a file's lock tests this often whether its folder is locked for this long.
const PROBE: Duration = Duration::from_secs(1);

/// A read waits for a running recall that is at most so many bytes away, and for this long.
const NEAR: u64 = 16 << 20;
const NEAR_WAIT: Duration = Duration::from_secs(10);

/// Without `FOPEN_KEEP_CACHE`: writes with passthrough leave stale pages in the cache of the node.
pub(super) const FLAGS: FopenFlags = FopenFlags::empty();

/// A handle, and the backing file if the kernel is to use that.
pub(super) type Granted = (FileHandle, Option<Arc<BackingId>>);

/// Whether an open is about to change a part of the file. Many programs open for reading and
/// writing but only read, and `touch` asks not to wait.
pub(super) fn will_write(flags: OpenFlags) -> bool {
    let appends = flags.acc_mode() == OpenAccMode::O_RDWR && flags.0 & libc::O_APPEND != 0;
    (appends || flags.acc_mode() == OpenAccMode::O_WRONLY)
        && flags.0 & (libc::O_TRUNC | libc::O_NONBLOCK) == 0
}

/// Recalls a stub for a client. Any failure but a lack of space is `EIO`.
pub(super) fn recall(volume: &Volume, id: FileId) -> io::Result<()> {
    volume.recall(id).map_err(|error| {
        volume.report("recall", &error);
        match error.downcast_ref().and_then(io::Error::raw_os_error) {
            Some(libc::ENOSPC) => Errno::NOSPC.into(),
            _ => Errno::IO.into(),
        }
    })
}

/// Writes as much as fits.
pub(super) fn write(file: &File, data: &[u8], offset: u64, flags: OpenFlags) -> io::Result<u32> {
    let mut len = file.write_at(data, offset)?;
    // The kernel takes a short write of dirty pages for a whole one.
    while len < data.len() {
        len += file.write_at(&data[len..], offset + len as u64)?;
    }
    if flags.0 & libc::O_DSYNC != 0 {
        file.sync_data()?;
    }
    Ok(len as u32)
}

impl Mount {
    pub(super) fn handle(&self, handle: FileHandle) -> io::Result<Opened> {
        let opened = self.handles.read().get(&handle.0).cloned();
        Ok(opened.ok_or(Errno::BADF)?)
    }

    pub(super) fn is_stub(&self, node: fuser::INodeNo) -> bool {
        let mark = self.reach(node).and_then(|(_, file)| Mark::of_stub(&file));
        matches!(mark, Ok(Some(_)))
    }

    /// Opens a file for the user `user`, and empties it if the flags say so.
    pub(super) fn open(
        &self,
        id: FileId,
        (flags, user): (OpenFlags, u32),
        register: impl FnOnce(&File) -> io::Result<BackingId>,
    ) -> io::Result<Granted> {
        let register = |file: &Handle| {
            let is_offered = self.has_passthrough.load(Relaxed);
            is_offered.then(|| register(linux::file(file)).ok())?
        };
        let writes = flags.acc_mode() != OpenAccMode::O_RDONLY;
        let opened = self.volume.open(id, writes, register)?;
        if flags.0 & libc::O_TRUNC != 0 {
            let emptied = self.empty(id, user);
            emptied.inspect_err(|_| self.volume.close(&opened))?;
        }
        let open = opened.active.state.lock();
        let (passthrough, stream) = (open.passthrough.clone(), open.stream.clone());
        drop(open);
        if flags.acc_mode() != OpenAccMode::O_WRONLY {
            self.volume.note_open(&opened, user);
            stream.inspect(|it| self.volume.follow_frames(&self.routes, id, Arc::clone(it)));
        }
        let number = self.next_handle.fetch_add(1, Relaxed);
        self.handles.write().insert(number, opened);
        Ok((FileHandle(number), passthrough))
    }

    fn empty(&self, id: FileId, user: u32) -> io::Result<()> {
        let volume = &self.volume;
        let file = volume.reopen(id, rustix::fs::OFlags::PATH)?;
        volume.resize(id, 0, &|| recall(volume, id))?;
        volume.changed();
        // The daemon's own truncation keeps the set-id bits, which a user's clears.
        let mode = file.stat()?.mode;
        let cleared = mode & if mode & 0o010 == 0 { 0o4000 } else { 0o6000 };
        match user != 0 && cleared != 0 {
            true => volume.visibly((id, &file), || file.set_mode(mode & !cleared)),
            false => Ok(()),
        }
    }

    pub(super) fn close(&self, handle: FileHandle) {
        let opened = self.handles.write().remove(&handle.0);
        if let Some(opened) = opened {
            let stream = opened.active.state.lock().stream.clone();
            stream.inspect(|stream| stream.close(Some(handle.0)));
            self.volume.close(&opened);
        }
    }

    /// The descriptor of an open file, and its stream if it is a stub.
    fn source(&self, handle: FileHandle) -> io::Result<(Handle, Option<Arc<Stream>>)> {
        let active = self.handle(handle)?.active;
        let open = active.state.lock();
        Ok((open.reader.clone().ok_or(Errno::BADF)?, open.stream.clone()))
    }

    /// A short reply would end the file, so anything but the whole range is an error.
    pub(super) fn read(&self, handle: FileHandle, offset: u64, size: u32, reply: ReplyData) {
        let read = |file| read_local(linux::file(&file), offset, size);
        respond!(reply, self.source(handle), (file, stream) => match stream {
            None => respond!(reply, read(file), data => reply.data(&data)),
            Some(stream) => self.reply(stream.read((&self.routes, handle.0), offset, size), reply),
        });
    }

    /// Whether a running recall has this part of a file, or is about to.
    pub(super) fn is_being_recalled(&self, handle: FileHandle, offset: u64) -> bool {
        let is_near = |opened: Opened| {
            let recalled = *opened.active.recalled.lock();
            recalled.is_some_and(|bytes| offset < bytes + NEAR)
        };
        self.handle(handle).is_ok_and(is_near)
    }

    /// Reads what a recall writes, so that the file is not downloaded twice.
    pub(super) fn read_behind_recall(
        &self,
        handle: FileHandle,
        offset: u64,
        size: u32,
        reply: ReplyData,
    ) {
        let (Ok(Opened { active, .. }), Ok((file, Some(stream)))) =
            (self.handle(handle), self.source(handle))
        else {
            return self.read(handle, offset, size, reply);
        };
        let end = stream.object.size.min(offset + u64::from(size));
        let mut recalled = active.recalled.lock();
        let is_behind = |recalled: &mut Option<u64>| recalled.is_some_and(|bytes| bytes < end);
        (active.has_advanced).wait_while_for(&mut recalled, is_behind, NEAR_WAIT);
        let data = recalled.filter(|bytes| *bytes >= end);
        let data = data.map(|_| read_local(linux::file(&file), offset, size));
        drop(recalled);
        match data {
            Some(data) => respond!(reply, data, data => reply.data(&data)),
            None => self.read(handle, offset, size, reply),
        }
    }

    fn reply(
        &self,
        read: impl Future<Output = Result<Bytes, String>> + Send + 'static,
        reply: ReplyData,
    ) {
        let volume = Arc::clone(&self.volume);
        self.routes.runtime.spawn(async move {
            match read.await {
                Ok(data) => {
                    volume.metrics.count("stream", data.len() as u64);
                    reply.data(&data);
                }
                Err(error) => {
                    volume.report("stream", &anyhow::Error::msg(error));
                    reply.error(fuser::Errno::EIO);
                }
            }
        });
    }

    /// The descriptor with which to write an open file; `None` while it is a stub.
    pub(super) fn writable(&self, handle: FileHandle) -> io::Result<Option<Handle>> {
        self.volume.writable(&self.handle(handle)?.active)
    }

    fn start<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Volume) -> T + Send + 'static,
    ) -> io::Result<Receiver<T>> {
        let volume = Arc::clone(&self.volume);
        let (sender, result) = sync_channel(1);
        std::thread::Builder::new().spawn(move || drop(sender.send(work(&volume))))?;
        Ok(result)
    }

    /// Recalls a stub whose lock the kernel holds. If that comes to block its folder, the request
    /// ends with `EINTR`, which programs repeat, and the recall goes on.
    pub(super) fn recall_under_lock(&self, id: FileId) -> io::Result<()> {
        let done = self.start(move |volume| recall(volume, id))?;
        loop {
            match done.recv_timeout(PROBE) {
                Err(RecvTimeoutError::Timeout) => {}
                other => return other.unwrap_or(Err(Errno::IO.into())),
            }
            // The kernel takes the folder's lock to invalidate a name, even an unused one.
            let probe = move |volume: &Volume| {
                let folder = volume.nodes.place(id).map(|place| place.folder);
                folder.inspect(|it| volume.invalidate(&Place::new(*it, ".enfilade-probe")));
            };
            if self.start(probe)?.recv_timeout(PROBE).is_err() {
                return done.try_recv().unwrap_or(Err(Errno::INTR.into()));
            }
        }
    }

    /// The descriptor with which to write an open stub, after its recall. The writeback of a
    /// mapping holds no lock, and nobody would repeat it.
    pub(super) fn recall_for(&self, handle: FileHandle, is_writeback: bool) -> io::Result<Handle> {
        let id = self.handle(handle)?.active.id;
        match is_writeback {
            true => recall(&self.volume, id)?,
            false => self.recall_under_lock(id)?,
        }
        Ok(self.writable(handle)?.ok_or(Errno::IO)?)
    }

    /// `SEEK_DATA` and `SEEK_HOLE`. A stub has no holes.
    pub(super) fn seek(&self, handle: FileHandle, offset: u64, whence: Whence) -> io::Result<u64> {
        match (self.source(handle)?, whence == Whence::Data) {
            ((_, Some(stream)), _) if offset >= stream.object.size => Err(Errno::NXIO.into()),
            ((_, Some(_)), true) => Ok(offset),
            ((_, Some(stream)), false) => Ok(stream.object.size),
            ((file, None), true) => Ok(rustix::fs::seek(
                linux::file(&file),
                SeekFrom::Data(offset),
            )?),
            ((file, None), false) => Ok(rustix::fs::seek(
                linux::file(&file),
                SeekFrom::Hole(offset),
            )?),
        }
    }

    pub(super) fn sync(&self, handle: FileHandle, only_data: bool) -> io::Result<()> {
        let Opened { active, writes } = self.handle(handle)?;
        let (file, _) = self.source(handle)?;
        let file = linux::file(&file);
        let result = if only_data {
            file.sync_data()
        } else {
            file.sync_all()
        };
        let mut open = active.state.lock();
        let error = result
            .err()
            .map(|error| error.raw_os_error().unwrap_or(libc::EIO));
        open.sync_error = error.or(open.sync_error);
        // Writes with passthrough cannot be refused, so this is where their program learns of it.
        writes.then(|| self.volume.check_fence()).transpose()?;
        open.sync_error
            .map_or(Ok(()), |error| Err(io::Error::from_raw_os_error(error)))
    }
}

fn read_local(file: &File, offset: u64, size: u32) -> io::Result<Vec<u8>> {
    let (mut data, mut len) = (vec![0; size as usize], 0);
    while len < data.len() {
        match file.read_at(&mut data[len..], offset + len as u64)? {
            0 => break,
            more => len += more,
        }
    }
    data.truncate(len);
    Ok(data)
}

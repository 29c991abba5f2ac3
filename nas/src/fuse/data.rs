//! Open files. The kernel reads and writes those with passthrough itself.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fuser::{BackingId, FileHandle, FopenFlags, OpenFlags, ReplyData};
use rustix::fs::{OFlags, SeekFrom};
use rustix::io::Errno;

use super::{Mount, respond};
use crate::backing::{FileId, set_times};
use crate::file::Active;
use crate::mark::{Mark, Time, now_ms};
use crate::stream::Stream;

/// Without `FOPEN_KEEP_CACHE`: writes with passthrough leave stale pages in the cache of the node.
pub(super) const FLAGS: FopenFlags = FopenFlags::empty();

#[derive(Clone)]
pub(super) struct Handle {
    active: Arc<Active>,
    writes: bool,
}

/// A handle, and the backing file if the kernel is to use that.
pub(super) type Opened = (FileHandle, Option<Arc<BackingId>>);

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
    fn handle(&self, handle: FileHandle) -> io::Result<Handle> {
        Ok(self
            .handles
            .read()
            .get(&handle.0)
            .cloned()
            .ok_or(Errno::BADF)?)
    }

    pub(super) fn open(
        &self,
        id: FileId,
        writes: bool,
        register: impl FnOnce(&File) -> io::Result<BackingId>,
    ) -> io::Result<Opened> {
        let (volume, active) = (&self.volume, self.volume.files.get(id));
        let mut open = active.state.lock();
        if writes && volume.nodes.is_replaced(id) {
            return Err(Errno::STALE.into());
        }
        let reader = match &open.reader {
            Some(reader) => Arc::clone(reader),
            None => Arc::new(volume.reopen(id, OFlags::RDONLY)?),
        };
        let stream = match open.opens {
            0 => Mark::of_stub(&reader)?.map(|mark| Stream::new(mark.object)),
            _ => open.stream.clone(),
        };
        if stream
            .as_ref()
            .is_some_and(|it| reader.metadata().ok().map(|it| it.len()) != Some(it.object.size))
        {
            return Err(Errno::IO.into());
        }
        if writes && stream.is_none() {
            volume.permit_write(id, &mut open, &reader)?;
        }
        // A mapping of a stub with passthrough would read zeros.
        if open.opens == 0 && stream.is_none() && self.has_passthrough.load(Relaxed) {
            open.passthrough = register(&reader).ok().map(Arc::new);
        }
        (open.reader, open.stream) = (Some(reader), stream);
        open.opens += 1;
        open.writers += u32::from(writes);
        let (number, passthrough) = (
            self.next_handle.fetch_add(1, Relaxed),
            open.passthrough.clone(),
        );
        drop(open);
        self.handles
            .write()
            .insert(number, Handle { active, writes });
        Ok((FileHandle(number), passthrough))
    }

    pub(super) fn close(&self, handle: FileHandle) {
        let Some(Handle { active, writes }) = self.handles.write().remove(&handle.0) else {
            return;
        };
        let (volume, mut open) = (&self.volume, active.state.lock());
        open.opens -= 1;
        open.writers -= u32::from(writes);
        if writes && open.is_resident {
            volume.pending.add(active.id, None, now_ms());
        }
        if open.writers == 0 {
            open.writer = None;
            if let Some(file) = open.reader.as_ref().filter(|_| writes) {
                volume.writer_left(file);
            }
        }
        if open.opens > 0 {
            return;
        }
        let (reader, stream) = (open.reader.take(), open.stream.take());
        (open.passthrough, open.sync_error) = (None, None);
        if let Some((reader, stream)) = reader.zip(stream).filter(|(_, it)| it.is_mostly_read()) {
            let _ = set_times(&reader, Some(Time::now()), None);
            if volume.excess(volume.settings.low, stream.object.size) == 0 {
                let _ = volume.recalls.try_send(active.id);
            }
        }
    }

    /// The descriptor of an open file, and its stream if it is a stub.
    fn source(&self, handle: FileHandle) -> io::Result<(Arc<File>, Option<Arc<Stream>>)> {
        let active = self.handle(handle)?.active;
        let open = active.state.lock();
        Ok((open.reader.clone().ok_or(Errno::BADF)?, open.stream.clone()))
    }

    /// A short reply would end the file, so anything but the whole range is an error.
    pub(super) fn read(&self, handle: FileHandle, offset: u64, size: u32, reply: ReplyData) {
        respond!(reply, self.source(handle), (file, stream) => match stream {
            None => respond!(reply, read_local(&file, offset, size), data => reply.data(&data)),
            Some(stream) => self.read_stub(&stream, offset, size, reply),
        });
    }

    fn read_stub(&self, stream: &Stream, offset: u64, size: u32, reply: ReplyData) {
        let volume = Arc::clone(&self.volume);
        let read = stream.read(&volume.cluster, offset, size);
        self.volume.cluster.runtime.spawn(async move {
            match read.await {
                Ok(data) => {
                    volume.metrics.count("stream", data.len() as u64);
                    reply.data(&data);
                }
                Err(error) => {
                    volume.report("stream", &error.into());
                    reply.error(fuser::Errno::EIO);
                }
            }
        });
    }

    /// The descriptor with which to write an open file; `None` while it is a stub.
    pub(super) fn writable(&self, handle: FileHandle) -> io::Result<Option<Arc<File>>> {
        let active = self.handle(handle)?.active;
        let mut open = active.state.lock();
        if open.stream.is_some() {
            return Ok(None);
        }
        let writer = match &open.writer {
            Some(writer) => Arc::clone(writer),
            None => Arc::new(self.volume.reopen(active.id, OFlags::RDWR)?),
        };
        if !open.is_resident {
            self.volume.permit_write(active.id, &mut open, &writer)?;
        }
        Ok(Some(Arc::clone(open.writer.insert(writer))))
    }

    /// Recalls a stub for a client. Any failure but a lack of space is `EIO`.
    pub(super) fn recall(&self, id: FileId) -> io::Result<()> {
        self.volume.recall(id).map_err(|error| {
            self.volume.report("recall", &error);
            match error.downcast_ref().and_then(io::Error::raw_os_error) {
                Some(libc::ENOSPC) => Errno::NOSPC.into(),
                _ => Errno::IO.into(),
            }
        })
    }

    pub(super) fn recall_for(&self, handle: FileHandle) -> io::Result<Arc<File>> {
        self.recall(self.handle(handle)?.active.id)?;
        Ok(self.writable(handle)?.ok_or(Errno::IO)?)
    }

    /// `SEEK_DATA` and `SEEK_HOLE`. A stub has no holes.
    pub(super) fn seek(&self, handle: FileHandle, offset: u64, whence: i32) -> io::Result<u64> {
        match (self.source(handle)?, whence == libc::SEEK_DATA) {
            ((_, Some(stream)), _) if offset >= stream.object.size => Err(Errno::NXIO.into()),
            ((_, Some(_)), true) => Ok(offset),
            ((_, Some(stream)), false) => Ok(stream.object.size),
            ((file, None), true) => Ok(rustix::fs::seek(file, SeekFrom::Data(offset))?),
            ((file, None), false) => Ok(rustix::fs::seek(file, SeekFrom::Hole(offset))?),
        }
    }

    pub(super) fn sync(&self, handle: FileHandle, only_data: bool) -> io::Result<()> {
        let (active, (file, _)) = (self.handle(handle)?.active, self.source(handle)?);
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

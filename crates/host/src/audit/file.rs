//! A file of whole lines that is rotated by size, and reopened when it is moved or deleted.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use enfilade_meta::file_lock::FileLock;

use super::line::PREFIX;
use crate::files;

/// Lines name users and objects, so only the owner and the group may read them.
const MODE: u32 = 0o640;

/// The current file of a log, and the rule for its predecessors.
pub(super) struct RotatingFile {
    path: PathBuf,
    size_max: u64,
    /// The number of files, including the current one.
    files: u32,
    /// `None` after a failure. Locked, so that two processes cannot rotate one log.
    open: Option<FileLock>,
    is_synced: bool,
    /// Incomplete lines that were found and have not been reported yet.
    torn_lines: u64,
}

impl RotatingFile {
    /// Opens or creates the current file.
    pub(super) fn open(path: &Path, size_max: u64, files: u32) -> io::Result<Self> {
        let mut log = Self {
            path: path.to_owned(),
            size_max,
            files,
            open: None,
            is_synced: true,
            torn_lines: 0,
        };
        log.open = Some(log.current()?);
        Ok(log)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The number of incomplete lines that were removed since the last call.
    pub(super) fn take_torn_lines(&mut self) -> u64 {
        std::mem::take(&mut self.torn_lines)
    }

    /// Appends whole lines, and leaves in `lines` those that were not written.
    pub(super) fn append(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        while !lines.is_empty() {
            let file = self.current()?;
            let size = file.metadata()?.len();
            let room = usize::try_from(self.size_max.saturating_sub(size)).unwrap_or(usize::MAX);
            let mut len = whole_lines(&lines[..room.min(lines.len())]);
            if len == 0 && size > 0 {
                file.sync_data()?;
                self.rotate()?;
                continue;
            }
            if len == 0 {
                // A line that exceeds the limit gets a file of its own.
                let end = lines.iter().position(|byte| *byte == b'\n');
                len = end.map_or(lines.len(), |end| end + 1);
            }
            self.is_synced = false;
            if let Err(error) = (&*file).write_all(&lines[..len]) {
                let kept = remove_torn_line(&file)?.saturating_sub(size);
                let kept = usize::try_from(kept).map_or(len, |kept| kept.min(len));
                *lines = &lines[whole_lines(&lines[..kept])..];
                return Err(error);
            }
            *lines = &lines[len..];
            self.open = Some(file);
        }
        Ok(())
    }

    /// Makes the appended lines durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        match &self.open {
            Some(file) if !std::mem::replace(&mut self.is_synced, true) => file.sync_data(),
            _ => Ok(()),
        }
    }

    /// Takes the open file if the path still names it, and opens the path otherwise.
    fn current(&mut self) -> io::Result<FileLock> {
        let named = fs::symlink_metadata(&self.path).ok();
        if let (Some(file), Some(named)) = (self.open.take(), &named) {
            let open = file.metadata()?;
            if (open.dev(), open.ino()) == (named.dev(), named.ino()) {
                return Ok(file);
            }
        }
        if named.is_some_and(|named| !named.is_file()) {
            let text = "the path names a folder, a link or a device; name a regular file";
            return Err(io::Error::other(text));
        }
        let mut options = OpenOptions::new();
        options.read(true).append(true).create(true).mode(MODE);
        let file = FileLock::new(options.custom_flags(libc::O_NOFOLLOW).open(&self.path)?);
        // A file system without locks is accepted.
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            let text = "another process writes this file; wait until it has stopped, or give each \
                        process its own path";
            return Err(io::Error::other(text));
        }
        let size = file.metadata()?.len();
        if size == 0 {
            // The name is durable once the folder is. A folder that cannot be read stays usable.
            let folder = self.path.parent().unwrap_or(Path::new("."));
            let _ = files::sync_folder(folder);
        } else {
            ensure_is_log(&file)?;
            self.torn_lines += u64::from(remove_torn_line(&file)? != size);
        }
        Ok(file)
    }

    /// Renames the current file to `.1`. Older files move up only as far as the first free number,
    /// so that a rotation that keeps failing does not erase them one by one.
    fn rotate(&self) -> io::Result<()> {
        let name = |number: u32| {
            let mut name = self.path.clone().into_os_string();
            if number > 0 {
                name.push(format!(".{number}"));
            }
            PathBuf::from(name)
        };
        let oldest = self.files - 1;
        let free = (1..oldest).find(|number| !name(*number).exists());
        (0..free.unwrap_or(oldest))
            .rev()
            .try_for_each(|number| fs::rename(name(number), name(number + 1)))
    }
}

/// The length of `bytes` up to and including the last line feed.
fn whole_lines(bytes: &[u8]) -> usize {
    let last = bytes.iter().rposition(|byte| *byte == b'\n');
    last.map_or(0, |last| last + 1)
}

/// Refuses a file with other content, which a mistyped path would truncate and finally delete.
fn ensure_is_log(file: &File) -> io::Result<()> {
    let mut start = [0; PREFIX.len()];
    let len = file.read_at(&mut start, 0)?;
    // A power failure can leave zeros in place of the data.
    if PREFIX.starts_with(&start[..len]) || start == [0; PREFIX.len()] {
        return Ok(());
    }
    let text = "the file exists and is not an audit log; move it, or choose another path";
    Err(io::Error::other(text))
}

/// Removes the bytes after the last line feed, which would stop a JSON parser. Returns the size.
fn remove_torn_line(mut file: &File) -> io::Result<u64> {
    let size = file.metadata()?.len();
    let (mut end, mut buffer) = (size, [0; 4096]);
    while end > 0 {
        let start = end.saturating_sub(buffer.len() as u64);
        let block = &mut buffer[..(end - start) as usize];
        file.read_exact_at(block, start)?;
        end = start + whole_lines(block) as u64;
        if end > start {
            break;
        }
    }
    // An append-only file cannot be truncated, so its torn line is ended instead.
    if end < size && file.set_len(end).is_err() {
        file.write_all(b"\n")?;
    }
    Ok(end)
}

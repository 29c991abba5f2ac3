//! The requests that a file's owner can make without root, through extended attributes.
//!
//! Each name exists after `user.`, which NFS 4.2 and SMB carry, and after `system.`, which needs no
//! permission to write the file. The mount neither stores nor lists them.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::XattrFlags;
use rustix::io::Errno;

use crate::filesystem::{FileId, Handle};
use crate::mark::{Mark, state_of};
use crate::recalls::PIN_MAX;
use crate::usage::Usage;
use crate::volume::Volume;

/// The state of a stub whose recall is queued or running.
pub const RECALLING: &str = "recalling";

/// An attribute of requests.
#[derive(Clone, Copy)]
pub(crate) enum Name {
    /// Any value asks for a recall.
    Recall,
    /// Takes a duration, and gives the time at which the pin ends.
    Pin,
    /// Gives the state.
    State,
}

impl Name {
    pub(crate) fn of(name: &OsStr) -> Option<Self> {
        let name = name.as_bytes();
        match name
            .strip_prefix(b"user.")
            .or(name.strip_prefix(b"system."))?
        {
            b"enfilade.recall" => Some(Self::Recall),
            b"enfilade.pin" => Some(Self::Pin),
            b"enfilade.state" => Some(Self::State),
            _ => None,
        }
    }
}

pub(crate) fn parse_pin(value: &[u8]) -> Option<Duration> {
    let text = str::from_utf8(value).ok()?.trim_end_matches('\0').trim();
    let time = humantime::parse_duration(text).ok();
    // humantime reads `M` as months, where minutes may be meant.
    time.filter(|time| *time <= PIN_MAX && !text.contains('M'))
}

impl Volume {
    /// Handles a user's change of such an attribute. It never waits for the cluster, because the
    /// kernel holds the file's lock.
    pub(crate) fn take_request(
        &self,
        (id, file): (FileId, &Handle),
        (name, value): (Name, Option<&[u8]>),
        user: u32,
    ) -> io::Result<()> {
        let meta = file.stat()?;
        match (name, value) {
            _ if meta.is_dir() => Err(Errno::ISDIR.into()),
            _ if !meta.is_file() || user != 0 && user != meta.user => Err(Errno::PERM.into()),
            (Name::Recall, Some(_)) => self.request((id, file), None),
            (Name::Pin, Some(value)) => {
                self.request((id, file), Some(parse_pin(value).ok_or(Errno::INVAL)?))
            }
            (Name::Pin, None) => self.end_pin((id, file)),
            (Name::Recall, None) | (Name::State, _) => Err(Errno::PERM.into()),
        }
    }

    /// The value of such an attribute.
    pub(crate) fn answer(&self, (id, file): (FileId, &Handle), name: Name) -> io::Result<String> {
        // The queue comes first, because a recall may end meanwhile.
        let is_queued = self.recalls.has(id);
        let meta = file.stat()?;
        let pinned_ms = Usage::read(file, &meta).pinned_ms;
        match name {
            Name::State if is_queued => Ok(RECALLING.to_owned()),
            Name::State if meta.is_file() => Ok(state_of(Mark::read(file)?.as_ref(), &meta)
                .name()
                .to_owned()),
            Name::Pin if pinned_ms > self.clock.now_ms() => {
                let end = UNIX_EPOCH + Duration::from_millis(pinned_ms);
                Ok(humantime::format_rfc3339_seconds(end).to_string())
            }
            _ => Err(Errno::NODATA.into()),
        }
    }
}

/// Asks for the recall of a file in a mount, and for a pin of this length.
pub fn ask(path: &Path, pin: Option<Duration>) -> io::Result<()> {
    let (name, value) = match pin {
        Some(time) => ("system.enfilade.pin", format!("{}ms", time.as_millis())),
        None => ("system.enfilade.recall", String::new()),
    };
    let set = rustix::fs::lsetxattr(path, name, value.as_bytes(), XattrFlags::empty());
    Ok(set?)
}

/// Ends the expiring pin of a file in a mount.
pub fn unpin(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::lremovexattr(path, "system.enfilade.pin")?)
}

/// The state of a file in a mount, or [`RECALLING`].
pub fn state(path: &Path) -> io::Result<String> {
    let mut value = [0; 32];
    let len = rustix::fs::lgetxattr(path, "system.enfilade.state", &mut value[..])?;
    Ok(String::from_utf8_lossy(&value[..len]).into_owned())
}

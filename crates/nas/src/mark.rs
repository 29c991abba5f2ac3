//! The extended attribute that ties a file to an object.

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::filesystem::{Handle, Stat};

/// The attribute of a [`Mark`]. The mount hides every name that begins so.
pub(crate) const NAME: &str = "trusted.enfilade";

/// The attribute of a file or a tree that stays on the local disks.
pub(crate) const PIN: &str = "trusted.enfilade.pin";

const FORMAT: u8 = 1;

/// Seconds and nanoseconds of Unix time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Time(pub(crate) i64, pub(crate) u32);

impl Time {
    pub(crate) const fn from_ms(ms: u64) -> Self {
        Self((ms / 1000) as i64, (ms % 1000) as u32 * 1_000_000)
    }

    /// Milliseconds; 0 before 1970.
    pub(crate) fn ms(self) -> u64 {
        let ms = |seconds: u64| seconds.saturating_mul(1000);
        let fraction = u64::from(self.1 / 1_000_000);
        u64::try_from(self.0).map_or(0, |seconds| ms(seconds).saturating_add(fraction))
    }
}

impl From<SystemTime> for Time {
    fn from(time: SystemTime) -> Self {
        let nanos = match time.duration_since(UNIX_EPOCH) {
            Ok(after) => after.as_nanos() as i128,
            Err(before) => -(before.duration().as_nanos() as i128),
        };
        let second = 1_000_000_000;
        Self(
            nanos.div_euclid(second) as i64,
            nanos.rem_euclid(second) as u32,
        )
    }
}

impl From<Time> for SystemTime {
    fn from(Time(seconds, nanos): Time) -> Self {
        let whole = Duration::from_secs(seconds.unsigned_abs());
        let time = match seconds < 0 {
            true => UNIX_EPOCH.checked_sub(whole),
            false => UNIX_EPOCH.checked_add(whole),
        };
        let time = time.and_then(|time| time.checked_add(Duration::from_nanos(nanos.into())));
        time.unwrap_or(UNIX_EPOCH)
    }
}

/// The place of a file's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    /// Only the local data is current.
    Resident,
    /// The object equals the local data.
    Premigrated,
    /// Only the object has the data, and the file is a stub.
    Migrated,
}

impl State {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Resident => "resident",
            Self::Premigrated => "premigrated",
            Self::Migrated => "migrated",
        }
    }
}

/// A version in the bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Object {
    pub(crate) key: String,
    pub(crate) version: String,
    pub(crate) etag: String,
    pub(crate) size: u64,
    /// The SHA-256 of its bytes, once the volume has seen them all.
    pub(crate) hash: Option<[u8; 32]>,
    /// A time of this host at which the version existed.
    pub(crate) stored_ms: u64,
}

impl Object {
    pub(crate) fn tag(&self) -> String {
        tag(&self.version, &self.etag)
    }

    pub(crate) fn is(&self, key: &str, tag: &str) -> bool {
        self.key == key && self.tag() == tag
    }
}

/// Identifies a version of a key. The id `null` is reused, so its ETag is added.
pub(crate) fn tag(version: &str, etag: &str) -> String {
    match version {
        "null" => format!("null/{etag}"),
        _ => version.to_owned(),
    }
}

/// The version id in a [`tag`].
pub(crate) fn version_of(tag: &str) -> &str {
    tag.split('/').next().unwrap_or(tag)
}

/// A file's state and its last object. A file that was never uploaded has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) state: State,
    pub(crate) object: Object,
    /// The mtime of a stub, or else that of the object's content.
    pub(crate) mtime: Time,
}

impl Mark {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&(FORMAT, self)).expect("a mark has only text and numbers")
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let body = bytes.strip_prefix(&[FORMAT]);
        let mark = body.and_then(|body| postcard::from_bytes(body).ok());
        mark.ok_or_else(|| io::Error::other("its mark is damaged, or from a newer release"))
    }

    pub(crate) fn read(file: &Handle) -> io::Result<Option<Self>> {
        let bytes = file.attribute(NAME.as_ref())?;
        bytes.as_deref().map(Self::decode).transpose()
    }

    /// The mark of a stub; `None` for a file with local data.
    pub(crate) fn of_stub(file: &Handle) -> io::Result<Option<Self>> {
        let Some(mark) = Self::read(file)?.filter(|mark| mark.state == State::Migrated) else {
            return Ok(None);
        };
        Ok((file.stat()?.size > 0).then_some(mark))
    }

    pub(crate) fn write(&self, file: &Handle) -> io::Result<()> {
        file.set_attribute(NAME.as_ref(), Some(&self.encode()))
    }

    /// The state of a file of this size. An empty file is never a stub.
    pub(crate) const fn state_at(&self, size: u64) -> State {
        match self.state {
            State::Migrated if size > 0 => State::Migrated,
            State::Premigrated if size == self.object.size => State::Premigrated,
            _ => State::Resident,
        }
    }

    pub(crate) fn with(&self, state: State) -> Self {
        Self {
            state,
            ..self.clone()
        }
    }
}

/// The state of a regular file.
pub(crate) fn state_of(mark: Option<&Mark>, meta: &Stat) -> State {
    mark.map_or(State::Resident, |mark| mark.state_at(meta.size))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn sample() -> Mark {
        let object = Object {
            key: "a/b".to_owned(),
            version: "17".to_owned(),
            etag: "e".to_owned(),
            size: 300,
            hash: None,
            stored_ms: 5,
        };
        let (state, mtime) = (State::Migrated, Time(-2, 7));
        Mark {
            state,
            object,
            mtime,
        }
    }

    #[test]
    fn the_stored_form_is_pinned_and_a_newer_one_is_refused() {
        let mut bytes = sample().encode();
        assert_eq!(hex::encode(&bytes), "010203612f620231370165ac0200050307");
        assert_eq!(Mark::decode(&bytes).unwrap(), sample());
        bytes[0] = 2;
        assert!(Mark::decode(&bytes).is_err());
    }

    #[test]
    fn an_empty_file_is_never_a_stub_and_another_size_is_not_premigrated() {
        assert_eq!(sample().state_at(0), State::Resident);
        assert_eq!(sample().state_at(1), State::Migrated);
        let premigrated = sample().with(State::Premigrated);
        assert_eq!(premigrated.state_at(300), State::Premigrated);
        assert_eq!(premigrated.state_at(301), State::Resident);
    }

    #[test]
    fn times_before_1970_survive_the_conversion() {
        for time in [
            Time(-2, 7),
            Time(-1, 0),
            Time(0, 1),
            Time(1 << 40, 999_999_999),
        ] {
            assert_eq!(Time::from(SystemTime::from(time)), time);
        }
    }
}

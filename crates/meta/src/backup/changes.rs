//! The files in which a replica saves the changes of its group (PROTOCOLS 9). Everything blocks.
//!
//! A *chain* is the folder `changes/INCARNATION/GROUP`. Its files have the framing of backups:
//!
//! - `base-INDEX` has the rows after that log entry: [`Frame::Base`], any [`Frame::Rows`], and
//!   [`Frame::End`].
//! - `log-INDEX` has the commands after that entry. They count up to its last [`Frame::Point`].
//! - `start-INDEX` is a log that continues no earlier one.
//! - `point-SLOT` has a copy of a recent [`Frame::Point`], which tells a log that has lost its end
//!   from that of an idle group.

use std::fs;
use std::path::{Path, PathBuf};

use enfilade_crypto::DataKey;
use enfilade_placement::{ClusterId, Epoch, Incarnation, PartitionId};
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::file::{Reader, Writer, salvage};
use crate::api::encoding::encode;
use crate::api::key::RowPrefix;
use crate::partition::read::PartitionInfo;
use crate::rows::Row;

/// The name of the folder that holds the chains.
pub const FOLDER: &str = "changes";

/// On a backup tier, the folder above [`FOLDER`] may be this and the id of a master key. Its pieces
/// are then sealed with that key.
pub const SEALED: &str = "sealed-";

/// The copies of points cover a minute of rounds, because a restore may not admit the last ones.
const COPY_SLOTS: u64 = 12;
const COPY_SLOT_MS: u64 = 5000;

/// The keys of a partition. The root group has the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Range {
    pub epoch: Epoch,
    pub start: RowPrefix,
    pub end: Option<RowPrefix>,
}

impl From<PartitionInfo> for Range {
    fn from(
        PartitionInfo {
            epoch, start, end, ..
        }: PartitionInfo,
    ) -> Self {
        Self { epoch, start, end }
    }
}

/// A log entry, and the range of the group after it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Place {
    pub index: u64,
    pub term: u64,
    pub range: Range,
}

/// A state to which a group can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Point {
    pub place: Place,
    /// A revision of the root state that knows every volume and bucket of this state.
    pub revision: u64,
    /// When it was saved, in milliseconds of Unix time.
    pub saved_ms: u64,
}

/// A unit of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Frame {
    /// The head of a base, with its Unix time in milliseconds.
    Base(ClusterId, u64),
    /// Rows of the table with this index in [`crate::rows::Table::ALL`].
    Rows(
        u8,
        #[serde(with = "crate::api::encoding::byte_rows")] Vec<Row>,
    ),
    /// The end of a base, with its index.
    End(u64),
    /// Encoded commands, each after its big-endian index.
    Commands(#[serde(with = "crate::api::encoding::byte_rows")] Vec<Row>),
    /// The state after the commands so far.
    Point(Point),
}

/// The kinds of files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Base,
    Log,
    Start,
}

impl Kind {
    const fn word(self) -> &'static str {
        match self {
            Self::Base => "base",
            Self::Log => "log",
            Self::Start => "start",
        }
    }
}

/// The folder of one group on one drive.
#[derive(Debug, Clone)]
pub struct Chain {
    pub folder: PathBuf,
    pub incarnation: Incarnation,
    pub group: PartitionId,
    /// The key that [`Self::sealed_by`] names.
    pub key: Option<DataKey>,
}

/// The entries of a folder that have UTF-8 names. An unreadable folder has none.
fn entries(folder: &Path) -> Vec<(String, PathBuf)> {
    let found = fs::read_dir(folder).into_iter().flatten().flatten();
    let named = found.filter_map(|one| Some((one.file_name().into_string().ok()?, one.path())));
    let mut named = Vec::from_iter(named);
    named.sort();
    named
}

impl Chain {
    /// The chain of a group within a drive's folder of backups.
    pub fn within(backups: &Path, incarnation: Incarnation, group: PartitionId) -> Self {
        let folder = backups.join(format!("{FOLDER}/{}/{}", incarnation.get(), group.get()));
        Self {
            folder,
            incarnation,
            group,
            key: None,
        }
    }

    /// The chains within a folder of backups, or within those up to `depth` levels below it.
    pub fn find(backups: &Path, depth: u32) -> Vec<Self> {
        let mut chains = Vec::new();
        let number = |(name, path): (String, PathBuf)| Some((name.parse::<u32>().ok()?, path));
        for (life, folder) in entries(&backups.join(FOLDER))
            .into_iter()
            .filter_map(number)
        {
            for (group, folder) in entries(&folder).into_iter().filter_map(number) {
                chains.push(Self {
                    folder,
                    incarnation: Incarnation::new(life),
                    group: PartitionId::new(group),
                    key: None,
                });
            }
        }
        if depth > 0 {
            for (_, below) in entries(backups) {
                chains.extend(Self::find(&below, depth - 1));
            }
        }
        chains
    }

    /// The id of the key with which its pieces are sealed.
    pub fn sealed_by(&self) -> Option<&str> {
        let above = self.folder.ancestors().nth(3)?.file_name()?;
        above.to_str()?.strip_prefix(SEALED)
    }

    fn open(&self, path: &Path) -> Result<Reader, BackupError> {
        Reader::open_with(path, self.key.as_ref())
    }

    /// The frames of a log up to its first damage. A crash tears the end, and other replicas have
    /// the rest.
    fn frames(&self, path: &Path) -> impl Iterator<Item = Frame> + use<> {
        let mut reader = self.open(path).ok();
        std::iter::from_fn(move || reader.as_mut()?.next().ok()?)
    }

    pub fn path(&self, (index, kind): (u64, Kind)) -> PathBuf {
        self.folder.join(format!("{}-{index}", kind.word()))
    }

    /// The index and kind of each file, in that order.
    pub fn files(&self) -> Vec<(u64, Kind)> {
        let parse = |(name, _): (String, PathBuf)| {
            let (word, index) = name.split_once('-')?;
            let mut kinds = [Kind::Base, Kind::Log, Kind::Start].into_iter();
            Some((index.parse().ok()?, kinds.find(|one| one.word() == word)?))
        };
        let mut files = Vec::from_iter(entries(&self.folder).into_iter().filter_map(parse));
        files.sort_unstable();
        files
    }

    /// Reads the cluster and the time of a base.
    pub fn head(&self, index: u64) -> Result<(ClusterId, u64), BackupError> {
        let path = self.path((index, Kind::Base));
        match self.open(&path)?.next()? {
            Some(Frame::Base(cluster, saved_ms)) => Ok((cluster, saved_ms)),
            _ => Err(BackupError::damaged(&path, "the head is missing")),
        }
    }

    /// Reads the rows of a base, and returns its length. They are complete only after `Ok`.
    pub fn read_base(
        &self,
        index: u64,
        take: &mut dyn FnMut(u8, Vec<Row>) -> Result<(), BackupError>,
    ) -> Result<u64, BackupError> {
        self.read_rows(&self.path((index, Kind::Base)), index, take)
    }

    /// Like [`Self::read_base`], for a base under any name.
    pub fn read_rows(
        &self,
        path: &Path,
        index: u64,
        take: &mut dyn FnMut(u8, Vec<Row>) -> Result<(), BackupError>,
    ) -> Result<u64, BackupError> {
        let mut reader = self.open(path)?;
        reader.next::<Frame>()?;
        loop {
            match reader.next()? {
                Some(Frame::Rows(table, rows)) => take(table, rows)?,
                Some(Frame::End(end)) if end == index => return Ok(reader.summary().0),
                _ => return Err(BackupError::damaged(path, "the end marker is missing")),
            }
        }
    }

    fn copy_path(&self, slot: u64) -> PathBuf {
        self.folder.join(format!("point-{slot}"))
    }

    /// Writes a durable copy of a point that the log has synced.
    pub fn copy_point(&self, point: &Point) -> Result<(), BackupError> {
        let path = self.copy_path(point.saved_ms / COPY_SLOT_MS % COPY_SLOTS);
        let is_new = !path.exists();
        let mut writer = Writer::create(&path)?;
        writer.add(&Frame::Point(point.clone()))?;
        writer.finish()?;
        if is_new {
            let synced = fs::File::open(&self.folder).and_then(|folder| folder.sync_all());
            synced.map_err(BackupError::io(&self.folder))?;
        }
        Ok(())
    }

    /// The last point on a drive that `admits` accepts, even if damage keeps it from being
    /// restored.
    pub fn last_point(&self, admits: &dyn Fn(&Point) -> bool) -> Option<Point> {
        let admitted = |frame| match frame {
            Frame::Point(point) if admits(&point) => Some(point),
            _ => None,
        };
        let logs = self.files().into_iter().filter(|file| file.1 != Kind::Base);
        // The version of the encoding, and the variant.
        let prefix = &encode(&Frame::Point(Point::default()))[..2];
        let logged = logs.rev().find_map(|file| match fs::read(self.path(file)) {
            Ok(bytes) => salvage(&bytes, prefix).find_map(admitted),
            Err(_) => self.frames(&self.path(file)).filter_map(admitted).last(),
        });
        let points = self.copies().filter_map(admitted).chain(logged);
        points.max_by_key(|point| (point.place.index, point.revision, point.saved_ms))
    }

    /// The newest place that a copy of a point has. Unlike the logs, the copies are small.
    pub fn last_copy(&self) -> Option<Place> {
        let places = self.copies().filter_map(|frame| match frame {
            Frame::Point(point) => Some(point.place),
            _ => None,
        });
        places.max_by_key(|place| place.index)
    }

    fn copies(&self) -> impl Iterator<Item = Frame> {
        (0..COPY_SLOTS).flat_map(|slot| self.frames(&self.copy_path(slot)))
    }

    /// Cuts a log off after its last point, so that it can be continued. Returns the number and the
    /// length of the frames that remain; none if the file must be created.
    pub fn mend(&self, file: (u64, Kind)) -> Result<(u64, u64), BackupError> {
        let (path, mut valid, mut count) = (self.path(file), (0, 0), 0);
        let Ok(mut reader) = Reader::open(&path) else {
            return Ok(valid);
        };
        while let Ok(Some(frame)) = reader.next() {
            count += 1;
            if matches!(frame, Frame::Point(_)) {
                valid = (count, reader.bytes());
            }
        }
        let file = fs::OpenOptions::new().write(true).open(&path);
        let cut = file.and_then(|file| file.set_len(valid.1));
        cut.map(|()| valid).map_err(BackupError::io(&path))
    }

    /// Passes on the unbroken sequence of commands and points that follows the entry `after`, until
    /// `take` returns false. Commands come before their point is known to exist, so the caller must
    /// stop at an index that an earlier pass has seen a point for.
    pub fn read_log(
        &self,
        mut after: u64,
        take: &mut dyn FnMut(Change) -> Result<bool, BackupError>,
    ) -> Result<(), BackupError> {
        let mut logs = self.files();
        logs.retain(|(_, kind)| *kind != Kind::Base);
        // The point at `after` itself may end the file before.
        let first = logs.partition_point(|(index, _)| *index < after);
        let first = logs[..first].last().map_or(0, |(index, _)| *index);
        // The torn end of one file is repeated by the next, with the same commands.
        let mut passed = after;
        for file in logs.into_iter().filter(|(index, _)| *index >= first) {
            if file.0 > after {
                break;
            }
            for frame in self.frames(&self.path(file)) {
                let changes = match frame {
                    Frame::Commands(commands) => Change::commands(commands, &mut passed),
                    Frame::Point(point) if point.place.index >= after => {
                        after = point.place.index;
                        vec![Change::Point(point)]
                    }
                    _ => Vec::new(),
                };
                for change in changes {
                    if !take(change)? {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }
}

/// A step of a log.
#[derive(Debug)]
pub enum Change {
    /// An encoded command, and its index.
    Command(u64, Vec<u8>),
    Point(Point),
}

impl Change {
    /// The commands after the entry `passed`, which moves to the last of them.
    fn commands(commands: Vec<Row>, passed: &mut u64) -> Vec<Self> {
        let new = |(index, command): Row| {
            let index = u64::from_be_bytes(index.try_into().ok()?);
            let is_new = index > *passed;
            *passed = index.max(*passed);
            is_new.then_some(Self::Command(index, command))
        };
        commands.into_iter().filter_map(new).collect()
    }
}

/// The length of the intact frames with which a file of a chain begins.
pub fn intact_len(path: &Path) -> u64 {
    let Ok(mut reader) = Reader::open(path) else {
        return 0;
    };
    let mut len = reader.bytes();
    while let Ok(Some(_)) = reader.next::<Frame>() {
        len = reader.bytes();
    }
    len
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_points_of_the_last_minute_are_found_without_their_log() {
        let folder = tempfile::tempdir().unwrap();
        let chain = Chain::within(folder.path(), Incarnation::new(1), PartitionId::new(1));
        fs::create_dir_all(&chain.folder).unwrap();
        for revision in 1..=30 {
            let point = Point {
                revision,
                saved_ms: revision * 5010,
                ..Point::default()
            };
            chain.copy_point(&point).unwrap();
        }
        let last = |revision| chain.last_point(&|point| point.revision <= revision);
        let found = |revision| last(revision).map(|point| point.revision);
        assert_eq!([99, 19, 18].map(found), [Some(30), Some(19), None]);
        assert_eq!((entries(&chain.folder).len(), chain.files()), (12, vec![]));
        // A crash tears only the copy that was being written.
        fs::write(chain.copy_path(30 % COPY_SLOTS), "").unwrap();
        assert_eq!(found(99), Some(29));
    }

    #[test]
    fn the_last_intact_point_is_found_after_any_damage_and_before_a_torn_end() {
        let folder = tempfile::tempdir().unwrap();
        let chain = Chain::within(folder.path(), Incarnation::new(1), PartitionId::new(1));
        fs::create_dir_all(&chain.folder).unwrap();
        let path = chain.path((0, Kind::Start));
        let (mut writer, mut last) = (Writer::create(&path).unwrap(), 0);
        for revision in 1..=4 {
            let commands = Frame::Commands(vec![(vec![0; 8], vec![1; 9])]);
            writer.add(&commands).unwrap();
            last = usize::try_from(writer.bytes()).unwrap();
            let point = Point {
                revision,
                ..Point::default()
            };
            writer.add(&Frame::Point(point)).unwrap();
        }
        writer.finish().unwrap();
        let whole = fs::read(&path).unwrap();
        let found = |bytes: &[u8], revision| {
            fs::write(&path, bytes).unwrap();
            let last = chain.last_point(&|point| point.revision <= revision);
            last.map(|point| point.revision)
        };
        assert_eq!((found(&whole, 2), found(&whole, 0)), (Some(2), None));
        for at in 0..whole.len() {
            let (mut flipped, mut zeroed) = (whole.clone(), whole.clone());
            flipped[at] ^= 0xff;
            zeroed[..at.min(last)].fill(0);
            assert_eq!(found(&flipped, 9), Some(if at < last { 4 } else { 3 }));
            assert_eq!(found(&zeroed, 9), Some(4));
            assert_eq!(found(&whole[..at.max(last)], 9), Some(3));
        }
    }
}

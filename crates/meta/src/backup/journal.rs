//! The files of a drive's move journal (PROTOCOLS 9). Everything here blocks.
//!
//! The folder holds *segments*, `INCARNATION-RANDOM`, with the framing of backups and one [`Frame`]
//! in each frame. Segments need no order, because every entry carries its own. A name that ends in
//! `.partial` is a snapshot that is still being written. The empty file `replayed-INCARNATION`
//! says that the cluster has got all entries since its restore.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use enfilade_placement::{Incarnation, Volume};
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::file::{Reader, Writer};
use crate::api::document::{Document, DocumentKey};
use crate::api::journal::Location;

/// The extension of a segment that is not published yet.
const PARTIAL: &str = "partial";

/// A unit of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Frame {
    /// Locations of versions.
    Locations(Vec<Location>),
    /// The classes, pools and remotes that the following locations may name.
    Documents(Vec<(DocumentKey, Document)>),
    /// The volumes that the following locations name first. A member that never got a fragment has
    /// no shard to report.
    Volumes(Vec<Volume>),
}

/// The journal of one drive.
#[derive(Debug, Clone)]
pub struct Journal {
    folder: PathBuf,
}

impl Journal {
    /// The journal within a drive's folder of backups. Nothing exists until a segment is created.
    pub fn within(backups: &Path) -> Self {
        let folder = backups.join("journal");
        Self { folder }
    }

    /// All files.
    ///
    /// # Errors
    /// When the folder exists and cannot be listed.
    pub fn files(&self) -> Result<Vec<PathBuf>, BackupError> {
        let entries = match fs::read_dir(&self.folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(BackupError::io(&self.folder))?,
        };
        let paths: Result<_, _> = entries.map(|entry| Ok(entry?.path())).collect();
        paths.map_err(BackupError::io(&self.folder))
    }

    /// The incarnation that wrote a published segment; `None` for any other file.
    pub fn incarnation_of(file: &Path) -> Option<Incarnation> {
        let (number, random) = file.file_name()?.to_str()?.split_once('-')?;
        u64::from_str_radix(random, 16).ok()?;
        number.parse().ok().map(Incarnation::new)
    }

    /// Starts a segment. It counts only once it is published, and is removed if it is dropped
    /// before that.
    ///
    /// # Errors
    /// When the drive fails or is out of space.
    pub fn create(&self, incarnation: Incarnation, random: u64) -> Result<Segment, BackupError> {
        let mut builder = fs::DirBuilder::new();
        let made = builder.recursive(true).mode(0o700).create(&self.folder);
        made.map_err(BackupError::io(&self.folder))?;
        let name = format!("{}-{random:016x}.{PARTIAL}", incarnation.get());
        let path = self.folder.join(name);
        let writer = Writer::create(&path)?;
        Ok(Segment {
            writer,
            partial: Some(path),
        })
    }

    fn marker(&self, incarnation: Incarnation) -> PathBuf {
        self.folder.join(format!("replayed-{}", incarnation.get()))
    }

    /// Whether the cluster has yet to get the entries after its restore as `incarnation`.
    pub fn awaits_replay(&self, incarnation: Incarnation) -> bool {
        !matches!(self.folder.try_exists(), Ok(false)) && !self.marker(incarnation).exists()
    }

    /// Ends [`Self::awaits_replay`]. If a power cut undoes this, the replay is repeated.
    ///
    /// # Errors
    /// When the drive fails.
    pub fn mark_replayed(&self, incarnation: Incarnation) -> Result<(), BackupError> {
        let path = self.marker(incarnation);
        File::create(&path)
            .map(drop)
            .map_err(BackupError::io(&path))
    }
}

/// A segment that is being written. After an error it must be dropped.
pub struct Segment {
    writer: Writer,
    /// Its path, until it is published.
    partial: Option<PathBuf>,
}

impl Segment {
    /// Adds a frame, and returns the length of the segment.
    ///
    /// # Errors
    /// When the drive fails or is out of space.
    pub fn append(&mut self, frame: &Frame) -> Result<u64, BackupError> {
        self.writer.add(frame)?;
        Ok(self.writer.bytes())
    }

    /// Makes all frames so far durable, and part of the journal.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn publish(&mut self) -> Result<(), BackupError> {
        self.writer.sync()?;
        let Some(partial) = &self.partial else {
            return Ok(());
        };
        fs::rename(partial, partial.with_extension("")).map_err(BackupError::io(partial))?;
        // The journal's folder and that of the backups may be new too.
        for folder in partial.ancestors().skip(1).take(3) {
            let synced = File::open(folder).and_then(|folder| folder.sync_all());
            synced.map_err(BackupError::io(folder))?;
        }
        self.partial = None;
        Ok(())
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        if let Some(partial) = &self.partial {
            // The next snapshot removes a leftover.
            let _ = fs::remove_file(partial);
        }
    }
}

/// The frames of a segment.
pub struct Frames(Option<Reader>);

impl Frames {
    /// Opens a segment.
    ///
    /// # Errors
    /// When it cannot be opened, or a newer release wrote it. A damaged one has no frames.
    pub fn open(segment: &Path) -> Result<Self, BackupError> {
        match Reader::open(segment) {
            Err(error @ BackupError::Damaged { .. }) => {
                tracing::warn!(%error, "skipped a damaged segment of the move journal");
                Ok(Self(None))
            }
            reader => reader.map(Some).map(Self),
        }
    }
}

impl Iterator for Frames {
    type Item = Frame;

    /// Ends at the first damage. A torn end was never acknowledged, and other drives have the rest.
    fn next(&mut self) -> Option<Frame> {
        self.0.as_mut()?.next().unwrap_or_else(|error| {
            tracing::warn!(%error, "skipped the damaged end of a segment of the move journal");
            self.0 = None;
            None
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE: Incarnation = Incarnation::new(7);

    fn frame(revision: u64) -> Frame {
        let body = "body".into();
        let key = DocumentKey::cluster("class", "WIDE");
        Frame::Documents(vec![(key, Document { revision, body })])
    }

    #[test]
    fn only_published_segments_count_and_any_torn_end_keeps_the_frames_before_it() {
        let drive = tempfile::tempdir().unwrap();
        let journal = Journal::within(&drive.path().join("meta-backups"));
        assert!(journal.files().unwrap().is_empty() && !journal.awaits_replay(LIFE));
        let mut abandoned = journal.create(LIFE, 1).unwrap();
        abandoned.append(&frame(9)).unwrap();
        assert_eq!(Journal::incarnation_of(&journal.files().unwrap()[0]), None);
        drop(abandoned);

        let mut segment = journal.create(LIFE, 2).unwrap();
        let first = segment.append(&frame(1)).unwrap();
        segment.publish().unwrap();
        let second = segment.append(&frame(2)).unwrap();
        segment.publish().unwrap();
        drop(segment);
        let [path] = &journal.files().unwrap()[..] else {
            panic!("not one file");
        };
        assert_eq!(Journal::incarnation_of(path), Some(LIFE));
        let file = File::options().write(true).open(path).unwrap();
        for len in (0..=second).rev() {
            file.set_len(len).unwrap();
            let whole = u64::from(len >= first) + u64::from(len == second);
            let expected: Vec<Frame> = (1..=whole).map(frame).collect();
            assert_eq!(Frames::open(path).unwrap().collect::<Vec<_>>(), expected);
        }

        assert!(journal.awaits_replay(LIFE));
        journal.mark_replayed(LIFE).unwrap();
        assert!(!journal.awaits_replay(LIFE) && journal.awaits_replay(LIFE.next()));
    }
}

//! The backup file format:
//!
//! ```text
//! "ENFBKUP\n" | version: u32 | frames
//! frame: length: u32 | CRC32C: u32 | body, encoded by api::encoding
//! ```
//!
//! Integers are big-endian. The CRC covers the frame's number (u64) and its body, which detects
//! missing, duplicated and misplaced frames.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use enfilade_crypto::DataKey;
use enfilade_digest::crc::{CrcAlgorithm, Digest};
use serde::{Serialize, de::DeserializeOwned};

use super::BackupError;
use crate::api::encoding::{decode, encode};

const MAGIC: &[u8; 8] = b"ENFBKUP\n";

/// The version that this program writes, and the newest that it reads.
pub(super) const VERSION: u32 = 1;

/// Maximum frame size: a MiB of rows plus the row that overflowed it.
const FRAME_BYTES_MAX: u32 = 64 << 20;

/// A file that is being written.
pub struct Writer {
    path: PathBuf,
    file: BufWriter<File>,
    frames: u64,
    bytes: u64,
    digest: Digest,
}

fn checksum(number: u64, body: &[u8]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(&number.to_be_bytes());
    digest.update(body);
    u32::try_from(digest.finalize() & u64::from(u32::MAX)).expect("the value is masked to 32 bits")
}

impl Writer {
    /// Creates or truncates a file, readable only by its owner.
    pub fn create(path: &Path) -> Result<Self, BackupError> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path);
        let mut writer = Self {
            path: path.to_owned(),
            file: BufWriter::new(file.map_err(BackupError::io(path))?),
            frames: 0,
            bytes: 0,
            digest: Digest::new(CrcAlgorithm::Crc64Nvme),
        };
        writer.write(MAGIC)?;
        writer.write(&VERSION.to_be_bytes())?;
        Ok(writer)
    }

    /// Continues a file that has this many frames. The length and the digest count from here.
    pub fn append(path: &Path, frames: u64) -> Result<Self, BackupError> {
        let file = OpenOptions::new().append(true).open(path);
        Ok(Self {
            path: path.to_owned(),
            file: BufWriter::new(file.map_err(BackupError::io(path))?),
            frames,
            bytes: 0,
            digest: Digest::new(CrcAlgorithm::Crc64Nvme),
        })
    }

    /// The number of frames so far.
    pub const fn frames(&self) -> u64 {
        self.frames
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.digest.update(bytes);
        self.bytes += bytes.len() as u64;
        let written = self.file.write_all(bytes);
        written.map_err(BackupError::io(&self.path))
    }

    /// Adds a frame.
    pub fn add<T: Serialize>(&mut self, value: &T) -> Result<(), BackupError> {
        let body = encode(value);
        let len = u32::try_from(body.len()).ok();
        let len = len.filter(|len| *len <= FRAME_BYTES_MAX).ok_or_else(|| {
            let text = format!("frame of {} bytes exceeds the size limit", body.len());
            BackupError::io(&self.path)(io::Error::other(text))
        })?;
        self.write(&len.to_be_bytes())?;
        self.write(&checksum(self.frames, &body).to_be_bytes())?;
        self.write(&body)?;
        self.frames += 1;
        Ok(())
    }

    /// The length so far.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Makes all frames so far durable.
    pub(super) fn sync(&mut self) -> Result<(), BackupError> {
        let synced = self
            .file
            .flush()
            .and_then(|()| self.file.get_ref().sync_all());
        synced.map_err(BackupError::io(&self.path))
    }

    /// Syncs the file and returns its length and digest.
    pub fn finish(mut self) -> Result<(u64, u64), BackupError> {
        self.sync()?;
        Ok((self.bytes, self.digest.finalize()))
    }
}

/// The intact frames of a file whose bodies start with `prefix`, last first, whatever damage lies
/// between them.
pub(super) fn salvage<T: DeserializeOwned>(file: &[u8], prefix: &[u8]) -> impl Iterator<Item = T> {
    (0..file.len()).rev().filter_map(move |at| {
        let (len, rest) = file[at..].split_first_chunk()?;
        let (sum, rest) = rest.split_first_chunk()?;
        let body = rest.get(..u32::from_be_bytes(*len) as usize)?;
        let value = decode(Some(body).filter(|body| body.starts_with(prefix))?).ok()?;
        // Its number is unknown, but each earlier frame has a header of eight bytes.
        let matches = |number| checksum(number, body).to_be_bytes() == *sum;
        (0..=at as u64 / 8).any(matches).then_some(value)
    })
}

/// The context with which a piece is sealed. It binds the piece to its series, file and number.
pub fn piece_context(piece: &Path) -> Vec<u8> {
    let mut names = Vec::from_iter(
        piece
            .iter()
            .rev()
            .take(4)
            .map(|name| name.to_string_lossy()),
    );
    names.reverse();
    names.join("/").into_bytes()
}

/// A file, or a folder that holds it in pieces which are named `0`, `1` and so on.
struct Pieces {
    piece: Box<dyn io::Read + Send>,
    /// The folder, and the number of the next piece.
    rest: Option<(PathBuf, u64)>,
    /// The key with which each piece is sealed.
    key: Option<DataKey>,
}

impl Pieces {
    fn open(path: &Path, key: Option<&DataKey>) -> io::Result<Self> {
        let rest = path.is_dir().then(|| (path.to_owned(), 1));
        let piece = match rest {
            Some(_) => Self::open_piece(&path.join("0"), key)?,
            None => Self::open_piece(path, key)?,
        };
        let key = key.cloned();
        Ok(Self { piece, rest, key })
    }

    fn open_piece(path: &Path, key: Option<&DataKey>) -> io::Result<Box<dyn io::Read + Send>> {
        let Some(key) = key else {
            return Ok(Box::new(File::open(path)?));
        };
        let plain = key.open(&piece_context(path), &std::fs::read(path)?);
        let plain = plain.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        Ok(Box::new(io::Cursor::new(plain)))
    }
}

impl io::Read for Pieces {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            let (read, rest) = (self.piece.read(bytes)?, self.rest.as_mut());
            let Some((folder, next)) = rest.filter(|_| read == 0 && !bytes.is_empty()) else {
                return Ok(read);
            };
            match Self::open_piece(&folder.join(next.to_string()), self.key.as_ref()) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
                piece => (self.piece, *next) = (piece?, *next + 1),
            }
        }
    }
}

/// A file that is being read.
pub(super) struct Reader {
    path: PathBuf,
    file: BufReader<Pieces>,
    frames: u64,
    bytes: u64,
    digest: Digest,
}

impl Reader {
    /// Opens a file that a program of this or an earlier version wrote.
    pub(super) fn open(path: &Path) -> Result<Self, BackupError> {
        Self::open_with(path, None)
    }

    /// Like [`Self::open`], for pieces that may be sealed.
    pub(super) fn open_with(path: &Path, key: Option<&DataKey>) -> Result<Self, BackupError> {
        let file = Pieces::open(path, key).map_err(BackupError::io(path))?;
        let mut reader = Self {
            path: path.to_owned(),
            file: BufReader::new(file),
            frames: 0,
            bytes: 0,
            digest: Digest::new(CrcAlgorithm::Crc64Nvme),
        };
        let mut magic = [0; 8];
        reader.fill(&mut magic)?;
        if magic != *MAGIC {
            return Err(BackupError::damaged(path, "not a backup file"));
        }
        let version = reader.number()?;
        if version != VERSION {
            return Err(BackupError::Newer {
                path: path.to_owned(),
                version,
                known: VERSION,
            });
        }
        Ok(reader)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        match self.file.read_exact(bytes) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                return Err(BackupError::damaged(&self.path, "the file is truncated"));
            }
            Err(error) => return Err(BackupError::io(&self.path)(error)),
        }
        self.digest.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    fn number(&mut self) -> Result<u32, BackupError> {
        let mut word = [0; 4];
        self.fill(&mut word)?;
        Ok(u32::from_be_bytes(word))
    }

    /// The next frame; none at the end of the file.
    pub(super) fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>, BackupError> {
        let left = self.file.fill_buf().map_err(BackupError::io(&self.path))?;
        if left.is_empty() {
            return Ok(None);
        }
        let (len, sum) = (self.number()?, self.number()?);
        let number = self.frames;
        let damaged =
            |reason: &str| BackupError::damaged(&self.path, format!("frame {number} {reason}"));
        if len > FRAME_BYTES_MAX {
            return Err(damaged("is too long"));
        }
        let mut body = vec![0; len as usize];
        self.fill(&mut body)?;
        let damaged =
            |reason: &str| BackupError::damaged(&self.path, format!("frame {number} {reason}"));
        if checksum(number, &body) != sum {
            tracing::trace!(target: "guard", "a frame of a backup file fails its checksum");
            return Err(damaged("does not match its checksum"));
        }
        self.frames += 1;
        let value = decode(&body);
        let value = value.map_err(|error| damaged(&format!("is malformed: {error}")))?;
        Ok(Some(value))
    }

    /// The bytes that were read.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes that were read, and their digest.
    pub(super) fn summary(self) -> (u64, u64) {
        (self.bytes, self.digest.finalize())
    }
}

//! The stored form of an encrypted blob: a sequence of authenticated frames.
//!
//! A frame is `salt | ciphertext | tag`. Every frame but the last holds [`PLAIN_LEN`] bytes, and an
//! empty blob has no frames. The salt is the part number followed by 14 random bytes, and the
//! blob's AES-256-GCM key is derived from the object's data key and the salt, so a part that is
//! uploaded twice never repeats a key and nonce. The nonce counts frames and marks the last one.
//! Each frame repeats the salt, so a range needs no bytes but those of its own frames.

use aws_lc_rs::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};

use crate::key::{DataKey, random};

/// The plaintext bytes in every frame but the last.
pub const PLAIN_LEN: u64 = 64 << 10;

/// The bytes of a frame before its ciphertext.
pub const SALT_LEN: usize = 16;

/// The bytes of a frame after its ciphertext.
pub const TAG_LEN: usize = 16;

/// The bytes that a frame adds to its plaintext.
pub const OVERHEAD: u64 = (SALT_LEN + TAG_LEN) as u64;

/// The stored bytes of every frame but the last.
pub const STORED_LEN: u64 = PLAIN_LEN + OVERHEAD;

type Salt = [u8; SALT_LEN];

/// The stored length of a blob with `plain` bytes of plaintext.
pub const fn stored_len(plain: u64) -> u64 {
    plain.saturating_add(plain.div_ceil(PLAIN_LEN) * OVERHEAD)
}

/// The plaintext length of a blob of `stored` bytes: the inverse of [`stored_len`].
pub const fn plain_len(stored: u64) -> u64 {
    stored / STORED_LEN * PLAIN_LEN + (stored % STORED_LEN).saturating_sub(OVERHEAD)
}

/// A frame is truncated, altered, out of place, or sealed with another key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("encrypted frame {0} is invalid")]
pub struct FrameError(pub u64);

/// The place of a frame in its blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The number of frames before it.
    pub index: u64,
    /// Whether it ends the blob.
    pub last: bool,
}

impl Position {
    fn nonce(self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.index.to_be_bytes());
        nonce[NONCE_LEN - 1] = u8::from(self.last);
        Nonce::assume_unique_for_key(nonce)
    }
}

fn blob_key(key: &DataKey, salt: &Salt) -> LessSafeKey {
    key.derive("frame", salt).cipher()
}

/// Encrypts the frames of one blob, in order.
pub struct Sealer {
    key: LessSafeKey,
    salt: Salt,
    next: u64,
}

impl Sealer {
    /// Starts a blob. `part` is its part number, or 0 if it is the whole object.
    pub fn new(key: &DataKey, part: u16) -> Self {
        let mut salt: Salt = random();
        salt[..2].copy_from_slice(&part.to_be_bytes());
        Self {
            key: blob_key(key, &salt),
            salt,
            next: 0,
        }
    }

    /// Continues a whole object at frame `index`, with a fixed salt, so that every call gives the
    /// same frames. The key must never seal other bytes this way, because its nonces would repeat.
    pub fn repeatable(key: &DataKey, index: u64) -> Self {
        let salt = Salt::default();
        Self {
            key: blob_key(key, &salt),
            salt,
            next: index,
        }
    }

    /// Returns the frames of the next bytes of the blob: a multiple of [`PLAIN_LEN`], or any
    /// positive number if they are the `last`.
    ///
    /// # Errors
    /// For a short frame before the end of the blob.
    pub fn seal(&mut self, plain: &[u8], last: bool) -> Result<Vec<u8>, FrameError> {
        let mut out = Vec::with_capacity(stored_len(plain.len() as u64) as usize);
        let mut chunks = plain.chunks(PLAIN_LEN as usize).peekable();
        while let Some(chunk) = chunks.next() {
            let position = Position {
                index: self.next,
                last: last && chunks.peek().is_none(),
            };
            self.next += 1;
            let invalid = FrameError(position.index);
            if !fits(chunk.len(), position.last) {
                return Err(invalid);
            }
            out.extend_from_slice(&self.salt);
            self.key
                .seal_out_of_place_append(position.nonce(), Aad::empty(), chunk, &[], &mut out)
                .map_err(|_| invalid)?;
        }
        Ok(out)
    }
}

fn fits(len: usize, last: bool) -> bool {
    len as u64 == PLAIN_LEN || last && (1..PLAIN_LEN).contains(&(len as u64))
}

/// Decrypts consecutive frames of one object. The first may be any frame.
///
/// The frames of a blob must share one salt, and the part numbers of blobs must ascend.
pub struct Opener {
    key: DataKey,
    /// The blob of the previous frame.
    blob: Option<(Salt, LessSafeKey)>,
}

impl Opener {
    /// Starts a read of the object that `key` encrypts.
    pub fn new(key: DataKey) -> Self {
        Self { key, blob: None }
    }

    /// Decrypts `frame` in place and returns its plaintext, which starts at [`SALT_LEN`].
    ///
    /// # Errors
    /// Unless the frame is intact and was sealed at `position`.
    pub fn open<'a>(
        &mut self,
        position: Position,
        frame: &'a mut [u8],
    ) -> Result<&'a [u8], FrameError> {
        let invalid = FrameError(position.index);
        let (salt, sealed) = frame.split_first_chunk_mut().ok_or(invalid)?;
        let salt: Salt = *salt;
        if !fits(sealed.len().saturating_sub(TAG_LEN), position.last) {
            return Err(invalid);
        }
        let (_, key) = match &mut self.blob {
            Some(blob) if position.index > 0 && blob.0 == salt => blob,
            Some((before, _)) if position.index > 0 || before[..2] >= salt[..2] => {
                return Err(invalid);
            }
            blob => blob.insert((salt, blob_key(&self.key, &salt))),
        };
        let plain = key.open_in_place(position.nonce(), Aad::empty(), sealed);
        plain.map(|plain| &*plain).map_err(|_| invalid)
    }
}

#[cfg(test)]
mod tests;

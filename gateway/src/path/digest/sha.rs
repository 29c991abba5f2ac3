//! SHA-256 of request bodies.
//!
//! AWS-LC has assembly for every CPU, whereas the sha2 crate falls back to portable code without
//! SHA instructions.

use aws_lc_rs::digest::{Context, SHA256};

/// A SHA-256 in progress. Starting one allocates, so it does not suit short inputs.
pub(crate) struct Sha256(Context);

impl Sha256 {
    pub(crate) fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Hashes the next bytes.
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The digest of all bytes so far.
    pub(crate) fn finish(self) -> [u8; 32] {
        let mut digest = [0; 32];
        digest.copy_from_slice(self.0.finish().as_ref());
        digest
    }
}

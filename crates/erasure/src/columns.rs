//! Column-wise encoding with `reed-solomon-simd`, whose transform needs fewer lookups than a matrix
//! when there are many parity fragments.
//!
//! The encoder copies its input and output, and makes several passes over its work area. Columns of
//! 4 KiB keep that area in the CPU cache; whole fragments take up to twice as long.

use parking_lot::Mutex;
use reed_solomon_simd::ReedSolomonEncoder;

use super::error::ErasureError;
use super::kernel::{CHUNK_BYTES, Kernel};

/// Bytes of a fragment that are encoded at a time.
const COLUMN_BYTES: usize = 4096;

/// The parity count from which the crate beats nibble tables. Measured on AVX2, in GB/s of user
/// data (crate against tables): 16+6 at 5.8 against 6.8, 16+7 at 6.2 against 5.9, 16+16 at 3.4
/// against 2.6.
const PARITY_LEAST: usize = 7;

/// Maximum idle encoders in the pool. Each holds a work area of about `k + m` columns (128 KiB for
/// 20+4). Further encoders are dropped after use.
const IDLE_ENCODERS_MAX: usize = 8;

/// A pool of encoders for one profile, with one in use per encoding thread.
pub(super) struct EncoderPool {
    k: usize,
    m: usize,
    idle: Mutex<Vec<Encoder>>,
}

/// An encoder of the crate and the column width that it is set to.
struct Encoder {
    inner: ReedSolomonEncoder,
    width: usize,
}

impl EncoderPool {
    /// Returns a pool if the crate is faster than `kernel` for this profile.
    pub(super) fn if_faster(k: usize, m: usize, kernel: Kernel) -> Option<Self> {
        let look_ups = matches!(kernel, Kernel::Avx2 | Kernel::Neon);
        (look_ups && m >= PARITY_LEAST).then(|| Self {
            k,
            m,
            idle: Mutex::new(Vec::new()),
        })
    }

    /// Whether fragments of this length are supported. The crate lays out a partial last chunk
    /// differently.
    pub(super) fn takes(length: usize) -> bool {
        length.is_multiple_of(CHUNK_BYTES)
    }

    /// Fills `parity`. Counts and lengths are checked by the caller.
    pub(super) fn encode(
        &self,
        data: &[&[u8]],
        parity: &mut [&mut [u8]],
    ) -> Result<(), ErasureError> {
        debug_assert!(data.iter().all(|fragment| Self::takes(fragment.len())));
        // An encoder that failed may hold half a column: it is dropped, not returned.
        let mut encoder = self
            .take()
            .map_err(|source| ErasureError::Encoder { source })?;
        self.encode_columns(&mut encoder, data, parity)
            .map_err(|source| ErasureError::Encoder { source })?;
        self.give_back(encoder);
        Ok(())
    }

    fn encode_columns(
        &self,
        encoder: &mut Encoder,
        data: &[&[u8]],
        parity: &mut [&mut [u8]],
    ) -> Result<(), reed_solomon_simd::Error> {
        let length = data.first().map_or(0, |fragment| fragment.len());
        for start in (0..length).step_by(COLUMN_BYTES) {
            let range = start..length.min(start + COLUMN_BYTES);
            if encoder.width != range.len() {
                encoder.inner.reset(self.k, self.m, range.len())?;
                encoder.width = range.len();
            }
            for fragment in data {
                encoder.inner.add_original_shard(&fragment[range.clone()])?;
            }
            let result = encoder.inner.encode()?;
            for (output, column) in parity.iter_mut().zip(result.recovery_iter()) {
                output[range.clone()].copy_from_slice(column);
            }
        }
        Ok(())
    }

    fn take(&self) -> Result<Encoder, reed_solomon_simd::Error> {
        let idle = self.idle.lock().pop();
        match idle {
            Some(encoder) => Ok(encoder),
            None => Ok(Encoder {
                inner: ReedSolomonEncoder::new(self.k, self.m, COLUMN_BYTES)?,
                width: COLUMN_BYTES,
            }),
        }
    }

    fn give_back(&self, encoder: Encoder) {
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_ENCODERS_MAX {
            idle.push(encoder);
        }
    }
}

//! The erasure codec and fragment checksums: plain functions over borrowed bytes, without I/O.
//!
//! # The code
//!
//! A stripe of `k` data fragments gets `m` parity fragments from a systematic Reed-Solomon code
//! over GF(2^16). The code is defined by the crate `reed-solomon-simd` 3.1, which implements that
//! of Lin, Al-Naffouri, Han and Chung, "Novel Polynomial Basis With Fast Fourier Transform and Its
//! Application to Reed-Solomon Erasure Codes" (IEEE Trans. Inf. Theory 62, 2016), as C. Taylor's
//! Leopard-RS does: polynomial 0x1002D, Cantor basis. It is maximum distance separable: any `k` of
//! the `k + m` fragments determine the stripe. Each 64 bytes of a fragment are 32 elements: their
//! 32 low bytes, then their 32 high bytes.
//!
//! The parity bytes are a permanent stored format. A golden test pins the generator, so a crate
//! upgrade that changes the code fails before it is shipped.
//!
//! # Matrices
//!
//! The code is linear, so its generator matrix is extracted from the crate once, by encoding unit
//! vectors. Encoding multiplies the data by it. Decoding inverts it for the erasure pattern by
//! Gaussian elimination, caches the wanted rows, and multiplies the surviving fragments by them,
//! which restores data and parity in one pass. The crate's decoder is never called: it transforms
//! 65,536 points (about 270 us) before producing a byte. Its encoder runs at a third of the
//! matrix's speed or less, except for many parity fragments without GFNI, where `columns` uses it.
//! Elsewhere the crate only defines the code and serves as the reference in tests.
//!
//! All coefficients lie in a subfield of 256 elements; `field` explains how that halves the work.
//!
//! # Lengths
//!
//! All fragments of one call have the same nonzero length. If it is not a multiple of 64 bytes,
//! they are treated as zero-padded to the next multiple. Parity beyond that length is then zero
//! too, and is neither stored nor needed: parity of `n` bytes is the first `n` bytes of the parity
//! of the padded fragments, and likewise for restored fragments. A column range may be coded on its
//! own if it begins at a multiple of 64 bytes, and ends at one or at the end of the fragment.
//!
//! # Shortened stripes
//!
//! A small blob fills one data fragment; the others are implicitly zero and not stored (PROTOCOLS
//! 17). [`Codec::encode_shortened`] and [`Codec::reconstruct_shortened`] produce the same bytes as
//! the full code, but touch only the stored fragments.
//!
//! # Checksums
//!
//! [`checksum`] computes and verifies the CRC32C of every 4 KiB block of a fragment (PROTOCOLS 18).
//!
//! # Kernels
//!
//! Each [`Kernel`] multiplies with a different instruction set, with identical results. The process
//! uses the fastest that its CPU supports, unless another is selected at startup.
//!
//! Architecture invariant: all multiplication is behind `kernel`, and all unsafe code is in `simd`.

mod cache;
pub mod checksum;
mod columns;
mod decode;
mod error;
mod field;
mod kernel;
mod matrix;
mod portable;
mod shortened;
mod simd;
#[cfg(test)]
mod tests;

pub use self::error::ErasureError;
pub use self::kernel::{Kernel, KernelError};

use std::fmt;
use std::sync::Arc;

use self::cache::PatternCache;
use self::columns::EncoderPool;
use self::kernel::{Mode, Product};
use self::matrix::Matrix;

/// The most fragments of one stripe, `k + m`: a member index is one byte.
pub const FRAGMENTS_MAX: usize = 256;

/// Encoder and decoder of one profile `k + m`.
///
/// Clones share the generator and the matrix cache. Calls allocate only for a new erasure pattern,
/// and copy fragments only where `columns` is used. Fragment indices are member indices: data
/// `0..k`, parity `k..k + m`. Arguments are checked before any output is written, so an error
/// leaves the outputs unchanged.
#[derive(Clone)]
pub struct Codec {
    inner: Arc<Inner>,
}

struct Inner {
    k: usize,
    m: usize,
    /// `m` rows of `k` coefficients: parity is this matrix times data.
    generator: Matrix,
    kernel: Kernel,
    encoder: Product,
    columns: Option<EncoderPool>,
    cache: PatternCache,
}

impl Codec {
    /// Creates the codec for `k` data and `m` parity fragments, using the process's kernel. Costs
    /// `k` encodes of 64 bytes. The first call in a process also builds the crate's tables (8 MiB).
    ///
    /// # Errors
    ///
    /// [`ErasureError::UnsupportedProfile`] if `k` or `m` is zero, or their sum exceeds
    /// [`FRAGMENTS_MAX`] once the smaller is rounded up to a power of two. Profiles up to 100+16
    /// are well within the limit.
    pub fn new(k: usize, m: usize) -> Result<Self, ErasureError> {
        Self::with_kernel(k, m, Kernel::in_use())
    }

    /// Like [`Codec::new`], with an explicit kernel.
    ///
    /// # Errors
    ///
    /// As for [`Codec::new`].
    ///
    /// # Panics
    ///
    /// The codec panics if the CPU does not support the kernel ([`Kernel::runs_here`]).
    pub fn with_kernel(k: usize, m: usize, kernel: Kernel) -> Result<Self, ErasureError> {
        let total = k.saturating_add(m);
        if k == 0 || m == 0 || total > FRAGMENTS_MAX {
            return Err(ErasureError::UnsupportedProfile { k, m });
        }
        let generator = Matrix::generator(k, m)?;
        let inner = Inner {
            k,
            m,
            kernel,
            encoder: Product::new(kernel, &generator),
            columns: EncoderPool::if_faster(k, m, kernel),
            generator,
            cache: PatternCache::new(k, m),
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// The number of data fragments of a stripe.
    #[must_use]
    pub fn k(&self) -> usize {
        self.inner.k
    }

    /// The number of parity fragments of a stripe.
    #[must_use]
    pub fn m(&self) -> usize {
        self.inner.m
    }

    /// The number of fragments of a stripe, `k + m`.
    #[must_use]
    pub fn fragments(&self) -> usize {
        self.inner.k + self.inner.m
    }

    /// Computes the `m` parity fragments of `k` data fragments.
    ///
    /// # Errors
    ///
    /// [`ErasureError::FragmentCount`] unless there are `k` data and `m` parity slices,
    /// [`ErasureError::Empty`] or [`ErasureError::LengthMismatch`] unless all of them have one
    /// length that is not zero.
    pub fn encode(&self, data: &[&[u8]], parity: &mut [&mut [u8]]) -> Result<(), ErasureError> {
        check_count(self.inner.k, data.len())?;
        check_count(self.inner.m, parity.len())?;
        let lengths = data.iter().map(|fragment| fragment.len());
        check_lengths(lengths.chain(parity.iter().map(|fragment| fragment.len())))?;
        match &self.inner.columns {
            Some(columns) if EncoderPool::takes(data[0].len()) => columns.encode(data, parity)?,
            _ => self.inner.encoder.apply(data, parity, Mode::Set),
        }
        Ok(())
    }

    /// Updates any subset of the parity fragments after a change to the data fragment at `index`.
    /// `delta` is the XOR of its old and new bytes.
    ///
    /// # Errors
    ///
    /// [`ErasureError::IndexOutOfRange`] unless `index` is a data fragment and the others exist,
    /// [`ErasureError::NotParity`] and [`ErasureError::DuplicateIndex`] for the list, and the
    /// length errors of [`Codec::encode`].
    pub fn update_parity(
        &self,
        index: usize,
        delta: &[u8],
        parity: &mut [(usize, &mut [u8])],
    ) -> Result<(), ErasureError> {
        decode::update_parity(&self.inner, index, delta, parity)
    }

    /// Restores any chosen fragments, data or parity, from any `k` fragments of the same stripe.
    ///
    /// Of more than `k` present fragments, those with the lowest indices are used. A wanted
    /// fragment that is present is copied; when only such are wanted, fewer than `k` are enough.
    /// The order of both lists is free.
    ///
    /// # Errors
    ///
    /// [`ErasureError::TooFewFragments`] when fewer than `k` fragments are present,
    /// [`ErasureError::IndexOutOfRange`] and [`ErasureError::DuplicateIndex`] for either list, and
    /// the errors of length that [`Codec::encode`] has.
    pub fn reconstruct(
        &self,
        present: &[(usize, &[u8])],
        wanted: &mut [(usize, &mut [u8])],
    ) -> Result<(), ErasureError> {
        decode::reconstruct(&self.inner, present, wanted)
    }

    /// Computes the `m` parity fragments of a stripe whose only non-zero data fragment is `data`,
    /// at `index` (PROTOCOLS 17). Same bytes as [`Codec::encode`] with the others zero.
    ///
    /// # Errors
    ///
    /// [`ErasureError::IndexOutOfRange`] unless `index` is that of a data fragment, and the
    /// errors of count and length that [`Codec::encode`] has.
    pub fn encode_shortened(
        &self,
        index: usize,
        data: &[u8],
        parity: &mut [&mut [u8]],
    ) -> Result<(), ErasureError> {
        shortened::encode(&self.inner, index, data, parity)
    }

    /// Restores any fragments of a stripe whose only non-zero data fragment is at `index`, from any
    /// one stored fragment of it: that data fragment or any parity fragment (PROTOCOLS 17). Wanted
    /// data fragments other than `index` come out zero.
    ///
    /// # Errors
    ///
    /// [`ErasureError::ImpliedFragment`] when `present` names one of the data fragments that are
    /// not stored, [`ErasureError::IndexOutOfRange`] unless `index` is that of a data fragment
    /// and all others exist in the profile, [`ErasureError::DuplicateIndex`] when a fragment is
    /// wanted twice, and the errors of length that [`Codec::encode`] has.
    pub fn reconstruct_shortened(
        &self,
        index: usize,
        present: (usize, &[u8]),
        wanted: &mut [(usize, &mut [u8])],
    ) -> Result<(), ErasureError> {
        shortened::reconstruct(&self.inner, index, present, wanted)
    }
}

impl fmt::Debug for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Codec")
            .field("k", &self.inner.k)
            .field("m", &self.inner.m)
            .finish()
    }
}

impl Inner {
    fn check_index(&self, index: usize) -> Result<(), ErasureError> {
        check_below(index, self.k + self.m)
    }
}

fn check_below(index: usize, limit: usize) -> Result<(), ErasureError> {
    if index < limit {
        Ok(())
    } else {
        Err(ErasureError::IndexOutOfRange { index, limit })
    }
}

fn check_count(expected: usize, actual: usize) -> Result<(), ErasureError> {
    if expected == actual {
        Ok(())
    } else {
        Err(ErasureError::FragmentCount { expected, actual })
    }
}

/// Checks that all lengths are the same, and not zero.
fn check_lengths(mut lengths: impl Iterator<Item = usize>) -> Result<(), ErasureError> {
    let Some(expected) = lengths.next() else {
        return Ok(());
    };
    if expected == 0 {
        return Err(ErasureError::Empty);
    }
    match lengths.find(|&actual| actual != expected) {
        Some(actual) => Err(ErasureError::LengthMismatch { expected, actual }),
        None => Ok(()),
    }
}

//! Codec errors.

use super::FRAGMENTS_MAX;

/// Errors of [`Codec`](super::Codec). Only [`ErasureError::TooFewFragments`] depends on the state
/// of the cluster: the caller fetches more fragments, or reports the stripe as lost. The others
/// indicate inconsistent arguments and are not retryable.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ErasureError {
    /// The stripe cannot be restored from what is present: fetch further fragments.
    #[error("too few fragments: {needed} needed, {present} present")]
    TooFewFragments {
        /// The profile's `k`.
        needed: usize,
        /// Fragments given.
        present: usize,
    },
    /// The profile is not supported.
    #[error(
        "unsupported profile {k}+{m}: both at least 1, at most {FRAGMENTS_MAX} together when the \
         smaller is rounded up to a power of two"
    )]
    UnsupportedProfile {
        /// Data fragments asked for.
        k: usize,
        /// Parity fragments asked for.
        m: usize,
    },
    /// A list of data or parity fragments does not have the profile's length.
    #[error("{actual} fragments given, the profile has {expected}")]
    FragmentCount {
        /// The profile's `k` or `m`.
        expected: usize,
        /// Fragments given.
        actual: usize,
    },
    /// The fragments are empty.
    #[error("fragments are empty")]
    Empty,
    /// The fragments of one stripe differ in length.
    #[error("fragments of {expected} and of {actual} bytes in one stripe")]
    LengthMismatch {
        /// Bytes of the first fragment.
        expected: usize,
        /// Bytes of the first fragment that differs.
        actual: usize,
    },
    /// A fragment index is outside the profile, or is not a data index where one is required.
    #[error("fragment index {index} is not below {limit}")]
    IndexOutOfRange {
        /// The index given.
        index: usize,
        /// The first index that is too large.
        limit: usize,
    },
    /// A fragment is listed twice.
    #[error("fragment {index} is listed twice")]
    DuplicateIndex {
        /// The index that appears again.
        index: usize,
    },
    /// An implicitly zero data fragment of a shortened stripe was given as the source.
    #[error("fragment {index} of a shortened stripe is implicitly zero and not stored")]
    ImpliedFragment {
        /// The index given.
        index: usize,
    },
    /// A parity update lists a data fragment.
    #[error("fragment {index} is not parity")]
    NotParity {
        /// The index given.
        index: usize,
    },
    /// The underlying encoder rejected valid fragments. This is a bug, not bad input.
    #[error("the encoder rejected valid fragments")]
    Encoder {
        /// The encoder's error.
        #[source]
        source: reed_solomon_simd::Error,
    },
}

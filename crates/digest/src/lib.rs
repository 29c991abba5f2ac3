//! The CRC and MD5 kernels, in a crate that every build optimises fully.
//!
//! A generic or `#[inline]` function is compiled in the crate that calls it, at that crate's
//! optimisation level, where vector code can be ten times slower. No public function here that
//! loops over data may therefore be either.

pub mod bench;
pub mod crc;
pub mod crc64;
pub mod kernel;
pub mod md5;

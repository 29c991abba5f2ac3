//! Clients of the systems outside a cluster: tiers, S3 buckets and webhooks.
//!
//! The crate knows nothing of the cluster. Every call has a deadline, no error holds credentials,
//! and ambient cloud credentials are used only with [`Credentials::Ambient`].

mod credentials;
mod endpoint;
mod error;
mod meter;
#[cfg(any(test, feature = "test-util"))]
pub mod mock;
mod options;
pub mod s3;
#[cfg(test)]
mod tests;
mod tier;
mod transport;
pub mod webhook;
pub mod xml;

pub use self::credentials::Credentials;
pub use self::endpoint::{Endpoint, Location};
pub use self::error::{ErrorResponse, RemoteError, RemoteFailure, find_cause};
pub use self::meter::{Account, Meter, Usage};
pub use self::options::{Checksum, Options, RestoreSpeed};
pub use self::tier::{Access, Expiry, Listed, MARKER, Marker, PROGRESS, Seal, Stored, TierStore};

/// The body of an object. It must not be polled again after an error.
pub type ByteStream = futures::stream::BoxStream<'static, Result<bytes::Bytes, RemoteError>>;

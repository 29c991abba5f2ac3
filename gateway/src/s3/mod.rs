//! The operations of S3: what a client asks, told to the data path and the metadata service.
//!
//! This file holds the one `impl S3`; each operation is in the file of its subject. What is not
//! here answers `NotImplemented`, the default of s3s.

mod backend;
mod body;
mod bucket;
pub(crate) mod checksum;
mod document;
pub(crate) mod errors;
mod list;
mod multipart;
mod object;
mod operations;
mod settings;

pub(crate) use self::backend::Backend;
pub use body::BodyTimes;
pub(crate) use body::announced_len;
pub(crate) use document::Document;
pub(crate) use operations::OPERATIONS;
pub use settings::S3Settings;

//! S3 handlers, which translate requests into calls to the data path and the metadata service.
//!
//! [`operations`] lists every implemented operation. Any other returns `NotImplemented`.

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

//! S3 handlers, which translate requests into calls to the data path and the metadata service.
//!
//! [`operations`] lists every implemented operation. Any other returns `NotImplemented`.

pub(crate) mod acl;
mod amendment;
pub(crate) mod backend;
pub(crate) mod body;
pub(crate) mod bucket;
pub(crate) mod checksum;
mod config;
pub(crate) mod cors;
pub(crate) mod document;
pub(crate) mod errors;
mod fixed;
pub(crate) mod lifecycle;
mod list;
pub(crate) mod lock;
mod multipart;
mod notification;
pub(crate) mod object;
mod operations;
mod quota;
pub(crate) mod replica;
mod replication;
mod settings;
pub(crate) mod sse;
pub(crate) mod tagging;

pub(crate) use self::backend::Backend;
pub use body::BodyTimes;
pub(crate) use body::announced_len;
pub(crate) use document::Document;
pub(crate) use operations::{OPERATIONS, POST_OBJECT};
pub use settings::S3Settings;

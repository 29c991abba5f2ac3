//! Enfilade's S3 gateway: authentication, authorization, S3 operations and the object data path.

mod auth;
pub mod digest;
mod form;
#[cfg(any(test, feature = "test-util"))]
pub mod fuzz;
pub mod identity;
pub mod kms;
pub mod metrics;
mod object_io;
pub mod path;
mod request;
mod s3;
mod service;
pub mod settings;
mod sts;
pub mod view;
pub mod volumes;

pub use s3::{BodyTimes, S3Settings};
pub use service::{Gateway, GatewayError, GatewaySettings};

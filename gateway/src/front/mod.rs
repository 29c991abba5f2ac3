//! The protocols that clients speak: S3, STS and search, with their authentication.

pub mod access;
pub(crate) mod auth;
pub(crate) mod form;
#[cfg(any(test, feature = "test-util"))]
pub mod fuzz;
pub mod ingress;
pub mod proxy;
pub(crate) mod request;
mod response;
pub(crate) mod s3;
pub mod search;
pub mod select;
pub(crate) mod service;
mod shares;
pub(crate) mod sts;
pub mod throttle;

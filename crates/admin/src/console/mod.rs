//! The server side of the web console: its files, its sessions, and its access to the S3 gateway.
//! The routes are in [`crate::api`].

pub(super) mod assets;
pub(super) mod oidc;
pub(super) mod proxy;
pub(super) mod s3_request;
pub(super) mod sessions;

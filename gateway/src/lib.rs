//! Enfilade's S3 gateway: authentication, authorization, S3 operations and the object data path.
//!
//! The layers are, from the top: `front`, `tasks`, `jobs`, `store` and `path`. Each imports only
//! those below it. The re-exports are for other crates.

mod front;
pub mod jobs;
pub mod path;
mod store;
mod tasks;

#[cfg(any(test, feature = "test-util"))]
pub use front::fuzz;
pub use front::request::IgnoredHeader;
pub use front::s3::{BodyTimes, S3Settings};
pub use front::service::{Gateway, GatewayError, GatewaySettings};
pub use front::{access, ingress, proxy, search, select, throttle};
pub use path::{compression, digest, metrics, settings, view, volumes};
pub use store::owner::account_of as bucket_account;
pub use store::rules::lifecycle::{KIND as LIFECYCLE_KIND, transitions_to};
pub use store::rules::prefixes::{RuleKind, rule_prefixes};
pub use store::{class, identity, kms, nas, quota, remotes, root_user, subject};
pub use tasks::unreadable::unreadable_documents;
pub use tasks::{extraction, inline, notification, reencode, replication, rollback, tiering};

/// Adoption of an existing S3 bucket, which is only ever read.
pub mod import {
    pub use crate::front::s3::bucket::check_bucket_name;
    pub use crate::front::s3::bucket::imported::read_settings;
    pub use crate::tasks::import::live::{
        BucketSettings, CutOver, LiveImport, VersionIds, cut_over, start_pass, version_ids,
    };
    pub use crate::tasks::import::{ImportOptions, start};
}

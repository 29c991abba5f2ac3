//! Identities and access policies in AWS's policy language.
//!
//! [`policy`] parses and evaluates one policy, [`directory`] holds the users, groups and roles, and
//! [`decide`] combines a [`Caller`]'s policies with those of a bucket. The crate is pure: it has no
//! I/O, clock or randomness.

mod caller;
mod decision;
pub mod directory;
pub mod minio;
pub mod policy;
pub mod session;

pub use caller::Caller;
pub use decision::{Context, Decision, Request, StatementRef, decide};
pub use directory::{
    AccessKey, Account, Directory, Group, OidcProvider, Role, User, secret_context,
};
pub use policy::{Policy, PolicyError, PolicyKind};
pub use session::{AssumedRole, Session, SessionError, SessionSource, WebIdentity};

/// The id of the root user's account. It does not depend on the root user's name.
pub const ROOT_ACCOUNT: &str = "000000000000";

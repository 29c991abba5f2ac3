//! Users, groups, access keys, policies, roles and OpenID Connect providers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A user.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) arn: String,
    pub(crate) account: String,
    pub(crate) owns_account: bool,
    pub(crate) enabled: bool,
    pub(crate) created: String,
    pub(crate) groups: BTreeSet<String>,
    pub(crate) policies: BTreeSet<String>,
    pub(crate) keys: Vec<Key>,
}

/// An access key, without its secret.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) access_key: String,
    pub(crate) user: String,
    pub(crate) enabled: bool,
    pub(crate) created: String,
}

/// A new access key. This is the only response that contains its secret.
#[derive(Serialize, Deserialize)]
pub(crate) struct IssuedKey {
    pub(crate) user: String,
    pub(crate) account: String,
    pub(crate) arn: String,
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
}

/// The body of `POST users`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AddUser {
    pub(crate) name: String,
    pub(crate) access_key: Option<String>,
    pub(crate) secret_key: Option<String>,
    /// An existing account; by default, the root account.
    pub(crate) account: Option<String>,
    /// Makes the user an owner of `account`.
    pub(crate) owner: bool,
    /// Creates an account that the user owns.
    pub(crate) new_account: bool,
    /// The new account's display name; by default, the user's name.
    pub(crate) display_name: Option<String>,
    /// The new account's email address.
    pub(crate) email: Option<String>,
}

/// The body of `POST keys`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AddKey {
    pub(crate) user: String,
    pub(crate) access_key: Option<String>,
    pub(crate) secret_key: Option<String>,
}

/// The body of `POST user-groups`, and the response to a removal.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Name {
    pub(crate) name: String,
}

/// A group of users.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) members: BTreeSet<String>,
    pub(crate) policies: BTreeSet<String>,
}

/// The body of `POST user-groups/NAME/members`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ChangeMembers {
    pub(crate) add: BTreeSet<String>,
    pub(crate) remove: BTreeSet<String>,
}

/// An identity policy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub(crate) name: String,
    pub(crate) built_in: bool,
    /// Its holders, such as `user alice`.
    pub(crate) attached_to: Vec<String>,
    /// Its JSON text.
    pub(crate) document: String,
}

/// The body of `POST policies`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AddPolicy {
    pub(crate) name: String,
    pub(crate) document: String,
    #[serde(default)]
    pub(crate) replace: bool,
}

/// The holder of a policy: `{"user": NAME}`, `{"group": NAME}` or `{"role": NAME}`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Holder {
    User(String),
    Group(String),
    Role(String),
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name}"),
            Self::Group(name) => write!(f, "group {name}"),
            Self::Role(name) => write!(f, "role {name}"),
        }
    }
}

/// The body of `POST explain`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Explain {
    /// A user's name, `root` or `anonymous`.
    pub(crate) user: String,
    pub(crate) action: String,
    /// An ARN, or `BUCKET[/KEY]`.
    pub(crate) resource: String,
    /// The values of condition keys.
    #[serde(default)]
    pub(crate) context: BTreeMap<String, Vec<String>>,
}

/// The decision on a hypothetical request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Explanation {
    pub(crate) allowed: bool,
    /// `allow`, `explicit-deny` or `implicit-deny`.
    pub(crate) decision: String,
    /// The ARN that was evaluated.
    pub(crate) resource: String,
    /// The deciding statement, if one decided.
    pub(crate) statement: Option<Statement>,
    pub(crate) reason: String,
}

/// A statement of a policy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Statement {
    pub(crate) policy: String,
    pub(crate) index: usize,
    pub(crate) sid: Option<String>,
}

/// A role.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Role {
    pub(crate) name: String,
    pub(crate) arn: String,
    pub(crate) max_session_seconds: u32,
    pub(crate) policies: BTreeSet<String>,
    pub(crate) trust_policy: String,
}

/// The body of `POST roles`. A replacement keeps the role's account, policies and sessions.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AddRole {
    pub(crate) name: String,
    pub(crate) trust_policy: String,
    pub(crate) account: Option<String>,
    pub(crate) max_session_seconds: Option<u64>,
    #[serde(default)]
    pub(crate) replace: bool,
}

/// An OpenID Connect provider.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OidcProvider {
    pub(crate) name: String,
    pub(crate) arn: String,
    pub(crate) issuer: String,
    pub(crate) audiences: Vec<String>,
    pub(crate) jwks: Option<String>,
    pub(crate) jwks_url: Option<String>,
}

/// The body of `POST oidc-providers`. A replacement with the same issuer keeps its sessions.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AddOidcProvider {
    pub(crate) name: String,
    pub(crate) issuer: String,
    pub(crate) audiences: Vec<String>,
    pub(crate) jwks: Option<String>,
    pub(crate) jwks_url: Option<String>,
    #[serde(default)]
    pub(crate) replace: bool,
}

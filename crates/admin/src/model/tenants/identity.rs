//! Users, groups, access keys, policies, roles and OpenID Connect providers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A user.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct User {
    pub name: String,
    pub id: String,
    pub arn: String,
    pub account: String,
    pub owns_account: bool,
    pub enabled: bool,
    pub created: String,
    pub groups: BTreeSet<String>,
    pub policies: BTreeSet<String>,
    pub keys: Vec<Key>,
}

/// An access key, without its secret.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Key {
    pub access_key: String,
    pub user: String,
    pub enabled: bool,
    pub created: String,
    /// From when it is refused.
    #[serde(default)]
    pub expires: Option<String>,
    /// Whether that time has come.
    #[serde(default)]
    pub expired: bool,
    /// The JSON text of the policy that narrows it.
    #[serde(default)]
    pub policy: Option<String>,
}

/// A new access key. This is the only response that contains its secret.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct IssuedKey {
    pub user: String,
    pub account: String,
    pub arn: String,
    pub access_key: String,
    pub secret_key: String,
}

/// The body of `POST users`.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddUser {
    pub name: String,
    pub access_key: Option<String>,
    pub secret_key: Option<String>,
    /// An existing account; by default, the root account.
    pub account: Option<String>,
    /// Makes the user an owner of `account`.
    pub owner: bool,
    /// Creates an account that the user owns.
    pub new_account: bool,
    /// The new account's display name; by default, the user's name.
    pub display_name: Option<String>,
    /// The new account's email address.
    pub email: Option<String>,
}

/// The body of `POST keys`.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddKey {
    pub user: String,
    pub access_key: Option<String>,
    pub secret_key: Option<String>,
    /// From when the key is refused, such as `2030-01-31T12:00:00Z`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// The JSON text of a policy that must allow each request too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
}

/// The body of `POST identity-imports`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportIdentities {
    /// A name for the other server, which is the same in every repetition.
    pub source: String,
    /// The buckets that come from it. Its users are denied all others that exist.
    pub buckets: BTreeSet<String>,
    /// All its `policies`, `groups` and `users`, as the `enfilade` command translates them.
    #[schema(value_type = BTreeMap<String, serde_json::Value>)]
    pub identities: enfilade_iam::minio::Identities,
    /// Changes nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of an import of identities.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct IdentityChanges {
    /// One line for each change, such as `add user alice`.
    pub changes: Vec<String>,
    /// How many of them are removals.
    pub removals: usize,
    /// One line for each thing that is left out or differs here.
    pub not_kept: Vec<String>,
}

/// The body of `POST user-groups`, and the response to a removal.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Name {
    pub name: String,
}

/// A group of users.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = UserGroup)]
pub struct Group {
    pub name: String,
    pub members: BTreeSet<String>,
    pub policies: BTreeSet<String>,
}

/// The body of `POST user-groups/NAME/members`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ChangeMembers {
    pub add: BTreeSet<String>,
    pub remove: BTreeSet<String>,
}

/// An identity policy.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Policy {
    pub name: String,
    pub built_in: bool,
    /// Its holders, such as `user alice`.
    pub attached_to: Vec<String>,
    /// Its JSON text.
    pub document: String,
    /// Describes a denial or a grant that can never apply.
    pub warning: Option<String>,
}

/// The body of `POST policies`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddPolicy {
    pub name: String,
    /// Its JSON text.
    pub document: String,
    #[serde(default)]
    pub replace: bool,
}

/// The holder of a policy: `{"user": NAME}`, `{"group": NAME}` or `{"role": NAME}`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Holder {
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
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Explain {
    /// A user's name, `root` or `anonymous`.
    pub user: String,
    pub action: String,
    /// An ARN, or `BUCKET[/KEY]`.
    pub resource: String,
    /// The values of condition keys.
    #[serde(default)]
    pub context: BTreeMap<String, Vec<String>>,
}

/// The decision on a hypothetical request.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    pub allowed: bool,
    /// `allow`, `explicit-deny` or `implicit-deny`.
    pub decision: String,
    /// The ARN that was evaluated.
    pub resource: String,
    /// The deciding statement, if one decided.
    pub statement: Option<Statement>,
    pub reason: String,
}

/// A statement of a policy.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Statement {
    pub policy: String,
    pub index: usize,
    pub sid: Option<String>,
}

/// A role.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Role {
    pub name: String,
    pub arn: String,
    pub max_session_seconds: u32,
    pub policies: BTreeSet<String>,
    pub trust_policy: String,
}

/// The body of `POST roles`. A replacement keeps the role's account, policies and sessions.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddRole {
    pub name: String,
    /// Its JSON text.
    pub trust_policy: String,
    pub account: Option<String>,
    pub max_session_seconds: Option<u64>,
    #[serde(default)]
    pub replace: bool,
}

/// An OpenID Connect provider.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct OidcProvider {
    pub name: String,
    pub arn: String,
    pub issuer: String,
    pub audiences: Vec<String>,
    pub jwks: Option<String>,
    pub jwks_url: Option<String>,
    /// The roles of a sign-in to the console.
    pub console_roles: Vec<String>,
    /// How the console sends its client secret; `null` if it follows discovery.
    pub console_auth: Option<ClientAuth>,
    /// The URL of the HTTP proxy through which the provider is reached.
    pub proxy: Option<String>,
}

/// How the console sends its client secret to a provider's token endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientAuth {
    /// In the form (client_secret_post).
    Post,
    /// In the Authorization header (client_secret_basic).
    Basic,
}

/// The body of `POST oidc-providers`. A replacement with the same issuer keeps its sessions.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddOidcProvider {
    pub name: String,
    pub issuer: String,
    pub audiences: Vec<String>,
    /// The key set as JSON text, instead of `jwks_url`.
    pub jwks: Option<String>,
    pub jwks_url: Option<String>,
    /// Offers sign-in to the console, with the first of these roles that trusts the user.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub console_roles: Vec<String>,
    /// The scopes that the console asks for besides `openid`, `profile` and `email`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub console_scopes: Vec<String>,
    /// The client secret of the first audience, if the provider requires one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub console_secret: Option<String>,
    /// How the console sends that secret, whatever discovery says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub console_auth: Option<ClientAuth>,
    /// The URL of an HTTP proxy for the provider's https addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
    #[serde(default)]
    pub replace: bool,
}

//! The stored form of identities: one JSON document each, named by its kind and name.
//!
//! Unknown fields are refused, because a field of a later release may restrict access.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ROOT_ACCOUNT;

/// The context with which the secret of access key `id` is sealed. It binds the secret to the key.
pub fn secret_context(id: &str) -> Vec<u8> {
    format!("access-key:{id}").into_bytes()
}

/// The owner of buckets and objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Account {
    /// Twelve digits. Also the canonical user id in ACLs.
    pub id: String,
    /// The name in ACLs and listings.
    pub display_name: String,
    /// The address by which ACLs may name the account.
    pub email: Option<String>,
}

/// A person or application with long-term credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// Unique in the cluster.
    pub name: String,
    /// Random, and never reused.
    pub id: String,
    /// The id of the user's account.
    pub account: String,
    /// Whether the user has full access to that account.
    pub owns_account: bool,
    /// Whether the user's keys and sessions are refused.
    pub disabled: bool,
    /// When the user was created, in Unix seconds.
    pub created_s: i64,
    /// The groups that the user belongs to.
    pub groups: BTreeSet<String>,
    /// The attached policies.
    pub policies: BTreeSet<String>,
    /// The access keys.
    pub keys: Vec<AccessKey>,
}

impl User {
    /// The name of the user in policies.
    pub fn arn(&self) -> String {
        format!("arn:aws:iam::{}:user/{}", self.account, self.name)
    }
}

/// A user's long-term credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessKey {
    /// The access key id, unique in the cluster.
    pub id: String,
    /// The secret key, sealed by the keyring with [`secret_context`], in hexadecimal.
    pub sealed_secret: String,
    /// Whether the key and its sessions are refused.
    pub disabled: bool,
    /// When the key was created, in Unix seconds.
    pub created_s: i64,
}

/// A set of policies that users share. Membership is stored with the user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Group {
    /// Unique in the cluster.
    pub name: String,
    /// The attached policies.
    pub policies: BTreeSet<String>,
}

/// A set of policies that trusted principals can assume for a limited time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Role {
    /// Unique in the cluster.
    pub name: String,
    /// Random, and never reused.
    pub id: String,
    /// The id of the account in which its sessions act.
    pub account: String,
    /// The text of the policy that says who may assume the role.
    pub trust_policy: String,
    /// The attached policies.
    pub policies: BTreeSet<String>,
    /// The longest session, in seconds.
    pub max_session_s: u32,
}

impl Role {
    /// The name of the role in policies and STS requests.
    pub fn arn(&self) -> String {
        format!("arn:aws:iam::{}:role/{}", self.account, self.name)
    }
}

/// An OpenID Connect provider whose tokens can be exchanged for role sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcProvider {
    /// Unique in the cluster.
    pub name: String,
    /// Random, and never reused.
    pub id: String,
    /// The exact `iss` claim of its tokens: an HTTPS URL, or an HTTP URL on loopback.
    pub issuer: String,
    /// The accepted `aud` claims. Never empty.
    pub audiences: Vec<String>,
    /// Its public keys as a JSON Web Key Set. Without them, they are discovered from the issuer.
    pub jwks: Option<String>,
    /// Where to fetch its keys, if they are not on the issuer's host.
    pub jwks_url: Option<String>,
}

impl OidcProvider {
    /// The issuer without its scheme and trailing slash, as it appears in ARNs and condition keys.
    pub fn location(&self) -> &str {
        let rest = self
            .issuer
            .split_once("://")
            .map_or(&*self.issuer, |(_, rest)| rest);
        rest.trim_end_matches('/')
    }

    /// The name of the provider as a `Federated` principal.
    pub fn arn(&self) -> String {
        format!(
            "arn:aws:iam::{ROOT_ACCOUNT}:oidc-provider/{}",
            self.location()
        )
    }
}

//! The cluster's identities, parsed from their documents.

mod limits;
mod records;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::de::DeserializeOwned;

pub(crate) use limits::Limits;
pub use limits::{KEY_LIMITS, KeyLimits};
pub use records::{AccessKey, Account, Group, OidcProvider, Role, User, secret_context};

use crate::caller::{CallerKind, Profile};
use crate::policy::{Policy, PolicyKind};
use crate::{Caller, ROOT_ACCOUNT};

/// The kind of [`Account`] documents.
pub const ACCOUNT: &str = "account";
/// The kind of [`User`] documents.
pub const USER: &str = "user";
/// The kind of [`Group`] documents.
pub const GROUP: &str = "group";
/// The kind of the documents that hold the text of an identity policy.
pub const POLICY: &str = "policy";
/// The kind of [`Role`] documents.
pub const ROLE: &str = "role";
/// The kind of [`OidcProvider`] documents.
pub const OIDC_PROVIDER: &str = "oidc-provider";
/// The kinds of document that make up a directory, besides [`KEY_LIMITS`].
pub const KINDS: [&str; 6] = [ACCOUNT, USER, GROUP, POLICY, ROLE, OIDC_PROVIDER];

/// The policies that always exist, with the actions that each allows on every resource.
const BUILT_IN: [(&str, &str); 4] = [
    ("admin", r#"["admin:*", "s3:*", "sts:*"]"#),
    ("monitor", r#"["admin:Read"]"#),
    ("readonly", r#"["s3:Get*", "s3:List*"]"#),
    ("readwrite", r#"["s3:*"]"#),
];

/// An identity policy that can be attached by name.
#[derive(Clone, Debug)]
pub struct NamedPolicy {
    /// The text as it was stored.
    pub text: String,
    /// Whether the policy is built in, and so cannot be changed.
    pub built_in: bool,
    parsed: Arc<Policy>,
}

/// All identities.
#[derive(Clone, Debug)]
pub struct Directory {
    accounts: BTreeMap<String, Account>,
    users: BTreeMap<String, User>,
    groups: BTreeMap<String, Group>,
    policies: BTreeMap<String, NamedPolicy>,
    roles: BTreeMap<String, Role>,
    providers: BTreeMap<String, OidcProvider>,
    /// The trust policy of each role.
    trust: BTreeMap<String, Policy>,
    /// The name of the user of each access key.
    key_users: BTreeMap<String, String>,
    /// By access key. `None` if they cannot be read.
    limits: BTreeMap<String, Option<Arc<Limits>>>,
    /// In alphabetical order.
    problems: Vec<String>,
}

fn root_account() -> Account {
    Account {
        id: ROOT_ACCOUNT.into(),
        display_name: "root".into(),
        email: None,
    }
}

impl Default for Directory {
    fn default() -> Self {
        Self::load(std::iter::empty())
    }
}

impl Directory {
    /// Parses documents, given as kind, name and body. One that cannot be read is left out and
    /// listed in [`Self::problems`]; whoever depends on it is denied everything.
    pub fn load<'a>(documents: impl Iterator<Item = (&'a str, &'a str, &'a [u8])>) -> Self {
        let mut directory = Self {
            accounts: BTreeMap::from([(ROOT_ACCOUNT.into(), root_account())]),
            users: BTreeMap::new(),
            groups: BTreeMap::new(),
            policies: BTreeMap::new(),
            roles: BTreeMap::new(),
            providers: BTreeMap::new(),
            trust: BTreeMap::new(),
            key_users: BTreeMap::new(),
            limits: BTreeMap::new(),
            problems: Vec::new(),
        };
        for (name, actions) in BUILT_IN {
            let text = format!(
                "{{\n  \"Version\": \"2012-10-17\",\n  \"Statement\": [{{\n    \"Effect\": \
                 \"Allow\",\n    \"Action\": {actions},\n    \"Resource\": \"*\"\n  }}]\n}}\n"
            );
            if let Err(problem) = directory.add_policy(name, &text, true) {
                directory
                    .problems
                    .push(format!("cannot read policy {name}: {problem}"));
            }
        }
        for (kind, name, body) in documents {
            directory.update(kind, name, Some(body));
        }
        directory
    }

    /// Replaces one document, or removes it if `body` is `None`. Built-in policies do not change.
    pub fn update(&mut self, kind: &str, name: &str, body: Option<&[u8]>) {
        if kind == POLICY && BUILT_IN.iter().any(|(built_in, _)| *built_in == name) {
            return;
        }
        self.remove(kind, name);
        let subject = format!("cannot read {kind} {name}: ");
        self.problems.retain(|known| !known.starts_with(&subject));
        if let Some(Err(problem)) = body.map(|body| self.add(kind, name, body)) {
            self.problems.push(subject + &problem);
            self.problems.sort();
        }
    }

    fn remove(&mut self, kind: &str, name: &str) {
        match kind {
            ACCOUNT if name == ROOT_ACCOUNT => {
                self.accounts.insert(name.to_owned(), root_account());
            }
            ACCOUNT => drop(self.accounts.remove(name)),
            USER => {
                let keys = self.users.remove(name).map(|user| user.keys);
                for key in keys.unwrap_or_default() {
                    // The key's id may have been given to another user since.
                    if self.key_users.get(&key.id).is_some_and(|user| user == name) {
                        self.key_users.remove(&key.id);
                    }
                }
            }
            GROUP => drop(self.groups.remove(name)),
            KEY_LIMITS => drop(self.limits.remove(name)),
            OIDC_PROVIDER => drop(self.providers.remove(name)),
            POLICY => drop(self.policies.remove(name)),
            ROLE => {
                self.roles.remove(name);
                self.trust.remove(name);
            }
            _ => {}
        }
    }

    fn add(&mut self, kind: &str, name: &str, body: &[u8]) -> Result<(), String> {
        fn insert<T: DeserializeOwned>(
            map: &mut BTreeMap<String, T>,
            name: &str,
            body: &[u8],
        ) -> Result<(), String> {
            map.insert(
                name.to_owned(),
                serde_json::from_slice(body).map_err(|e| e.to_string())?,
            );
            Ok(())
        }
        match kind {
            ACCOUNT => insert(&mut self.accounts, name, body),
            USER => {
                let user: User = serde_json::from_slice(body).map_err(|e| e.to_string())?;
                let keys = user
                    .keys
                    .iter()
                    .map(|key| (key.id.clone(), name.to_owned()));
                self.key_users.extend(keys);
                self.users.insert(name.to_owned(), user);
                Ok(())
            }
            GROUP => insert(&mut self.groups, name, body),
            KEY_LIMITS => self.add_limits(name, body),
            OIDC_PROVIDER => insert(&mut self.providers, name, body),
            POLICY => self.add_policy(
                name,
                str::from_utf8(body).map_err(|e| e.to_string())?,
                false,
            ),
            ROLE => {
                let role: Role = serde_json::from_slice(body).map_err(|e| e.to_string())?;
                let trust = Policy::parse(&role.trust_policy, PolicyKind::Trust);
                self.roles.insert(name.to_owned(), role);
                self.trust
                    .insert(name.to_owned(), trust.map_err(|e| e.to_string())?);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn add_policy(&mut self, name: &str, text: &str, built_in: bool) -> Result<(), String> {
        let policy = Policy::parse(text, PolicyKind::Identity).map_err(|e| e.to_string())?;
        let parsed = Arc::new(policy.described_as(&format!("policy {name}")));
        self.policies.insert(
            name.into(),
            NamedPolicy {
                text: text.into(),
                built_in,
                parsed,
            },
        );
        Ok(())
    }

    fn user_profile(&self, user: &User) -> Profile {
        let kind = if user.owns_account {
            CallerKind::AccountOwner
        } else {
            CallerKind::User
        };
        let policies = user
            .groups
            .iter()
            .try_fold(user.policies.clone(), |mut names, group| {
                let group = self
                    .groups
                    .get(group)
                    .ok_or_else(|| format!("group {group}"))?;
                names.extend(group.policies.iter().cloned());
                Ok::<_, Arc<str>>(names)
            });
        Profile {
            policies: policies.and_then(|names| self.attached(&names)),
            ..Profile::new(kind, &user.account, &user.name, &user.id, user.arn())
        }
    }

    fn attached(&self, names: &BTreeSet<String>) -> Result<Vec<Arc<Policy>>, Arc<str>> {
        let find = |name| match self.policies.get(name) {
            Some(policy) => Ok(policy.parsed.clone()),
            None => Err(format!("policy {name}").into()),
        };
        names.iter().map(find).collect()
    }

    /// The documents that could not be read.
    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    /// The key `id` and its user, if both are enabled. [`Self::key_caller`] has its limits.
    pub fn access_key(&self, id: &str) -> Option<(&User, &AccessKey)> {
        if self.limits.get(id).is_some_and(Option::is_none) {
            return None;
        }
        let user = self.user_of_key(id).filter(|user| !user.disabled)?;
        Some((
            user,
            user.keys.iter().find(|key| key.id == id && !key.disabled)?,
        ))
    }

    /// The user who has the key `id`, enabled or not. Never use it to authenticate.
    pub fn user_of_key(&self, id: &str) -> Option<&User> {
        self.users.get(self.key_users.get(id)?)
    }

    /// The named user as a caller, unless it is missing or disabled.
    pub fn caller(&self, user: &str) -> Option<Caller> {
        let user = self.users.get(user).filter(|user| !user.disabled)?;
        Some(Caller::new(self.user_profile(user)))
    }

    /// The account `id`. The root account always exists.
    pub fn account(&self, id: &str) -> Option<Account> {
        self.accounts.get(id).cloned()
    }

    /// The account with this email address, in any case.
    pub fn account_by_email(&self, email: &str) -> Option<Account> {
        let has_it = |a: &&Account| {
            a.email
                .as_ref()
                .is_some_and(|e| e.eq_ignore_ascii_case(email))
        };
        self.accounts.values().find(has_it).cloned()
    }

    /// All accounts, by id.
    pub fn accounts(&self) -> &BTreeMap<String, Account> {
        &self.accounts
    }

    /// All users, by name.
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// All groups, by name.
    pub fn groups(&self) -> &BTreeMap<String, Group> {
        &self.groups
    }

    /// All identity policies, by name.
    pub fn policies(&self) -> &BTreeMap<String, NamedPolicy> {
        &self.policies
    }

    /// All roles, by name.
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }

    /// All OpenID Connect providers, by name.
    pub fn oidc_providers(&self) -> &BTreeMap<String, OidcProvider> {
        &self.providers
    }

    /// The role `name`.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name)
    }

    /// The role with this ARN.
    pub fn role_by_arn(&self, arn: &str) -> Option<&Role> {
        self.role(arn.rsplit_once('/')?.1)
            .filter(|role| role.arn() == arn)
    }

    /// The provider `name`.
    pub fn oidc_provider(&self, name: &str) -> Option<&OidcProvider> {
        self.providers.get(name)
    }

    /// The provider whose tokens have this `iss` claim.
    pub fn oidc_provider_by_issuer(&self, issuer: &str) -> Option<&OidcProvider> {
        self.providers
            .values()
            .find(|provider| provider.issuer == issuer)
    }
}

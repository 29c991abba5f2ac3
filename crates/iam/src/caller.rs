//! An authenticated principal with its policies.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use crate::directory::Limits;
use crate::policy::Policy;
use crate::{Context, Decision, ROOT_ACCOUNT, Request, StatementRef};

/// The identity that makes a request. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Caller(Arc<Profile>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallerKind {
    Root,
    AccountOwner,
    User,
    Role,
    /// The holder of an OpenID Connect token who has not assumed a role yet.
    Federated,
}

#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub(crate) kind: CallerKind,
    pub(crate) account: String,
    pub(crate) name: String,
    /// The value of `aws:userid`.
    pub(crate) id: String,
    pub(crate) arn: String,
    /// The value of `aws:PrincipalArn`. For a role session, the ARN of the role.
    pub(crate) principal_arn: String,
    /// The identity policies, or a description of one that cannot be read.
    pub(crate) policies: Result<Vec<Arc<Policy>>, Arc<str>>,
    pub(crate) session_policy: Option<Arc<Policy>>,
    /// Those of the access key that signed the request, or that its session came from.
    pub(crate) key_limits: Option<Arc<Limits>>,
    /// The condition keys of a session: its time of issue and its token's claims.
    pub(crate) session_keys: BTreeMap<String, Vec<String>>,
}

impl Profile {
    pub(crate) fn new(kind: CallerKind, account: &str, name: &str, id: &str, arn: String) -> Self {
        Self {
            kind,
            account: account.to_owned(),
            name: name.to_owned(),
            id: id.to_owned(),
            principal_arn: arn.clone(),
            arn,
            policies: Ok(Vec::new()),
            session_policy: None,
            key_limits: None,
            session_keys: BTreeMap::new(),
        }
    }
}

impl Caller {
    pub(crate) fn new(profile: Profile) -> Self {
        Self(Arc::new(profile))
    }

    pub(crate) fn profile(&self) -> &Profile {
        &self.0
    }

    /// The root user.
    pub fn root() -> Self {
        static ROOT: LazyLock<Caller> = LazyLock::new(|| {
            let arn = format!("arn:aws:iam::{ROOT_ACCOUNT}:root");
            Caller::new(Profile::new(
                CallerKind::Root,
                ROOT_ACCOUNT,
                "root",
                ROOT_ACCOUNT,
                arn,
            ))
        });
        ROOT.clone()
    }

    /// The id of the caller's account.
    pub fn account(&self) -> &str {
        &self.0.account
    }

    /// The ARN of the user or role session.
    pub fn arn(&self) -> &str {
        &self.0.arn
    }

    /// The name of the user or role.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The unique id of the user or role session: the value of `aws:userid`.
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// Whether this is the root user.
    pub fn is_root(&self) -> bool {
        self.0.kind == CallerKind::Root
    }

    /// Whether the caller owns its account, as the root user does.
    pub fn owns_account(&self) -> bool {
        matches!(self.0.kind, CallerKind::Root | CallerKind::AccountOwner)
    }

    /// Whether the caller's access key, or that of its session, has an expiry or a policy.
    pub fn has_limited_key(&self) -> bool {
        self.0.key_limits.is_some()
    }

    /// When that key expires, in Unix seconds.
    pub fn key_expires_s(&self) -> Option<i64> {
        self.0.key_limits.as_ref()?.stored.expires_s
    }

    /// Evaluates the caller's identity policies, and those of its key and its session.
    pub fn evaluate(&self, request: &Request) -> Decision {
        let policies = match &self.0.policies {
            Ok(policies) => policies,
            Err(what) => return Decision::Deny(StatementRef::Unreadable(what.clone())),
        };
        let administers = request
            .action
            .get(..6)
            .is_some_and(|s| s.eq_ignore_ascii_case("admin:"));
        if administers && self.account() != ROOT_ACCOUNT {
            return Decision::Deny(StatementRef::ForeignAccount);
        }
        let mut decision = Decision::Default;
        if self.owns_account() {
            decision = Decision::Allow(StatementRef::AccountOwner);
        }
        for policy in policies {
            match policy.evaluate(Some(self), request) {
                denial @ Decision::Deny(_) => return denial,
                other if decision == Decision::Default => decision = other,
                _ => {}
            }
        }
        self.narrowing(request).unwrap_or(decision)
    }

    /// Whether the caller has a permission that administrators may give to any account, such as
    /// the use of a remote. Outside the root account, neither ownership nor `"Resource": "*"` gives
    /// it: those are meant for the account's own resources.
    pub fn is_granted(&self, request: &Request) -> bool {
        if self.account() == ROOT_ACCOUNT {
            return self.evaluate(request).is_allowed();
        }
        let Ok(policies) = &self.0.policies else {
            return false;
        };
        let denies = |policy: &Arc<Policy>| policy.evaluate(Some(self), request).is_denied();
        policies.iter().any(|one| one.delegates(self, request))
            && !policies.iter().any(denies)
            && self.session_allows(request)
    }

    pub(crate) fn session_allows(&self, request: &Request) -> bool {
        self.narrowing(request).is_none()
    }

    /// The refusal of the key's policy or of the session policy. Each must allow the request.
    fn narrowing(&self, request: &Request) -> Option<Decision> {
        let of_key = self.0.key_limits.as_ref().and_then(|it| it.policy.as_ref());
        let policies = of_key.into_iter().chain(self.0.session_policy.as_deref());
        let decisions = policies.map(|policy| policy.evaluate(Some(self), request));
        let refusals = decisions.filter(|decision| !decision.is_allowed());
        refusals.max_by_key(Decision::is_denied)
    }
}

/// Adds the keys that describe the caller. A request cannot supply them.
pub(crate) struct CallerContext<'a> {
    pub(crate) caller: Option<&'a Caller>,
    pub(crate) rest: &'a dyn Context,
}

impl Context for CallerContext<'_> {
    fn values(&self, key: &str) -> Option<Vec<String>> {
        let profile = self.caller.map(Caller::profile);
        let value = match key {
            "aws:userid" => profile.map_or("anonymous", |p| &p.id),
            "aws:principalaccount" => profile.map_or("anonymous", |p| &p.account),
            "aws:principalarn" => &profile?.principal_arn,
            "aws:principalisawsservice" => profile.map(|_| "false")?,
            "aws:viaawsservice" => profile.map(|_| "false")?,
            // As on AWS, only temporary credentials have this key.
            "aws:multifactorauthpresent" => {
                profile?.session_keys.values().next().map(|_| "false")?
            }
            "aws:username" => {
                let is_user =
                    |p: &&Profile| matches!(p.kind, CallerKind::User | CallerKind::AccountOwner);
                &profile.filter(is_user)?.name
            }
            "aws:principaltype" => match profile.map(|p| p.kind) {
                None => "Anonymous",
                Some(CallerKind::Root | CallerKind::AccountOwner) => "Account",
                Some(CallerKind::User) => "User",
                Some(CallerKind::Role) => "AssumedRole",
                Some(CallerKind::Federated) => "WebIdentityUser",
            },
            "aws:tokenissuetime" | "aws:federatedprovider" => {
                return profile?.session_keys.get(key).cloned();
            }
            _ if ["aws:", "s3:", "sts:"]
                .iter()
                .any(|service| key.starts_with(service)) =>
            {
                return self.rest.values(key);
            }
            _ => return profile?.session_keys.get(key).cloned(),
        };
        Some(vec![value.to_owned()])
    }
}

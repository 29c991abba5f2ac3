//! Requests, decisions, and the rules that combine identity policies, bucket policies and ACLs.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::Caller;
use crate::policy::{Policy, Reach};

/// The values of a request's condition keys.
pub trait Context {
    /// Returns the values of `key`, or `None` if the request lacks it. The key is in lower case,
    /// except for a tag name after `/`. Keys that describe the caller are never requested.
    fn values(&self, key: &str) -> Option<Vec<String>>;
}

impl Context for () {
    fn values(&self, _: &str) -> Option<Vec<String>> {
        None
    }
}

impl Context for BTreeMap<String, Vec<String>> {
    fn values(&self, key: &str) -> Option<Vec<String>> {
        self.get(key).cloned()
    }
}

/// An action on a resource.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The action, such as `s3:GetObject`.
    pub action: &'a str,
    /// The ARN of the resource.
    pub resource: &'a str,
    /// The values of condition keys.
    pub context: &'a dyn Context,
}

/// The statement or fixed rule behind a decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatementRef {
    /// A statement of a policy.
    Statement {
        /// Describes the policy, for example `policy readonly` or `the bucket policy`.
        policy: Arc<str>,
        /// The statement's position, from 0.
        index: usize,
        /// Its `Sid`.
        sid: Option<Arc<str>>,
    },
    /// The owner of an account needs no identity policy.
    AccountOwner,
    /// An access control list.
    Acl,
    /// Only users of the root account may use the admin API.
    ForeignAccount,
    /// A policy or group of the caller cannot be read. It may hold a denial, so all is denied.
    Unreadable(Arc<str>),
}

impl fmt::Display for StatementRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Statement {
                policy,
                index,
                sid: Some(sid),
            } => {
                write!(f, "Statement[{index}] (Sid {sid:?}) of {policy}")
            }
            Self::Statement {
                policy,
                index,
                sid: None,
            } => {
                write!(f, "Statement[{index}] of {policy}")
            }
            Self::AccountOwner => f.write_str("ownership of the account"),
            Self::Acl => f.write_str("an ACL"),
            Self::ForeignAccount => f.write_str("the rule that only the root account administers"),
            Self::Unreadable(what) => write!(f, "{what}, which is missing or unreadable"),
        }
    }
}

/// The result of an evaluation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Allowed.
    Allow(StatementRef),
    /// Denied explicitly.
    Deny(StatementRef),
    /// Denied because nothing allows it.
    Default,
}

impl Decision {
    /// Whether the request may proceed.
    pub fn is_allowed(&self) -> bool {
        matches!(self, Self::Allow(_))
    }

    /// Whether the request is denied explicitly.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Deny(_))
    }
}

/// Adds the keys that name the account of the resource.
struct ResourceContext<'a> {
    account: &'a str,
    rest: &'a dyn Context,
}

impl Context for ResourceContext<'_> {
    fn values(&self, key: &str) -> Option<Vec<String>> {
        match key {
            "aws:resourceaccount" | "s3:resourceaccount" => Some(vec![self.account.to_owned()]),
            _ => self.rest.values(key),
        }
    }
}

/// Decides a request on a resource of `resource_account`. `caller` is `None` if it is anonymous.
///
/// An explicit denial wins. Within an account, either an identity policy or a resource policy that
/// names the caller must allow the request. Across accounts both sides must: the caller's identity
/// policies, and the resource policy or an ACL. An ACL grants to accounts, so it never replaces
/// an identity policy.
pub fn decide(
    caller: Option<&Caller>,
    request: &Request,
    resource_account: &str,
    bucket_policy: Option<&Policy>,
    acl_allows: bool,
) -> Decision {
    let context = ResourceContext {
        account: resource_account,
        rest: request.context,
    };
    let request = &Request {
        context: &context,
        ..*request
    };
    let by_acl = || {
        if acl_allows {
            Decision::Allow(StatementRef::Acl)
        } else {
            Decision::Default
        }
    };
    let (resource, reach) = bucket_policy.map_or((Decision::Default, Reach::Caller), |policy| {
        policy.evaluate_reach(caller, request)
    });
    let Some(caller) = caller else {
        return if resource == Decision::Default {
            by_acl()
        } else {
            resource
        };
    };
    let same_account = caller.account() == resource_account;
    let identity = caller.evaluate(request);
    // No bucket policy can lock out those who must be able to repair it.
    let repairs = caller.is_root() || (same_account && caller.owns_account());
    if identity.is_denied() || (repairs && manages_bucket_policy(request.action)) {
        return identity;
    }
    match (identity, resource) {
        (_, denial @ Decision::Deny(_)) => denial,
        (allowed @ Decision::Allow(_), _) if same_account => allowed,
        (Decision::Allow(_), Decision::Default) => by_acl(),
        (Decision::Allow(_), allowed) => allowed,
        (_, allowed)
            if same_account && reach == Reach::Caller && caller.session_allows(request) =>
        {
            allowed
        }
        _ => Decision::Default,
    }
}

fn manages_bucket_policy(action: &str) -> bool {
    [
        "s3:GetBucketPolicy",
        "s3:PutBucketPolicy",
        "s3:DeleteBucketPolicy",
    ]
    .iter()
    .any(|name| name.eq_ignore_ascii_case(action))
}

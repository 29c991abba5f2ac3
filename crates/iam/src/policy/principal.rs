//! The `Principal` element.

use super::json::Json;
use super::{PolicyError, PolicyKind};
use crate::Caller;
use crate::caller::CallerKind;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Principal {
    Everyone,
    Account(String),
    /// A user, a role or a role session.
    Arn(String),
    /// The ARN of an OpenID Connect provider.
    Federated(String),
    /// An AWS service. None makes requests here.
    Service,
}

/// How closely a principal names a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    /// It names the caller's account, which must pass the grant on in an identity policy.
    Account,
    /// It names the caller, or everyone.
    Caller,
}

impl Principal {
    pub(super) fn reach(&self, caller: Option<&Caller>) -> Option<Reach> {
        let Some(caller) = caller else {
            return (*self == Self::Everyone).then_some(Reach::Caller);
        };
        let profile = caller.profile();
        let federated = profile.kind == CallerKind::Federated;
        let named = match self {
            Self::Everyone => true,
            Self::Account(id) if *id == profile.account && !caller.owns_account() => {
                return Some(Reach::Account);
            }
            Self::Account(id) => *id == profile.account,
            Self::Arn(arn) => *arn == profile.arn || *arn == profile.principal_arn,
            Self::Federated(arn) => federated && *arn == profile.arn,
            Self::Service => false,
        };
        named.then_some(Reach::Caller)
    }
}

pub(super) fn parse(
    value: &Json,
    field: &str,
    kind: PolicyKind,
) -> Result<Vec<Principal>, PolicyError> {
    match value {
        Json::String(text) if text == "*" => return Ok(vec![Principal::Everyone]),
        Json::Object(members) if !members.is_empty() => {}
        _ => {
            return Err(PolicyError::new(
                field,
                r#"must be "*" or an object such as {"AWS": ARN}"#,
            ));
        }
    }
    let mut principals = Vec::new();
    for (name, values) in value.members(field)? {
        let parse = match name.as_str() {
            "AWS" => aws,
            "CanonicalUser" => account,
            "Service" => |_: &str| Ok(Principal::Service),
            "Federated" if kind == PolicyKind::Trust => federated,
            _ => {
                let problem = format!(
                    "unknown principal type {name:?}; expected AWS, CanonicalUser, Service or, \
                     in a trust policy, Federated"
                );
                return Err(PolicyError::new(field, problem));
            }
        };
        principals.extend(values.each(&format!("{field}.{name}"), parse)?);
    }
    Ok(principals)
}

fn account(id: &str) -> Result<Principal, String> {
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(format!("{id:?} is not an account id"));
    }
    Ok(Principal::Account(id.to_owned()))
}

fn aws(text: &str) -> Result<Principal, String> {
    let is_name = |rest: &str, kind: &str| {
        rest.strip_prefix(kind)
            .is_some_and(|name| !name.is_empty() && !name.contains(['*', '?']))
    };
    let parts: Vec<&str> = text.splitn(6, ':').collect();
    let arn = |id| account(id).map(|_| Principal::Arn(text.to_owned()));
    let parsed = match parts[..] {
        ["*"] => Ok(Principal::Everyone),
        // A bare name is more likely a user's than an account's, and would match nobody.
        [id] if id.bytes().all(|byte| byte.is_ascii_digit()) => account(id),
        ["arn", "aws", "iam", "", id, "root"] => account(id),
        ["arn", "aws", "iam", "", id, rest] if is_name(rest, "user/") => arn(id),
        ["arn", "aws", "iam", "", id, rest] if is_name(rest, "role/") => arn(id),
        ["arn", "aws", "sts", "", id, rest] if is_name(rest, "assumed-role/") => arn(id),
        _ => Err(String::new()),
    };
    parsed.map_err(|_| {
        format!(
            "{text:?} is not \"*\", an account id, or an ARN without wildcards such as \
             arn:aws:iam::ACCOUNT:user/NAME"
        )
    })
}

fn federated(text: &str) -> Result<Principal, String> {
    if text.starts_with("arn:aws:iam::") && text.contains(":oidc-provider/") {
        return Ok(Principal::Federated(text.to_owned()));
    }
    Err(format!(
        "{text:?} is not an ARN such as arn:aws:iam::ACCOUNT:oidc-provider/HOST"
    ))
}

//! The parameters of an STS request, from its query and its form-encoded body.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use enfilade_iam::{Policy, PolicyKind};

use crate::front::request::Head;
use crate::front::sts::response::StsError;

/// The longest session policy in characters, without its white space, as in AWS.
const POLICY_LEN_MAX: usize = 2048;

/// Parameters of the protocol and of signatures, besides `X-Amz-*`.
const COMMON: [&str; 2] = ["Action", "Version"];

pub(super) struct Parameters(BTreeMap<String, String>);

impl Parameters {
    pub(super) fn parse(head: &Head, body: &[u8]) -> Result<Self, StsError> {
        let mut all = BTreeMap::new();
        let query = head.query.iter().cloned();
        for (name, value) in query.chain(form_urlencoded::parse(body).into_owned()) {
            if all.get(&name).is_some_and(|other| *other != value) {
                let text = format!("The parameter {name:?} has several values");
                return Err(StsError::validation(text));
            }
            all.insert(name, value);
        }
        // SDKs send an empty value for an empty list.
        all.retain(|_, value| !value.is_empty());
        Ok(Self(all))
    }

    /// Refuses any other parameter: ignoring `PolicyArns` or `TokenCode` would grant more than the
    /// client asked for.
    pub(super) fn allow_only(&self, known: &[&str]) -> Result<(), StsError> {
        let is_known = |name: &str| {
            known.contains(&name) || COMMON.contains(&name) || name.starts_with("X-Amz-")
        };
        match self.0.keys().find(|name| !is_known(name)) {
            Some(name) => Err(StsError::validation(format!(
                "The parameter {name:?} is not supported"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn required(&self, name: &str) -> Result<&str, StsError> {
        let missing = || StsError::validation(format!("The parameter {name} is required"));
        self.get(name).ok_or_else(missing)
    }

    /// `DurationSeconds`.
    pub(super) fn duration(
        &self,
        default: i64,
        range: RangeInclusive<i64>,
    ) -> Result<i64, StsError> {
        let Some(text) = self.get("DurationSeconds") else {
            return Ok(default.min(*range.end()));
        };
        let seconds = text.parse().ok().filter(|seconds| range.contains(seconds));
        seconds.ok_or_else(|| {
            let (min, max) = range.into_inner();
            StsError::validation(format!("DurationSeconds must be between {min} and {max}"))
        })
    }

    /// `RoleSessionName`, which becomes part of an ARN.
    pub(super) fn session_name(&self) -> Result<&str, StsError> {
        let name = self.required("RoleSessionName")?;
        let is_allowed = |one: char| one.is_ascii_alphanumeric() || "_+=,.@-".contains(one);
        match (2..=64).contains(&name.len()) && name.chars().all(is_allowed) {
            true => Ok(name),
            false => Err(StsError::validation(
                "RoleSessionName must have 2 to 64 letters, digits or characters of _+=,.@-",
            )),
        }
    }

    /// `Policy`, validated and without white space.
    pub(super) fn policy(&self) -> Result<Option<String>, StsError> {
        let Some(text) = self.get("Policy") else {
            return Ok(None);
        };
        let malformed = |cause: String| {
            StsError::new(
                "MalformedPolicyDocument",
                format!("Invalid Policy: {cause}"),
            )
        };
        let policy = Policy::parse(text, PolicyKind::Identity);
        policy.map_err(|error| malformed(error.to_string()))?;
        let json = serde_json::from_str::<serde_json::Value>(text.trim_start_matches('\u{feff}'));
        let compact = json
            .map_err(|error| malformed(error.to_string()))?
            .to_string();
        if compact.chars().count() > POLICY_LEN_MAX {
            let text = format!("Policy must have at most {POLICY_LEN_MAX} characters");
            return Err(StsError::new("PackedPolicyTooLarge", text));
        }
        Ok(Some(compact))
    }
}

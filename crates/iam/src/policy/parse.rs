//! The grammar of a policy document.

use super::json::Json;
use super::pattern::{Pattern, Template};
use super::{Action, MAX_POLICY_LEN, PolicyError, PolicyKind, Selector, Statement};
use super::{condition, principal, vocabulary};

const STATEMENT_FIELDS: [&str; 9] = [
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
];

/// An object whose fields are all known.
struct Fields<'a> {
    path: &'a str,
    members: &'a [(String, Json)],
}

impl<'a> Fields<'a> {
    fn new(value: &'a Json, path: &'a str, known: &[&str]) -> Result<Self, PolicyError> {
        let members = value.members(path)?;
        if let Some((key, _)) = members
            .iter()
            .find(|(key, _)| !known.contains(&key.as_str()))
        {
            let problem = format!(
                "unknown field {key:?}; expected one of {}",
                known.join(", ")
            );
            return Err(PolicyError::new(path, problem));
        }
        Ok(Self { path, members })
    }

    fn get(&self, name: &str) -> Option<&'a Json> {
        self.members
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value)
    }

    fn field(&self, name: &str) -> String {
        format!("{}.{name}", self.path)
    }

    /// Parses the field `name` or its negation. Exactly one must be present.
    fn selector<T>(
        &self,
        name: &str,
        parse: impl Fn(&Json, &str) -> Result<Vec<T>, PolicyError>,
    ) -> Result<Selector<T>, PolicyError> {
        let not = format!("Not{name}");
        match (self.get(name), self.get(&not)) {
            (Some(value), None) => Ok(Selector {
                negated: false,
                items: parse(value, &self.field(name))?,
            }),
            (None, Some(value)) => Ok(Selector {
                negated: true,
                items: parse(value, &self.field(&not))?,
            }),
            (None, None) => Err(PolicyError::new(&self.field(name), "is required")),
            _ => Err(PolicyError::new(
                &self.field(&not),
                format!("cannot be used with {name}"),
            )),
        }
    }

    /// Refuses the field `name` and its negation.
    fn forbid<T>(&self, name: &str, place: &str) -> Result<Option<T>, PolicyError> {
        match self.members.iter().find(|(key, _)| key.ends_with(name)) {
            Some((key, _)) => Err(PolicyError::new(
                &self.field(key),
                format!("is not allowed in {place}"),
            )),
            None => Ok(None),
        }
    }
}

pub(super) fn statements(text: &str, kind: PolicyKind) -> Result<Vec<Statement>, PolicyError> {
    if text.len() > MAX_POLICY_LEN {
        let problem = format!("has {} bytes; the limit is {MAX_POLICY_LEN}", text.len());
        return Err(PolicyError::new("policy", problem));
    }
    let document: Json = serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| PolicyError::new("policy", format!("is not valid JSON: {error}")))?;
    let fields = Fields::new(&document, "policy", &["Version", "Id", "Statement"])?;
    fields.get("Id").map(|id| id.string("Id")).transpose()?;
    // As on AWS, `${...}` is plain text before version 2012-10-17.
    let variables = match fields
        .get("Version")
        .map(|v| v.string("Version"))
        .transpose()?
    {
        Some("2012-10-17") => true,
        Some("2008-10-17") | None => false,
        Some(other) => {
            let problem = format!("unknown version {other:?}; use \"2012-10-17\"");
            return Err(PolicyError::new("Version", problem));
        }
    };
    let list = fields
        .get("Statement")
        .ok_or(PolicyError::new("Statement", "is required"))?;
    let parse = |(index, value)| statement(value, &format!("Statement[{index}]"), kind, variables);
    list.elements("Statement")?
        .iter()
        .enumerate()
        .map(parse)
        .collect()
}

fn statement(
    value: &Json,
    path: &str,
    kind: PolicyKind,
    variables: bool,
) -> Result<Statement, PolicyError> {
    let fields = Fields::new(value, path, &STATEMENT_FIELDS)?;
    let sid = fields
        .get("Sid")
        .map(|sid| sid.string(&fields.field("Sid")))
        .transpose()?;
    let allows = match fields.get("Effect") {
        Some(Json::String(effect)) if effect == "Allow" => true,
        Some(Json::String(effect)) if effect == "Deny" => false,
        _ => {
            return Err(PolicyError::new(
                &fields.field("Effect"),
                r#"must be "Allow" or "Deny""#,
            ));
        }
    };
    let principals = match kind {
        PolicyKind::Identity => fields.forbid("Principal", "an identity policy")?,
        _ => Some(fields.selector("Principal", |value, at| principal::parse(value, at, kind))?),
    };
    if allows
        && principals
            .as_ref()
            .is_some_and(|principals| principals.negated)
    {
        let problem = r#"can be used only with "Effect": "Deny""#;
        return Err(PolicyError::new(&fields.field("NotPrincipal"), problem));
    }
    let actions = fields.selector("Action", |value, at| value.each(at, |s| action(s, kind)))?;
    let resources = match kind {
        PolicyKind::Trust => fields.forbid("Resource", "a trust policy")?,
        _ => Some(fields.selector("Resource", |v, at| {
            v.each(at, |s| resource(s, kind, variables))
        })?),
    };
    let is_foreign = !actions.negated && actions.items.iter().all(Action::is_foreign);
    let conditions = match fields.get("Condition") {
        Some(block) => condition::parse(block, &fields.field("Condition"), variables, is_foreign)?,
        None => Vec::new(),
    };
    let sid = sid.filter(|sid| !sid.is_empty()).map(Into::into);
    Ok(Statement {
        sid,
        allows,
        principals,
        actions,
        resources,
        conditions,
    })
}

fn action(text: &str, kind: PolicyKind) -> Result<Action, String> {
    let (services, example): (&[&str], _) = match kind {
        PolicyKind::Identity => (&["s3", "sts", "admin"], "s3:GetObject or admin:Read"),
        PolicyKind::Bucket => (&["s3"], "s3:GetObject"),
        PolicyKind::Trust => (&["sts"], "sts:AssumeRole"),
    };
    let lower = text.to_ascii_lowercase();
    let known = lower.split_once(':').is_some_and(|(service, name)| {
        if kind == PolicyKind::Identity && vocabulary::is_other_service(service) {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "*?".contains(c);
            return !name.is_empty() && name.chars().all(is_plain);
        }
        let name = Pattern::new(name);
        services.contains(&service)
            && vocabulary::actions(service).any(|action| name.matches_action(action))
    });
    if known || text == "*" {
        let (text, pattern) = (text.to_owned(), Pattern::new(&lower));
        return Ok(Action { text, pattern });
    }
    Err(format!(
        "unknown action {text:?}; expected an action such as {example}"
    ))
}

fn resource(text: &str, kind: PolicyKind, variables: bool) -> Result<Template, String> {
    let has_name = |prefix: &&str| {
        text.strip_prefix(prefix)
            .is_some_and(|name| !name.is_empty())
    };
    let is_foreign = kind == PolicyKind::Identity && vocabulary::is_other_resource(text);
    if text != "*" && !vocabulary::RESOURCES.iter().any(has_name) && !is_foreign {
        return Err(format!(
            "{text:?} is neither \"*\" nor an ARN such as arn:aws:s3:::BUCKET/*"
        ));
    }
    Template::parse(text, variables, true)
}

//! Translates a policy statement by statement. An `Allow` may shrink and a `Deny` may grow, never
//! the reverse, so no combination of translated policies allows more than it did.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::actions::Target;
use super::resources::{self, S3_ARN};
use super::{Translation, conditions};
use crate::policy::{Place, wildcard_matches};
use crate::{Directory, Policy, PolicyError, PolicyKind};

/// The longest action or resource. It keeps a comparison within the budget of a pattern.
const TEXT_LEN_MAX: usize = 2048;

const PUT: &str = "s3:PutObject";

/// The owner of a policy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder<'a> {
    /// A user or a group.
    User,
    /// A service account.
    Key,
    /// The bucket with this name.
    Bucket(&'a str),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct Document {
    #[serde(rename = "ID", alias = "Id")]
    _id: Option<String>,
    #[serde(rename = "Version")]
    _version: Option<String>,
    statement: Option<Vec<Statement>>,
}

#[derive(Deserialize, PartialEq, Eq)]
enum Effect {
    Allow,
    Deny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub(super) struct Statement {
    #[serde(rename = "Sid")]
    _sid: Option<String>,
    effect: Effect,
    principal: Option<Value>,
    #[serde(default, deserialize_with = "texts")]
    pub(super) action: Vec<String>,
    #[serde(default, deserialize_with = "texts")]
    pub(super) not_action: Vec<String>,
    #[serde(default, deserialize_with = "texts")]
    resource: Vec<String>,
    #[serde(default, deserialize_with = "texts")]
    not_resource: Vec<String>,
    condition: Option<BTreeMap<String, BTreeMap<String, Value>>>,
}

/// Reads one text, a list of them, or null.
fn texts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let text = |value: Value| match value {
        Value::String(text) if text.len() <= TEXT_LEN_MAX => Ok(text),
        _ => Err(serde::de::Error::custom("expected an action or a resource")),
    };
    match Value::deserialize(deserializer)? {
        Value::Null => Ok(Vec::new()),
        Value::Array(all) => all.into_iter().map(text).collect(),
        one => Ok(vec![text(one)?]),
    }
}

/// The operands of each key of each operator.
type Conditions = BTreeMap<String, BTreeMap<String, Vec<String>>>;

/// Translates the policy of a bucket that keeps its name. MinIO applies it only to anonymous
/// requests, and so does the translation.
pub fn bucket_policy(bucket: &str, text: &str) -> Translation {
    let subject = format!("policy of bucket {}", bucket.escape_debug());
    let document = serde_json::from_str(text).unwrap_or_default();
    translate(&subject, &document, Holder::Bucket(bucket))
}

/// An identity policy that denies every request.
pub(super) fn denial() -> String {
    text_of(vec![
        json!({"Effect": "Deny", "Action": "s3:*", "Resource": "*"}),
    ])
}

fn text_of(statements: Vec<Value>) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

pub(super) fn translate(subject: &str, document: &Value, holder: Holder<'_>) -> Translation {
    let mut not_kept = Vec::new();
    let translated = statements(document, holder, |index, loss| {
        not_kept.push(format!("{subject}: Statement[{index}]: {loss}"));
    });
    let checked = translated.and_then(|statements| {
        let text = (!statements.is_empty()).then(|| text_of(statements));
        let refusal = text.as_deref().and_then(|text| check(text, holder).err());
        refusal.map_or(Ok(text), |error| Err(error.to_string()))
    });
    let policy = checked.unwrap_or_else(|cause| {
        let cause = cause.escape_debug();
        not_kept.push(format!(
            "{subject}: it cannot be translated, so its subjects are refused: {cause}"
        ));
        (!matches!(holder, Holder::Bucket(_))).then(denial)
    });
    Translation { policy, not_kept }
}

fn check(text: &str, holder: Holder<'_>) -> Result<(), PolicyError> {
    let Holder::Bucket(name) = holder else {
        return Policy::parse(text, PolicyKind::Identity).map(drop);
    };
    let policy = Policy::parse(text, PolicyKind::Bucket)?;
    policy.check_bucket(name)?;
    policy.admit(Place::Bucket(name), &Directory::default())
}

fn statements(
    document: &Value,
    holder: Holder<'_>,
    mut note: impl FnMut(usize, String),
) -> Result<Vec<Value>, String> {
    let document = Document::deserialize(document).map_err(|error| error.to_string())?;
    let mut all: Vec<Value> = Vec::new();
    // Statements that differ only in their resources are merged, because `s3:*` becomes long.
    let mut positions: BTreeMap<String, usize> = BTreeMap::new();
    for (index, statement) in document.statement.iter().flatten().enumerate() {
        let has_both = !statement.resource.is_empty() && !statement.not_resource.is_empty();
        if has_both || (statement.action.is_empty() && statement.not_action.is_empty()) {
            return Err(format!("Statement[{index}] is invalid"));
        }
        let mut losses = BTreeSet::new();
        for (mut part, resources) in statement.translate(holder, &mut losses) {
            let resources = resources.iter().map(|it| json!(format!("{S3_ARN}{it}")));
            if !statement.not_resource.is_empty() && resources.len() > 0 {
                part["NotResource"] = resources.collect();
                all.push(part);
                continue;
            }
            part["Resource"] = json!([]);
            let position = *positions.entry(part.to_string()).or_insert(all.len());
            if position == all.len() {
                all.push(part);
            }
            if let Value::Array(known) = &mut all[position]["Resource"] {
                // No exception is left.
                known.extend((resources.len() == 0).then(|| json!(format!("{S3_ARN}*"))));
                known.extend(resources);
            }
        }
        losses.into_iter().for_each(|loss| note(index, loss));
    }
    Ok(all)
}

/// A translated statement, without its resources.
fn compose(
    holder: Holder<'_>,
    effect: &str,
    actions: &[String],
    mut conditions: Conditions,
) -> Value {
    let mut statement = json!({"Effect": effect, "Action": actions});
    if let Holder::Bucket(_) = holder {
        statement["Principal"] = json!("*");
        let tests = conditions.entry("StringEquals".to_owned()).or_default();
        tests.insert("aws:PrincipalType".to_owned(), vec!["Anonymous".to_owned()]);
    }
    if !conditions.is_empty() {
        statement["Condition"] = json!(conditions);
    }
    statement
}

impl Statement {
    pub(super) fn allows(&self) -> bool {
        self.effect == Effect::Allow
    }

    /// The translated statements, each without its resources and with their patterns.
    fn translate(
        &self,
        holder: Holder<'_>,
        losses: &mut BTreeSet<String>,
    ) -> Vec<(Value, BTreeSet<String>)> {
        if matches!(holder, Holder::Bucket(_)) && !self.covers_anonymous() {
            losses.insert("it is dropped: MinIO ignores a principal other than \"*\"".to_owned());
            return Vec::new();
        }
        losses.extend(self.lost_actions(holder));
        let mut translated = Vec::new();
        for (actions, resources) in self.parts(holder, losses) {
            let Some(conditions) = self.conditions(&actions, losses) else {
                continue;
            };
            let mut keys = conditions.values().flat_map(|tests| tests.keys());
            let inherits =
                actions.iter().any(|it| it == PUT) && keys.any(|it| conditions::is_inherited(it));
            let effect = if self.allows() { "Allow" } else { "Deny" };
            let statement = compose(holder, effect, &actions, conditions);
            translated.push((statement, resources.clone()));
            // MinIO tests each part by its own headers.
            if inherits {
                let test = [("s3:HeadersFromUpload".to_owned(), vec!["true".to_owned()])];
                let conditions = [("Bool".to_owned(), test.into())].into();
                let denial = compose(holder, "Deny", &[PUT.to_owned()], conditions);
                translated.push((denial, resources));
            }
        }
        translated
    }

    /// MinIO matches principals against the empty name, and accepts a `?` beyond its end.
    fn covers_anonymous(&self) -> bool {
        let principal = self.principal.as_ref();
        let names = principal.map(|it| it.get("AWS").unwrap_or(it));
        let names = names.and_then(|names| texts(names).ok());
        names.iter().flatten().any(|name| {
            let rest = name.trim_start_matches('*');
            rest.is_empty() || rest.starts_with('?')
        })
    }

    /// The actions with their patterns, which are exceptions if the statement has `NotResource`.
    fn parts(
        &self,
        holder: Holder<'_>,
        losses: &mut BTreeSet<String>,
    ) -> Vec<(Vec<String>, BTreeSet<String>)> {
        let targets: &[Target] = match holder {
            Holder::Bucket(_) => &[Target::Bucket, Target::Object],
            _ => &[Target::Account, Target::Bucket, Target::Object],
        };
        let mut parts: Vec<(Vec<String>, BTreeSet<String>)> = Vec::new();
        for &target in targets {
            let actions = self.actions(target, holder);
            if actions.is_empty() {
                continue;
            }
            let patterns = self.patterns(losses).into_iter();
            let resources: BTreeSet<_> = match (holder, target) {
                // Unlike an identity policy, a bucket policy matches the bare name.
                (Holder::Bucket(name), Target::Bucket) => {
                    patterns.filter(|it| wildcard_matches(it, name)).collect()
                }
                _ => patterns
                    .flat_map(|it| resources::of_target(&it, target))
                    .collect(),
            };
            if resources.is_empty() && self.not_resource.is_empty() {
                continue;
            }
            match (holder, parts.first_mut()) {
                // A bucket refuses a statement with a condition key that none of its actions has.
                (Holder::Bucket(_), Some(first)) => {
                    first.0.extend(actions);
                    first.1.extend(resources);
                }
                _ => parts.push((actions, resources)),
            }
        }
        parts
    }

    fn patterns(&self, losses: &mut BTreeSet<String>) -> Vec<String> {
        let negated = !self.not_resource.is_empty();
        let resources = if negated {
            &self.not_resource
        } else {
            &self.resource
        };
        // MinIO ignores the resources of a statement with an administrative action.
        if !self.allows() && (resources.is_empty() || self.administers()) {
            return Vec::from_iter((!negated).then(|| "*".to_owned()));
        }
        let translate = |resource: &String| match resources::pattern(resource) {
            Ok(pattern) => Some(pattern),
            Err(wider) => {
                let widens = self.allows() == negated;
                let result = match widens {
                    true => format!("it becomes {wider:?}"),
                    false => "it is dropped".to_owned(),
                };
                losses.insert(format!(
                    "{resource:?} has no exact counterpart, so {result}"
                ));
                widens.then_some(wider)
            }
        };
        resources.iter().filter_map(translate).collect()
    }

    /// The translated conditions. `None` drops the statement.
    fn conditions(&self, actions: &[String], losses: &mut BTreeSet<String>) -> Option<Conditions> {
        let mut all = Conditions::new();
        for (operator, tests) in self.condition.iter().flatten() {
            for (key, operands) in tests {
                let is_new = |(key, _): &(String, _)| {
                    all.get(operator).is_none_or(|it| !it.contains_key(key))
                };
                let exact = conditions::translate(operator, key, operands, actions).filter(is_new);
                if let Some((key, operands)) = exact {
                    losses.extend(conditions::caveat(&key.escape_debug().to_string()));
                    all.entry(operator.clone())
                        .or_default()
                        .insert(key, operands);
                    continue;
                }
                let result = match self.allows() {
                    true => "the Allow is dropped",
                    false => "the Deny applies without it",
                };
                let (operator, key) = (operator.escape_debug(), key.escape_debug());
                losses.insert(format!(
                    "the condition {operator} on {key} has no exact counterpart, so {result}"
                ));
                if self.allows() {
                    return None;
                }
            }
        }
        Some(all)
    }
}

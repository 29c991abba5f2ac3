//! The `Condition` element.

use std::cmp::Ordering;
use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ipnet::IpNet;
use time::format_description::well_known::Iso8601;
use time::{Date, OffsetDateTime};

use super::PolicyError;
use super::budget::Budget;
use super::json::Json;
use super::pattern::Template;
use super::vocabulary::{AUDIENCE_KEYS, canonical_key};
use crate::Context;

/// One operator applied to one key.
#[derive(Clone, Debug)]
pub(super) struct Condition {
    pub(super) key: String,
    operator: Operator,
    operands: Vec<Operand>,
}

#[derive(Clone, Copy, Debug)]
struct Operator {
    test: Test,
    negated: bool,
    if_exists: bool,
    quantifier: Option<Quantifier>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quantifier {
    All,
    Any,
}

/// Accepts the order of the request's value relative to the policy's.
type Comparison = fn(Ordering) -> bool;

#[derive(Clone, Copy, Debug)]
enum Test {
    Equals,
    EqualsIgnoreCase,
    Like,
    Arn,
    Numeric(Comparison),
    Date(Comparison),
    Bool,
    Binary,
    Address,
    Null,
}

/// A value in the policy, with the way in which it is compared.
#[derive(Clone, Debug)]
enum Operand {
    Text(Template),
    TextIgnoringCase(Template),
    Arn(Template),
    Number(f64, Comparison),
    Date(OffsetDateTime, Comparison),
    Bool(bool),
    Binary(Vec<u8>),
    Network(IpNet),
}

impl Operator {
    fn parse(name: &str) -> Option<Self> {
        let (quantifier, name) = match name.split_once(':') {
            Some(("ForAllValues", name)) => (Some(Quantifier::All), name),
            Some(("ForAnyValue", name)) => (Some(Quantifier::Any), name),
            Some(_) => return None,
            None => (None, name),
        };
        let if_exists = name.ends_with("IfExists");
        let (test, negated) = match name.strip_suffix("IfExists").unwrap_or(name) {
            "StringEquals" => (Test::Equals, false),
            "StringNotEquals" => (Test::Equals, true),
            "StringEqualsIgnoreCase" => (Test::EqualsIgnoreCase, false),
            "StringNotEqualsIgnoreCase" => (Test::EqualsIgnoreCase, true),
            "StringLike" => (Test::Like, false),
            "StringNotLike" => (Test::Like, true),
            "ArnEquals" | "ArnLike" => (Test::Arn, false),
            "ArnNotEquals" | "ArnNotLike" => (Test::Arn, true),
            "Bool" => (Test::Bool, false),
            "BinaryEquals" => (Test::Binary, false),
            "IpAddress" => (Test::Address, false),
            "NotIpAddress" => (Test::Address, true),
            "Null" if !if_exists && quantifier.is_none() => (Test::Null, false),
            other => ordered_test(other)?,
        };
        Some(Self {
            test,
            negated,
            if_exists,
            quantifier,
        })
    }
}

fn ordered_test(name: &str) -> Option<(Test, bool)> {
    let (test, relation): (fn(Comparison) -> Test, _) = match name.strip_prefix("Numeric") {
        Some(relation) => (Test::Numeric, relation),
        None => (Test::Date, name.strip_prefix("Date")?),
    };
    let comparison = match relation {
        "Equals" | "NotEquals" => Ordering::is_eq,
        "LessThan" => Ordering::is_lt,
        "LessThanEquals" => Ordering::is_le,
        "GreaterThan" => Ordering::is_gt,
        "GreaterThanEquals" => Ordering::is_ge,
        _ => return None,
    };
    Some((test(comparison), relation == "NotEquals"))
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Parses Unix seconds, an ISO 8601 time with a zone, or a date, which means midnight UTC.
fn date(text: &str) -> Option<OffsetDateTime> {
    if let Ok(seconds) = text.parse() {
        return OffsetDateTime::from_unix_timestamp(seconds).ok();
    }
    if text.contains('T') {
        return OffsetDateTime::parse(text, &Iso8601::DEFAULT).ok();
    }
    Some(
        Date::parse(text, &Iso8601::DEFAULT)
            .ok()?
            .midnight()
            .assume_utc(),
    )
}

fn boolean(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

impl Operand {
    fn parse(test: Test, text: &str, variables: bool) -> Result<Self, String> {
        let template = |wildcards| Template::parse(text, variables, wildcards);
        let (operand, expected) = match test {
            Test::Equals => return template(false).map(Self::Text),
            Test::EqualsIgnoreCase => return template(false).map(Self::TextIgnoringCase),
            Test::Like => return template(true).map(Self::Text),
            Test::Arn => {
                let is_arn = text == "*" || text.starts_with("${") || text.split(':').count() >= 6;
                (is_arn.then_some(Self::Arn(template(true)?)), "an ARN")
            }
            Test::Numeric(accept) => (number(text).map(|n| Self::Number(n, accept)), "a number"),
            Test::Date(accept) => (
                date(text).map(|d| Self::Date(d, accept)),
                "a time such as 2030-01-31T12:00:00Z",
            ),
            Test::Bool | Test::Null => (boolean(text).map(Self::Bool), "true or false"),
            Test::Binary => (STANDARD.decode(text).ok().map(Self::Binary), "base64"),
            Test::Address => {
                let network = text
                    .parse()
                    .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
                (
                    network.ok().map(Self::Network),
                    "an IP address or a network such as 10.0.0.0/8",
                )
            }
        };
        operand.ok_or_else(|| format!("{text:?} is not {expected}"))
    }

    fn matches(&self, value: &str, context: &dyn Context, budget: &Budget) -> bool {
        match self {
            Self::Text(text) => text
                .resolve(context, budget)
                .is_some_and(|p| p.matches(value, budget)),
            // The others may read the whole value.
            _ if !budget.charge(1 + value.len() / 4) => false,
            Self::TextIgnoringCase(text) => text
                .resolve(context, budget)
                .is_some_and(|p| p.equals_ignoring_case(value)),
            Self::Arn(arn) => arn
                .resolve(context, budget)
                .is_some_and(|pattern| arn.text() == "*" || pattern.matches_arn(value, budget)),
            Self::Number(limit, accept) => number(value)
                .and_then(|n| n.partial_cmp(limit))
                .is_some_and(accept),
            Self::Date(limit, accept) => date(value).is_some_and(|date| accept(date.cmp(limit))),
            Self::Bool(expected) => boolean(value) == Some(*expected),
            Self::Binary(expected) => STANDARD.decode(value).is_ok_and(|bytes| bytes == *expected),
            // A dual-stack listener reports an IPv4 client as ::ffff:a.b.c.d.
            Self::Network(network) => value
                .parse()
                .is_ok_and(|ip: IpAddr| network.contains(&ip.to_canonical())),
        }
    }

    fn template(&self) -> Option<&Template> {
        match self {
            Self::Text(text) | Self::TextIgnoringCase(text) | Self::Arn(text) => Some(text),
            _ => None,
        }
    }
}

impl Condition {
    pub(super) fn holds(&self, context: &dyn Context, budget: &Budget) -> bool {
        let Operator {
            test,
            negated,
            if_exists,
            quantifier,
        } = self.operator;
        let values = budget.values(context, &self.key).unwrap_or_default();
        let operands = || self.operands.iter().take_while(|_| !budget.is_spent());
        let matches = |value: &str| operands().any(|o| o.matches(value, context, budget));
        if matches!(test, Test::Null) {
            return matches(if values.is_empty() { "true" } else { "false" });
        }
        if if_exists && values.is_empty() {
            return true;
        }
        // Without a quantifier, a negated operator is the exact opposite of the plain one.
        let passes = |value: &String| matches(value) != negated;
        match quantifier.unwrap_or(if negated {
            Quantifier::All
        } else {
            Quantifier::Any
        }) {
            Quantifier::All => values.iter().all(passes),
            Quantifier::Any => values.iter().any(passes),
        }
    }

    /// The key that it tests, and those of its variables.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        let templates = self.operands.iter().filter_map(Operand::template);
        templates
            .flat_map(Template::keys)
            .chain([self.key.as_str()])
    }

    /// Whether it holds only for fixed principals or networks.
    pub(super) fn limits_audience(&self) -> bool {
        let Operator {
            negated,
            if_exists,
            quantifier,
            ..
        } = self.operator;
        let is_narrow = |operand: &Operand| match operand {
            Operand::Network(IpNet::V4(network)) => network.prefix_len() >= 8,
            Operand::Network(IpNet::V6(network)) => network.prefix_len() >= 32,
            other => other.template().is_some_and(|text| {
                text.is_fixed() && !text.text().eq_ignore_ascii_case("anonymous")
            }),
        };
        !negated
            && !if_exists
            && quantifier != Some(Quantifier::All)
            && AUDIENCE_KEYS.contains(&self.key.as_str())
            && self.operands.iter().all(is_narrow)
    }
}

/// With `any_key`, the statement concerns only other services, whose keys are not known here.
pub(super) fn parse(
    block: &Json,
    field: &str,
    variables: bool,
    any_key: bool,
) -> Result<Vec<Condition>, PolicyError> {
    let mut conditions = Vec::new();
    for (name, keys) in block.members(field)? {
        let operator = Operator::parse(name)
            .ok_or_else(|| PolicyError::new(field, format!("unknown operator {name:?}")))?;
        let field = format!("{field}.{name}");
        let keys = keys.members(&field)?;
        if keys.is_empty() {
            return Err(PolicyError::new(&field, "must not be empty"));
        }
        for (name, values) in keys {
            let key = canonical_key(name).or_else(|| any_key.then(|| name.clone()));
            let key = key.ok_or_else(|| {
                PolicyError::new(&field, format!("unknown condition key {name:?}"))
            })?;
            let field = format!("{field}.{}", name.escape_debug());
            let operand = |value: &Json| match value {
                Json::String(text) | Json::Scalar(text) => {
                    Operand::parse(operator.test, text, variables)
                }
                _ => Err("must be a string, a number, a boolean or a list of them".to_owned()),
            };
            let operands = values
                .elements(&field)?
                .iter()
                .map(operand)
                .collect::<Result<_, _>>();
            let operands = operands.map_err(|problem| PolicyError::new(&field, problem))?;
            conditions.push(Condition {
                key,
                operator,
                operands,
            });
        }
    }
    Ok(conditions)
}

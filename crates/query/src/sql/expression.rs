//! The expression tree and its evaluation.

use std::cmp::Ordering;

use super::compare::{Comparison, connect, order};
use super::error::{Error, Result};
use super::function::{Function, Type, check_length};
use super::like::{Like, SEARCHED_BYTES_MAX};
use super::number::Operator;
use super::path::Path;
use super::scope::Scope;
use super::value::{Value, or_null};

/// The smallest and the largest value of a column, if they are known.
pub(super) type Bounds<'a> = &'a dyn Fn(usize) -> Option<(Value<'static>, Value<'static>)>;

/// Chains of one precedence are flat, so only real nesting makes the tree deep, and the parser
/// limits that.
#[derive(Debug)]
pub(super) enum Expr {
    Literal(Value<'static>),
    Column(usize, Path),
    Cast(Type, Box<Expr>),
    Call(Function, Vec<Expr>),
    Arithmetic(Box<Expr>, Vec<(Operator, Expr)>),
    Concatenation(Vec<Expr>),
    Coalesce(Vec<Expr>),
    Case(Box<Case>),
    Condition(Box<Condition>),
}

#[derive(Debug)]
pub(super) struct Case {
    pub(super) operand: Option<Expr>,
    pub(super) branches: Vec<(Expr, Expr)>,
    pub(super) otherwise: Expr,
}

/// An expression that is true, false or unknown.
#[derive(Debug)]
pub(super) enum Condition {
    And(Vec<Expr>),
    Or(Vec<Expr>),
    Not(Expr),
    Compare(Expr, Comparison, Expr),
    Between(Expr, Expr, Expr),
    In(Expr, Vec<Expr>),
    /// `IN` with sorted constants, which are all strings or all integers.
    InSorted(Expr, Vec<Value<'static>>),
    /// `IN` with an expression whose value is a list.
    InList(Expr, Expr),
    Like(Expr, Like),
    /// `LIKE` with a pattern or an escape character that depends on the record.
    LikeComputed(Expr, Expr, Option<Expr>),
    IsNull(Expr),
    IsMissing(Expr),
    Is(Expr, bool),
}

impl Expr {
    #[inline]
    pub(super) fn evaluate<'a>(&'a self, scope: &Scope<'a>) -> Result<Value<'a>> {
        let value = match self {
            Self::Literal(value) => value.borrowed(),
            Self::Column(column, path) => scope.row.get(*column, path)?,
            _ => self.compute(scope)?,
        };
        scope.charge(value.footprint(), 1)?;
        Ok(value)
    }

    #[inline]
    pub(super) fn test(&self, scope: &Scope<'_>) -> Result<Option<bool>> {
        match self {
            Self::Condition(condition) => condition.test(scope),
            _ => self.evaluate(scope)?.to_bool(),
        }
    }

    fn compute<'a>(&'a self, scope: &Scope<'a>) -> Result<Value<'a>> {
        match self {
            Self::Literal(_) | Self::Column(..) => self.evaluate(scope),
            Self::Cast(target, operand) => target.cast(operand.evaluate(scope)?),
            Self::Call(function, arguments) => {
                let mut values = [const { Value::Missing }; 3];
                for (value, argument) in values.iter_mut().zip(arguments) {
                    *value = argument.evaluate(scope)?;
                }
                function.apply(values)
            }
            Self::Arithmetic(first, rest) => arithmetic(first, rest, scope),
            Self::Concatenation(parts) => concatenate(parts, scope),
            Self::Coalesce(choices) => {
                let mut values = choices.iter().map(|choice| choice.evaluate(scope));
                let present = values.find(|value| !value.as_ref().is_ok_and(Value::is_absent));
                present.unwrap_or(Ok(Value::Null))
            }
            Self::Case(case) => case.choose(scope)?.evaluate(scope),
            Self::Condition(condition) => condition.test(scope).map(or_null),
        }
    }

    pub(super) fn literal(&self) -> Option<&Value<'static>> {
        match self {
            Self::Literal(value) => Some(value),
            _ => None,
        }
    }

    /// Replaces an operation on constants with its result, so that its errors appear at once.
    pub(super) fn folded(self) -> Result<Self> {
        let constant = |operand: &Self| operand.literal().is_some();
        let foldable = match &self {
            Self::Cast(_, operand) => constant(operand),
            Self::Call(_, operands) | Self::Concatenation(operands) => {
                operands.iter().all(constant)
            }
            Self::Arithmetic(first, rest) => {
                constant(first) && rest.iter().all(|(_, operand)| constant(operand))
            }
            _ => false,
        };
        match foldable {
            true => Ok(Self::Literal(
                self.evaluate(&Scope::constant())?.into_owned(),
            )),
            false => Ok(self),
        }
    }

    /// Tests each operand of `AND`, `OR` and `NOT` by itself.
    pub(super) fn collect_errors(&self, scope: &Scope<'_>, errors: &mut Vec<Error>) {
        let terms = match self {
            Self::Condition(condition) => match &**condition {
                Condition::And(terms) | Condition::Or(terms) => &terms[..],
                Condition::Not(operand) => std::slice::from_ref(operand),
                _ => &[],
            },
            _ => &[],
        };
        if terms.is_empty() {
            errors.extend(self.test(scope).err());
        }
        for term in terms {
            term.collect_errors(scope, errors);
        }
    }

    /// Returns false only if the expression is true for no row whose columns are within `bounds`.
    pub(super) fn may_hold(&self, bounds: Bounds<'_>) -> bool {
        let Self::Condition(condition) = self else {
            return true;
        };
        let compare = |left: &Self, comparison: Comparison, right: &Self| match (left, right) {
            (_, Self::Literal(value)) => left.may_compare(comparison, value, bounds),
            (Self::Literal(value), _) => right.may_compare(comparison.mirrored(), value, bounds),
            _ => true,
        };
        match &**condition {
            Condition::And(terms) => terms.iter().all(|term| term.may_hold(bounds)),
            Condition::Or(terms) => terms.iter().any(|term| term.may_hold(bounds)),
            Condition::Compare(left, comparison, right) => compare(left, *comparison, right),
            Condition::Between(operand, low, high) => {
                compare(operand, Comparison::GreaterOrEqual, low)
                    && compare(operand, Comparison::LessOrEqual, high)
            }
            Condition::In(operand, members) => {
                (members.iter()).any(|member| compare(operand, Comparison::Equal, member))
            }
            Condition::InSorted(operand, members) => {
                (members.iter()).any(|value| operand.may_compare(Comparison::Equal, value, bounds))
            }
            _ => true,
        }
    }

    fn may_compare(&self, comparison: Comparison, value: &Value<'_>, bounds: Bounds<'_>) -> bool {
        let Self::Column(column, _) = self else {
            return true;
        };
        let Some((min, max)) = bounds(*column) else {
            return true;
        };
        // The order of strings says nothing about the order of the values that they convert to.
        if matches!(min, Value::String(_)) && !matches!(value, Value::String(_)) {
            return true;
        }
        let (Some(low), Some(high)) = (order(&min, value), order(&max, value)) else {
            return true;
        };
        let orderings = [Ordering::Less, Ordering::Equal, Ordering::Greater].into_iter();
        let mut possible = orderings.filter(|ordering| (low..=high).contains(ordering));
        low > high || possible.any(|ordering| comparison.accepts(ordering))
    }
}

impl From<Condition> for Expr {
    fn from(condition: Condition) -> Self {
        Self::Condition(Box::new(condition))
    }
}

impl Case {
    fn choose<'a>(&'a self, scope: &Scope<'a>) -> Result<&'a Expr> {
        let operand = self.operand.as_ref().map(|operand| operand.evaluate(scope));
        let operand = operand.transpose()?;
        scope.charge(
            operand.as_ref().map_or(0, Value::footprint),
            self.branches.len(),
        )?;
        for (when, then) in &self.branches {
            let chosen = match &operand {
                Some(operand) => Comparison::Equal.test(operand, &when.evaluate(scope)?)?,
                None => when.test(scope)?,
            };
            if chosen == Some(true) {
                return Ok(then);
            }
        }
        Ok(&self.otherwise)
    }
}

impl Condition {
    /// Builds `operand IN (members)`.
    pub(super) fn among(operand: Expr, members: Vec<Expr>) -> Self {
        let all = |kind: fn(&Value<'_>) -> bool| {
            (members.iter()).all(|member| member.literal().is_some_and(kind))
        };
        if !all(|v| matches!(v, Value::String(_))) && !all(|v| matches!(v, Value::Int(_))) {
            return Self::In(operand, members);
        }
        let mut sorted: Vec<_> = members.iter().filter_map(Expr::literal).cloned().collect();
        sorted.sort_by(|left, right| order(left, right).unwrap_or(Ordering::Equal));
        Self::InSorted(operand, sorted)
    }

    /// Builds `operand LIKE pattern ESCAPE escape`.
    pub(super) fn like(operand: Expr, pattern: Expr, escape: Option<Expr>) -> Result<Self> {
        let constant = |part: &Expr| part.literal().is_some();
        if constant(&pattern)
            && escape.as_ref().is_none_or(constant)
            && let Some(like) = compile_like(&pattern, escape.as_ref(), &Scope::constant())?
        {
            return Ok(Self::Like(operand, like));
        }
        Ok(Self::LikeComputed(operand, pattern, escape))
    }

    /// The most passes over its text that the condition makes, beyond the first.
    pub(super) fn extra_passes(&self) -> usize {
        match self {
            Self::Like(_, like) => like.extra_passes(),
            Self::LikeComputed(..) => SEARCHED_BYTES_MAX,
            _ => 0,
        }
    }

    fn test(&self, scope: &Scope<'_>) -> Result<Option<bool>> {
        match self {
            Self::And(terms) => connect(false, terms.iter().map(|term| term.test(scope))),
            Self::Or(terms) => connect(true, terms.iter().map(|term| term.test(scope))),
            Self::Not(operand) => Ok(operand.test(scope)?.map(|value| !value)),
            Self::Compare(left, comparison, Expr::Literal(right)) => {
                comparison.test(&left.evaluate(scope)?, right)
            }
            Self::Compare(left, comparison, right) => {
                comparison.test(&left.evaluate(scope)?, &right.evaluate(scope)?)
            }
            Self::Between(operand, low, high) => {
                let value = operand.evaluate(scope)?;
                let limits = [
                    (Comparison::GreaterOrEqual, low),
                    (Comparison::LessOrEqual, high),
                ];
                let terms = (limits.iter())
                    .map(|(comparison, limit)| comparison.test(&value, &limit.evaluate(scope)?));
                connect(false, terms)
            }
            Self::In(operand, members) => {
                let value = operand.evaluate(scope)?;
                scope.charge(value.footprint(), members.len())?;
                let equal =
                    |member: &Expr| Comparison::Equal.test(&value, &member.evaluate(scope)?);
                connect(true, members.iter().map(equal))
            }
            Self::InSorted(operand, members) => search(&operand.evaluate(scope)?, members),
            Self::InList(operand, list) => match list.evaluate(scope)? {
                Value::List(members) => {
                    let value = operand.evaluate(scope)?;
                    scope.charge(value.footprint(), members.len())?;
                    contains(&value, &members)
                }
                other if other.is_absent() => Ok(None),
                other => {
                    let message = format!("IN needs a list, but got {}", other.describe());
                    Err(Error::new("InvalidDataType", message))
                }
            },
            Self::Like(operand, like) => test_like(operand, like, scope),
            Self::LikeComputed(operand, pattern, escape) => {
                let like = compile_like(pattern, escape.as_ref(), scope)?;
                like.map_or(Ok(None), |like| test_like(operand, &like, scope))
            }
            Self::IsNull(operand) => Ok(Some(operand.evaluate(scope)?.is_absent())),
            Self::IsMissing(operand) => Ok(Some(operand.evaluate(scope)? == Value::Missing)),
            Self::Is(operand, value) => Ok(Some(operand.test(scope)? == Some(*value))),
        }
    }
}

fn arithmetic(
    first: &Expr,
    rest: &[(Operator, Expr)],
    scope: &Scope<'_>,
) -> Result<Value<'static>> {
    let mut result = first.evaluate(scope)?.to_number()?;
    for (operator, operand) in rest {
        result = match (result, operand.evaluate(scope)?.to_number()?) {
            (Some(left), Some(right)) => Some(left.apply(*operator, right)?),
            _ => None,
        };
    }
    Ok(or_null(result))
}

fn concatenate(parts: &[Expr], scope: &Scope<'_>) -> Result<Value<'static>> {
    let mut result = String::new();
    for part in parts {
        let Some(text) = part.evaluate(scope)?.into_text() else {
            return Ok(Value::Null);
        };
        check_length(result.len() + text.len())?;
        result += &text;
    }
    Ok(result.into())
}

fn contains(value: &Value<'_>, members: &[Value<'_>]) -> Result<Option<bool>> {
    let equal = |member| Comparison::Equal.test(value, member);
    connect(true, members.iter().map(equal))
}

/// Gives the result of [`contains`], by bisection if the value has the type of the members.
fn search(value: &Value<'_>, sorted: &[Value<'_>]) -> Result<Option<bool>> {
    match (sorted.first(), value) {
        (Some(Value::String(_)), Value::String(_)) => {}
        (Some(Value::String(_)) | None, _) => return contains(value, sorted),
        // A value that is not a number compares with every integer in the same way.
        (Some(first), _) if order(first, value).is_none() => return contains(value, &sorted[..1]),
        _ => {}
    }
    let found = sorted.binary_search_by(|member| order(member, value).unwrap_or(Ordering::Less));
    Ok(Some(found.is_ok()))
}

fn test_like(operand: &Expr, like: &Like, scope: &Scope<'_>) -> Result<Option<bool>> {
    let Some(text) = operand.evaluate(scope)?.into_text() else {
        return Ok(None);
    };
    scope.charge(text.len(), like.extra_passes())?;
    Ok(Some(like.matches(&text)))
}

/// Returns `None` if the pattern or the escape character is absent.
fn compile_like(pattern: &Expr, escape: Option<&Expr>, scope: &Scope<'_>) -> Result<Option<Like>> {
    let escape = escape.map(|escape| escape.evaluate(scope)).transpose()?;
    match (
        pattern.evaluate(scope)?.into_text(),
        escape.map(Value::into_text),
    ) {
        (None, _) | (_, Some(None)) => Ok(None),
        (Some(pattern), escape) => Like::new(&pattern, escape.flatten().as_deref()).map(Some),
    }
}

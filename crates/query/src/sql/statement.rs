//! Parsed statements and conditions.

use super::aggregate::{Aggregate, Aggregates};
use super::clause::Clause;
use super::error::Result;
use super::expression::Expr;
use super::function::check_length;
use super::parser;
use super::path::{Path, Row, Step};
use super::scope::Scope;
use super::timestamp::Timestamp;
use super::value::Value;

/// A `SELECT` statement.
///
/// For each record, the caller asks [`Self::matches`] and then acts as [`Self::output`] says.
#[derive(Debug)]
pub struct Query {
    pub(super) columns: Vec<Path>,
    pub(super) filter_columns: usize,
    pub(super) source: Vec<Step>,
    pub(super) spreads_arrays: bool,
    pub(super) filter: Option<Expr>,
    /// The select list, which is empty for `*`.
    pub(super) items: Vec<Expr>,
    pub(super) names: Vec<String>,
    /// The empty state and the argument of each aggregate function.
    pub(super) aggregates: Vec<(Aggregate, Expr)>,
    pub(super) limit: Option<u64>,
    pub(super) weight: usize,
}

/// The kind of result that a query has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// `SELECT *`: each matching record as it is.
    Record,
    /// The [`Query::values`] of each matching record.
    Values,
    /// One row, from [`Query::accumulate`] and [`Query::finish`].
    Aggregates,
}

impl Query {
    /// Parses a statement, in which `UTCNOW()` is `now`.
    pub fn parse(text: &str, now: Timestamp) -> Result<Self> {
        parser::query(text, now)
    }

    /// The distinct paths that the query reads.
    pub fn columns(&self) -> &[Path] {
        &self.columns
    }

    /// The number of leading [`Self::columns`] that `WHERE` reads.
    pub fn filter_columns(&self) -> usize {
        self.filter_columns
    }

    /// The most records to return. The caller enforces it.
    pub fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// A measure of the work for each byte of input. For most expressions it is close to the
    /// number of tokens.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// The path that follows `S3Object[*]` in `FROM`.
    pub fn source(&self) -> &[Step] {
        &self.source
    }

    /// Whether each element of a top-level array counts as a document. This holds for
    /// `S3Object[*]` unless the query itself steps into the array.
    pub fn spreads_arrays(&self) -> bool {
        self.spreads_arrays
    }

    /// Whether the record passes `WHERE`.
    #[inline]
    pub fn matches(&self, row: &impl Row) -> Result<bool> {
        match &self.filter {
            Some(filter) => Ok(filter.test(&Scope::new(row))? == Some(true)),
            None => Ok(true),
        }
    }

    /// Returns false only if no record can pass `WHERE`, given the smallest and the largest value
    /// other than null of each of the [`Self::columns`] for which `bounds` knows them.
    pub fn may_match(
        &self,
        bounds: &dyn Fn(usize) -> Option<(Value<'static>, Value<'static>)>,
    ) -> bool {
        (self.filter.as_ref()).is_none_or(|filter| filter.may_hold(bounds))
    }

    /// The kind of result.
    pub fn output(&self) -> Output {
        match (self.items.is_empty(), self.aggregates.is_empty()) {
            (true, _) => Output::Record,
            (false, true) => Output::Values,
            (false, false) => Output::Aggregates,
        }
    }

    /// The name of each item of the select list: its alias, the last name of its path, or `_N`.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Evaluates the select list of a query whose output is [`Output::Values`].
    pub fn values<'a>(&'a self, row: &'a impl Row) -> impl Iterator<Item = Result<Value<'a>>> {
        let scope = Scope::new(row);
        self.items.iter().map(move |item| item.evaluate(&scope))
    }

    /// The state of the aggregates over no records.
    pub fn aggregates(&self) -> Aggregates {
        Aggregates(self.aggregates.iter().map(|(s, _)| s.clone()).collect())
    }

    /// Adds a matching record to the state.
    pub fn accumulate(&self, state: &mut Aggregates, row: &impl Row) -> Result<()> {
        let scope = Scope::new(row);
        for (state, (_, argument)) in state.0.iter_mut().zip(&self.aggregates) {
            state.add(&argument.evaluate(&scope)?)?;
        }
        Ok(())
    }

    /// Evaluates the select list of a query whose output is [`Output::Aggregates`].
    pub fn finish(&self, state: &Aggregates) -> Result<Vec<Value<'static>>> {
        let mut bytes = 0;
        let own = |value: Result<Value<'_>>| {
            if let Ok(Value::String(text)) = &value {
                bytes += text.len();
                check_length(bytes)?;
            }
            value.map(Value::into_owned)
        };
        self.values(state).map(own).collect()
    }
}

/// A condition without a statement, such as `size > 100 AND tags.show = 'north'`.
#[derive(Debug)]
pub struct Predicate {
    pub(super) columns: Vec<Path>,
    pub(super) condition: Expr,
    pub(super) weight: usize,
    pub(super) remarks: Remarks,
}

/// Facts about the text of an expression, which its tree no longer shows.
#[derive(Debug, Default)]
pub(super) struct Remarks {
    pub(super) clauses: Vec<Clause>,
    /// The columns of each division that drops its remainder if those columns are integers.
    pub(super) divisions: Vec<Vec<usize>>,
}

impl Predicate {
    /// Parses a condition, in which `UTCNOW()` is `now`.
    pub fn parse(text: &str, now: Timestamp) -> Result<Self> {
        parser::predicate(text, now)
    }

    /// The distinct paths that the condition reads.
    pub fn columns(&self) -> &[Path] {
        &self.columns
    }

    /// A measure of the work for each byte of input. For most expressions it is close to the
    /// number of tokens.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// Its tests of a column against a constant.
    pub fn clauses(&self) -> &[Clause] {
        &self.remarks.clauses
    }

    /// Whether it divides integers and may drop a remainder, given which columns are integers.
    pub fn truncates(&self, is_integer: &dyn Fn(usize) -> bool) -> bool {
        let mut divisions = self.remarks.divisions.iter();
        divisions.any(|columns| columns.iter().copied().all(is_integer))
    }

    /// Whether the condition is true, rather than false or unknown.
    pub fn matches(&self, row: &impl Row) -> Result<bool> {
        Ok(self.condition.test(&Scope::new(row))? == Some(true))
    }

    /// The errors of all operands of `AND`, `OR` and `NOT`, including those on which the result
    /// does not depend.
    pub fn errors(&self, row: &impl Row) -> Vec<super::error::Error> {
        let mut errors = Vec::new();
        self.condition.collect_errors(&Scope::new(row), &mut errors);
        errors
    }
}

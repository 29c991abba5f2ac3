//! The simple parts of a condition, for callers that know the columns and look for mistakes.

use super::compare::Comparison;
use super::expression::Expr;
use super::function::Function;
use super::value::Value;

/// A test of one column against one constant.
#[derive(Debug, Clone, PartialEq)]
pub struct Clause {
    /// The position in [`super::Predicate::columns`].
    pub column: usize,
    /// Whether the column is the argument of `DATE`.
    pub is_day: bool,
    /// The operator, as if the column came first.
    pub test: Test,
    /// The constant.
    pub value: Value<'static>,
}

/// An operator, or its negation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Test {
    /// `=`, `<>` and `IN`.
    Equal,
    /// `>=`, `<` and the start of `BETWEEN`.
    From,
    /// `<=`, `>` and the end of `BETWEEN`.
    UpTo,
    /// `LIKE`.
    Like,
    /// `ILIKE`.
    LikeIgnoringCase,
}

impl Test {
    pub(super) fn of(comparison: Comparison) -> Self {
        match comparison {
            Comparison::Equal | Comparison::NotEqual => Self::Equal,
            Comparison::GreaterOrEqual | Comparison::Less => Self::From,
            Comparison::LessOrEqual | Comparison::Greater => Self::UpTo,
        }
    }
}

impl Clause {
    pub(super) fn of(left: &Expr, test: Test, right: &Expr) -> Option<Self> {
        let (left, is_day) = match left {
            Expr::Call(Function::Date, arguments) => (arguments.first()?, true),
            _ => (left, false),
        };
        let (Expr::Column(column, _), Expr::Literal(value)) = (left, right) else {
            return None;
        };
        let (column, value) = (*column, value.clone());
        Some(Self {
            column,
            is_day,
            test,
            value,
        })
    }
}

//! The record that an expression reads, and the limit on the work that it does with it.

use std::cell::Cell;

use super::error::{Error, Result};
use super::path::Row;
use super::value::Value;

/// The limits on an expression and on a record still allow their product, which is hours of work
/// for one record. This limit bounds the time and the memory of one evaluation.
const WORK_BYTES_MAX: usize = 64 << 20;

/// One evaluation of a condition or a select list.
pub(super) struct Scope<'a> {
    pub(super) row: &'a dyn Row,
    remaining: Cell<usize>,
}

impl<'a> Scope<'a> {
    pub(super) fn new(row: &'a dyn Row) -> Self {
        Self {
            row,
            remaining: Cell::new(WORK_BYTES_MAX),
        }
    }

    /// The scope of an expression that reads no column.
    pub(super) fn constant() -> Self {
        Self::new(const { &Value::Missing })
    }

    /// Accounts for reading `bytes` a number of `times`.
    #[inline]
    pub(super) fn charge(&self, bytes: usize, times: usize) -> Result<()> {
        let remaining = self
            .remaining
            .get()
            .checked_sub(bytes.saturating_mul(times));
        let message = "the expression handles more than 64 MiB for one record; simplify it";
        let exhausted = || Error::new("UnsupportedSqlStructure", message);
        self.remaining.set(remaining.ok_or_else(exhausted)?);
        Ok(())
    }
}

impl Value<'_> {
    /// The bytes that the value holds beyond its own size.
    #[inline]
    pub(super) fn footprint(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::List(_) | Self::Object(_) => self.nested_footprint(),
            _ => 0,
        }
    }

    fn nested_footprint(&self) -> usize {
        let member = |value: &Self| size_of::<Self>() + value.footprint();
        match self {
            Self::List(items) => items.iter().map(member).sum(),
            Self::Object(fields) => fields.iter().map(|(k, v)| k.len() + member(v)).sum(),
            _ => 0,
        }
    }
}

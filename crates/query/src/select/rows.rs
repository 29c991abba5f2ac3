//! The evaluation of records: the filter, the projection or aggregates, and the limit.

use std::sync::Arc;

use super::plan::Plan;
use super::writer::{Label, RowWriter};
use crate::{Aggregates, Output, Result, Row, Value};

/// A record of any input format.
pub(super) trait Record: Row {
    /// Writes every field, for `SELECT *`.
    fn write(&self, row: &mut RowWriter<'_>) -> Result<()>;
}

impl Record for Value<'_> {
    fn write(&self, row: &mut RowWriter<'_>) -> Result<()> {
        let Value::Object(fields) = self else {
            return row.value(Label::Position(0), self);
        };
        fields
            .iter()
            .try_for_each(|(name, value)| row.value(Label::Name(name), value))
    }
}

/// The state of a query between records.
#[derive(Debug)]
pub(super) struct Tally {
    /// The number of records that were evaluated without an error.
    pub(super) records: u64,
    /// The number of rows that were written.
    pub(super) rows: u64,
    pub(super) aggregates: Aggregates,
    limit: u64,
}

impl Tally {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            records: 0,
            rows: 0,
            aggregates: plan.query().aggregates(),
            limit: plan.query().limit().unwrap_or(u64::MAX),
        }
    }

    /// Returns the number of rows that `LIMIT` still allows.
    pub(super) fn rows_left(&self) -> u64 {
        self.limit.saturating_sub(self.rows)
    }

    pub(super) fn push(
        &mut self,
        plan: &Plan,
        record: &impl Record,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let query = plan.query();
        if self.rows_left() > 0 && query.matches(record)? {
            match query.output() {
                Output::Aggregates => query.accumulate(&mut self.aggregates, record)?,
                Output::Record => {
                    RowWriter::write(&plan.format, out, |row| record.write(row))?;
                    self.rows += 1;
                }
                Output::Values => self.write(plan, query.values(record), out)?,
            }
        }
        self.records += 1;
        Ok(())
    }

    /// Writes the row of an aggregate query, once.
    pub(super) fn finish(&mut self, plan: &Plan, out: &mut Vec<u8>) -> Result<()> {
        let query = plan.query();
        if matches!(query.output(), Output::Aggregates) && self.rows == 0 && self.limit > 0 {
            let values = query.finish(&self.aggregates)?;
            self.write(plan, values.into_iter().map(Ok), out)?;
        }
        Ok(())
    }

    fn write<'a>(
        &mut self,
        plan: &Plan,
        values: impl Iterator<Item = Result<Value<'a>>>,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        RowWriter::write(&plan.format, out, |row| {
            let mut fields = plan.query().names().iter().zip(values);
            fields.try_for_each(|(name, value)| row.value(Label::Name(name), &value?))
        })?;
        self.rows += 1;
        Ok(())
    }
}

/// A query over records that the caller decodes, such as the rows of a Parquet file.
#[derive(Debug)]
pub struct Rows {
    plan: Arc<Plan>,
    tally: Tally,
}

impl Rows {
    /// Starts a query.
    pub fn new(plan: Arc<Plan>) -> Self {
        let tally = Tally::new(&plan);
        Self { plan, tally }
    }

    /// Evaluates the next record, and appends its row to `out` if it has one.
    pub fn push(&mut self, record: &Value<'_>, out: &mut Vec<u8>) -> Result<()> {
        let pushed = self.tally.push(&self.plan, record, out);
        pushed.map_err(|error| error.in_record(self.tally.records + 1))
    }

    /// Counts records that the caller leaves out, so that errors name the right record.
    pub fn skip(&mut self, records: u64) {
        self.tally.records = self.tally.records.saturating_add(records).min(u64::MAX / 2);
    }

    /// Tells whether `LIMIT` has been reached.
    pub fn is_done(&self) -> bool {
        self.tally.rows_left() == 0
    }

    /// Appends the row of an aggregate query to `out`.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<()> {
        self.tally.finish(&self.plan, out)
    }
}

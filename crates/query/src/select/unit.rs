//! The evaluation of one unit of an object, without the bytes before and after it.

use memchr::memrchr;
use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::reader::{Pass, Reader, Stop};
use super::rows::Tally;
use crate::Output;

/// The number of times that a filter asks whether to stop within one step of a scanner.
const POLLS_PER_STEP: usize = 128;

/// The result of a query over the complete records of a unit.
///
/// ```text
/// | head: to the first delimiter | complete records | tail: the start of a record |
/// ```
///
/// The result is right only if the first delimiter ends a record, which
/// [`Scanner::accept`](super::Scanner::accept) checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filtered {
    /// The length of the unit.
    pub len: u32,
    /// The bytes up to and including the first record delimiter.
    pub head: Vec<u8>,
    /// The rows of the result, or the encoded state of the aggregates.
    pub output: Vec<u8>,
    /// The number of records between the head and the tail.
    pub records: u32,
    /// The number of rows in `output`.
    pub rows: u32,
    /// The bytes after the last complete record.
    pub tail: Vec<u8>,
}

/// Evaluates the complete records of `unit`, which is any piece of an object.
///
/// Returns `None` to decline the unit: if it has no record delimiter, if a record spans lines or
/// causes an error, if the output exceeds `output_max` bytes or reaches the `LIMIT`, or if `stop`
/// returns true. The scanner must then read the unit itself.
pub fn filter_unit(
    plan: &Plan,
    unit: &[u8],
    output_max: usize,
    stop: &dyn Fn() -> bool,
) -> Option<Filtered> {
    if !plan.is_splittable() {
        return None;
    }
    let delimiter = plan.record_delimiter();
    let head = delimiter.find(unit)? + delimiter.len();
    // The JSON reader consumes parts of a line, so it must not see the last one.
    let end = match plan.dialect {
        Some(_) => unit.len(),
        None => memrchr(b'\n', unit)? + 1,
    };
    let mut reader = Reader::new(plan, false);
    let mut tally = Tally::new(plan);
    let mut output = Vec::new();
    let mut pass = Pass {
        plan,
        tally: &mut tally,
        out: &mut output,
        text: &unit[..end],
        at: head,
        starts_object: false,
        last: false,
        strict: true,
        end: usize::MAX,
        pause_at: 0,
        pause_output: output_max.saturating_add(1),
    };
    loop {
        if stop() || pass.out.len() > output_max {
            return None;
        }
        pass.pause_at = pass.at + plan.step_bytes() / POLLS_PER_STEP + 1;
        match reader.read(&mut pass).ok()? {
            Stop::Starved => break,
            Stop::Paused => {}
            Stop::Done => return None,
        }
    }
    let tail = pass.at;
    if matches!(plan.query().output(), Output::Aggregates) {
        output = postcard::to_vec(&tally.aggregates).ok()?;
    }
    if output.len() > output_max || !reader.is_between_records() {
        return None;
    }
    Some(Filtered {
        len: unit.len().try_into().ok()?,
        head: unit[..head].to_vec(),
        output,
        records: tally.records.try_into().ok()?,
        rows: tally.rows.try_into().ok()?,
        tail: unit[tail..].to_vec(),
    })
}

//! Ways to run a query in memory, a generator of test cases, and the fuzz target of the readers.

mod cases;
mod fuzz;

use std::ops::Range;
use std::sync::Arc;

pub use cases::case;
pub use fuzz::fuzz_records;

use super::{Plan, Request, Scanner, filter_unit};
use crate::{Error, Result};

/// Returns the result of a query over a whole object.
pub fn run(request: &Request, object: &[u8]) -> Result<Vec<u8>> {
    let outcome = Delivery::pieces(usize::MAX).run(request, object);
    outcome.error.map_or(Ok(outcome.output), Err)
}

/// The way in which an object reaches a scanner.
#[derive(Clone, Debug)]
pub(super) struct Delivery {
    pub(super) piece: usize,
    /// Whether each piece is first offered as a filtered unit.
    pub(super) filtered: bool,
    pub(super) range: Option<Range<u64>>,
}

/// The output of a query up to its end or its error.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) output: Vec<u8>,
    pub(super) error: Option<Error>,
    /// The number of filtered units that the scanner took.
    pub(super) accepted: usize,
}

impl Outcome {
    pub(super) fn assert_same(&self, other: &Self) {
        assert_eq!(self.error, other.error);
        assert_eq!(
            String::from_utf8_lossy(&self.output),
            String::from_utf8_lossy(&other.output),
        );
    }
}

impl Delivery {
    pub(super) fn pieces(piece: usize) -> Self {
        Self {
            piece,
            filtered: false,
            range: None,
        }
    }

    pub(super) fn units(piece: usize) -> Self {
        Self {
            filtered: true,
            ..Self::pieces(piece)
        }
    }

    pub(super) fn within(self, range: Range<u64>) -> Self {
        Self {
            range: Some(range),
            ..self
        }
    }

    pub(super) fn run(&self, request: &Request, object: &[u8]) -> Outcome {
        let mut outcome = Outcome::default();
        outcome.error = self.scan(request, object, &mut outcome).err();
        outcome
    }

    fn scan(&self, request: &Request, object: &[u8], outcome: &mut Outcome) -> Result<()> {
        let plan = Arc::new(Plan::new(request.clone())?);
        let mut scanner = Scanner::new(plan, self.range.clone())?;
        let mut unit_plan = None;
        let mut offset = 0;
        for piece in object.chunks(self.piece) {
            if self.filtered && unit_plan.is_none() {
                unit_plan = scanner.unit_request().map(Plan::new).transpose()?;
            }
            if let Some(plan) = &unit_plan
                && let Some(unit) = filter_unit(plan, piece, usize::MAX, &|| false)
            {
                let accepted = scanner.accept(offset, &unit, &mut outcome.output)?;
                outcome.accepted += usize::from(accepted);
            }
            let end = offset + piece.len() as u64;
            while !scanner.is_done() && scanner.position() < end {
                scanner.feed(offset, piece, &mut outcome.output)?;
            }
            offset = end;
        }
        while !scanner.finish(&mut outcome.output)? {}
        Ok(())
    }
}

/// Checks that the output and the error of a query do not depend on how the object is cut into
/// pieces, or on where the pieces are filtered. Returns the outcome with filtered units.
pub(super) fn check_paths_agree(request: &Request, object: &[u8], piece: usize) -> Outcome {
    let whole = Delivery::pieces(usize::MAX).run(request, object);
    Delivery::pieces(piece)
        .run(request, object)
        .assert_same(&whole);
    let filtered = Delivery::units(piece).run(request, object);
    filtered.assert_same(&whole);
    filtered
}

/// Checks that two scan ranges that meet at `cut` return each row once, unless one of them fails.
/// The query must have no aggregate and no `LIMIT`. Returns whether both ranges succeeded.
pub(super) fn check_ranges_agree(request: &Request, object: &[u8], piece: usize, cut: u64) -> bool {
    let mut joined = Outcome::default();
    for range in [0..cut, cut..u64::MAX] {
        let part = Delivery::pieces(usize::MAX)
            .within(range.clone())
            .run(request, object);
        Delivery::units(piece)
            .within(range)
            .run(request, object)
            .assert_same(&part);
        if part.error.is_some() {
            return false;
        }
        joined.output.extend(part.output);
    }
    joined.assert_same(&Delivery::pieces(usize::MAX).run(request, object));
    true
}

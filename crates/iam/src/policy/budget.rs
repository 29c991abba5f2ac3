//! The limit on the work of one evaluation. Tenants write the patterns, and strangers the texts.

use std::cell::Cell;

use crate::Context;

/// The steps of one policy for one request: a few milliseconds. A step compares two characters.
const STEPS_MAX: usize = 2_000_000;

/// The cost of asking for a key, which the context may have to compute.
const LOOKUP_STEPS: usize = 500;

/// The steps that remain. Once they are spent, the results of comparisons mean nothing.
pub(super) struct Budget(Cell<usize>);

impl Budget {
    pub(super) fn new() -> Self {
        Self(Cell::new(STEPS_MAX))
    }

    /// Returns `false` if the budget is spent.
    pub(super) fn charge(&self, steps: usize) -> bool {
        self.0.set(self.0.get().saturating_sub(steps));
        !self.is_spent()
    }

    pub(super) fn is_spent(&self) -> bool {
        self.0.get() == 0
    }

    /// The values of a key, unless the budget is spent.
    pub(super) fn values(&self, context: &dyn Context, key: &str) -> Option<Vec<String>> {
        let values = self.charge(LOOKUP_STEPS).then(|| context.values(key))??;
        let steps = values.iter().map(|value| 1 + value.len()).sum();
        self.charge(steps).then_some(values)
    }
}

//! The copies of objects on tiers, and the rules and jobs that move them.

pub(super) mod objects;
pub(super) mod tier_audit;
pub(super) mod tier_moves;
pub(super) mod tier_rules;

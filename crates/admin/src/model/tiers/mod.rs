//! Remotes, and the rules and jobs of tiering.

pub mod remotes;
pub mod tier_audit;
pub mod tier_moves;
pub mod tiering;

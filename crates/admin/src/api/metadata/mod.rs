//! Metadata groups, inline objects, backups and restores.

pub(super) mod groups;
pub(super) mod inline_moves;
pub(crate) mod recovery;

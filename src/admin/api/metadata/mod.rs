//! Metadata groups, inline objects, backups and restores.

pub(super) mod groups;
pub(super) mod inline_moves;
pub(crate) mod inventory;
pub(super) mod recovery;
pub(crate) mod restore_check;
mod stubs;

//! The cluster as a whole: its status, processes, keys, settings and jobs.

pub(super) mod clock;
pub(super) mod directory;
pub(super) mod events;
pub(crate) mod jobs;
pub(in crate::api) mod join;
pub(super) mod keyring;
pub(super) mod security;
pub(super) mod settings;
pub(super) mod status;
pub(super) mod upgrade;

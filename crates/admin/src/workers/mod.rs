//! Background workers that act on the cluster through the admin API's clients.

pub(crate) mod merges;
pub(crate) mod predicted;
pub(crate) mod restore_check;
pub(crate) mod webhooks;

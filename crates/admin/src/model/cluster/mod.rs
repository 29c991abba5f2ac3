//! The processes, keys and jobs of the cluster.

pub mod directory;
pub mod doctor;
pub mod events;
pub mod growth;
pub mod health;
pub mod inline;
pub mod jobs;
pub mod join;
pub mod keyring;
pub(super) mod roles;
pub mod security;

//! The admin API: an axum router with one module per resource.
//!
//! `/health`, the routes below it, `/metrics` and `/prometheus/targets` are open by default.
//! Everything under `/admin/v1/` requires `admin:Write`, unless [`auth`] lists it as a route that
//! only reads. [`search`] requires only S3 permissions.
//!
//! To add a route, write a handler in the resource's module and list it in that module's `routes`.
//! Handlers take the extractors in [`extract`] and fail with [`error::AdminError`].

mod actions;
mod activity;
mod audit;
pub(crate) mod auth;
mod bucket_settings;
mod buckets;
mod chains;
mod classes;
mod cluster;
mod console;
mod conversion_estimate;
mod directory;
mod drives;
mod enclosures;
mod error;
pub mod extents;
mod extract;
mod groups;
mod health;
mod identity;
mod import;
mod inline_moves;
mod inventory;
pub(super) mod jobs;
mod join;
mod keyring;
mod labels;
mod moves;
mod objects;
mod plans;
mod qos;
pub(super) mod quotas;
mod recovery;
pub(super) mod remotes;
mod replication;
pub(super) mod restore_check;
pub mod routes;
mod search;
mod settings;
mod subjects;
mod survey;
mod tier_audit;
mod tier_moves;
mod tier_rules;
mod traffic;
mod upgrade;
mod volumes;

#[cfg(test)]
mod tests;

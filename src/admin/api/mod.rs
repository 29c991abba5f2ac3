//! The admin API: an axum router with one module per resource.
//!
//! `/health`, the routes below it and `/metrics` are open to anyone who can connect. Everything
//! under `/admin/v1/` requires the root credentials (HTTP Basic).
//!
//! To add a route, write a handler in the resource's module and list it in that module's `routes`.
//! Handlers take the extractors in [`extract`] and fail with [`error::AdminError`].

mod actions;
mod auth;
mod buckets;
mod chains;
mod cluster;
mod drives;
mod enclosures;
mod error;
mod extents;
mod extract;
mod groups;
mod health;
mod inventory;
mod moves;
mod plans;
mod recovery;
pub(crate) mod routes;
mod settings;
mod upgrade;
mod volumes;

#[cfg(test)]
mod tests;

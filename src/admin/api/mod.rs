//! The admin API: an axum router with one module per resource.
//!
//! `/health`, the routes below it and `/metrics` are open by default. Everything under `/admin/v1/`
//! requires `admin:Write`, unless [`auth`] lists it as a route that only reads.
//!
//! To add a route, write a handler in the resource's module and list it in that module's `routes`.
//! Handlers take the extractors in [`extract`] and fail with [`error::AdminError`].

mod actions;
pub(crate) mod auth;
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
mod identity;
mod inventory;
mod keyring;
mod moves;
mod plans;
mod recovery;
pub(crate) mod routes;
mod settings;
mod upgrade;
mod volumes;

#[cfg(test)]
mod tests;

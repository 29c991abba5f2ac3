//! The admin API: an axum router with one module per resource.
//!
//! `/health`, the routes below it, `/metrics` and `/prometheus/targets` are open by default.
//! The routes under `/admin/v1/` are in [`table`], each with the permission that it needs.
//!
//! To add a route, write a handler in the resource's module and list it in that module's `routes`.
//! Handlers take the extractors in [`extract`] and fail with [`error::AdminError`].

mod audit;
pub(crate) mod auth;
pub mod buckets;
pub(crate) mod cluster;
mod conceal;
mod console;
pub(crate) mod error;
pub(crate) mod extract;
pub(crate) mod hardware;
mod health;
pub(crate) mod identity;
pub(crate) mod metadata;
mod openapi;
pub(super) mod remotes;
pub mod routes;
mod table;
pub(crate) mod tenants;
mod tiering;

#[cfg(test)]
mod tests;

//! Data that a release stored opens in this program. See `tests/released/README.md`.

#[path = "released/archive.rs"]
mod archive;
#[path = "released/contents.rs"]
mod contents;
#[path = "released/nas.rs"]
mod nas;
#[path = "released/remotes.rs"]
mod remotes;
#[path = "released/restores.rs"]
mod restores;
#[path = "released/upgrades.rs"]
mod upgrades;

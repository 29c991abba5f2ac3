//! Sets up a host as an enclosure with one command: `enfilade cluster create` on the first host,
//! and `enfilade join` on every other.
//!
//! Both commands check everything, then write the files of the node, and then start it. Later,
//! `drive add` and `drive replace` change its drives, and `drive watch` keeps them mounted.

mod address;
mod adoption;
pub(crate) mod create;
pub(crate) mod drives;
mod host;
pub(crate) mod join;
pub(crate) mod node;
mod service;
pub(crate) mod service_drive;
pub(crate) mod watch;

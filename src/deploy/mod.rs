//! Sets up a host as an enclosure with one command: `enfilade cluster create` on the first host,
//! and `enfilade join` on every other.
//!
//! Both commands check everything, then write the files of the node, and then start it.

mod address;
pub(crate) mod create;
pub(crate) mod drives;
mod host;
pub(crate) mod join;
pub(crate) mod marker;
pub(crate) mod owner;
mod service;

/// The configuration file that the commands write by default, and that the systemd unit reads.
pub(crate) const CONFIG_DEFAULT: &str = "/etc/enfilade/node.toml";

//! The roles that a process can run, and their start-up and shutdown order.

pub(crate) mod drives;
pub(crate) mod extraction;
pub(crate) mod floor;
pub(crate) mod gateway;
pub(crate) mod identity;
pub(crate) mod incarnation;
pub(crate) mod init;
pub(crate) mod marker;
pub(crate) mod meta;
pub(crate) mod owner;
pub(crate) mod process;
pub(crate) mod program;
pub(crate) mod restore;

use enfilade_placement::units::ByteSize;

/// The configuration file that the set-up commands write by default, and the systemd unit reads.
pub(crate) const CONFIG_DEFAULT: &str = "/etc/enfilade/node.toml";

/// A smaller drive could barely hold the appends in flight.
pub(crate) const DRIVE_CAPACITY_MIN: ByteSize = ByteSize::mib(64);

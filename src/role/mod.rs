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
pub(crate) mod privacy;
pub(crate) mod process;
pub(crate) mod program;
pub(crate) mod restore;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use enfilade_admin::api::routes::Admin;
use enfilade_host::security::{Overrides, Security};
use enfilade_host::transport::Transport;
use enfilade_placement::units::ByteSize;
use prometheus::Registry;
use rustix::fs::Access;

use self::marker::Marker;

pub(crate) use enfilade_host::settings::CONFIG_DEFAULT;

/// A smaller drive could barely hold the appends in flight.
pub(crate) const DRIVE_CAPACITY_MIN: ByteSize = ByteSize::mib(64);

/// The folder of the audit log, which the systemd unit may write.
const LOG_FOLDER: &str = "/var/log/enfilade";

/// The folder of a node's audit log. A node that the unit does not run, such as one of several on a
/// host, logs to its state folder.
pub(crate) fn log_folder(config_file: &Path, state: &Path) -> PathBuf {
    let nearest = Path::new(LOG_FOLDER).ancestors().find(|path| path.exists());
    let is_writable = nearest.is_some_and(|it| rustix::fs::access(it, Access::WRITE_OK).is_ok());
    match config_file == Path::new(CONFIG_DEFAULT) && is_writable {
        true => LOG_FOLDER.into(),
        false => state.join("log"),
    }
}

/// Creates the state of the admin API of the process with this state folder.
///
/// # Errors
/// When the folder is unreadable, or an override cannot be put into effect.
pub(crate) fn open_admin(
    folder: &Path,
    transport: Transport,
    overrides: Overrides,
) -> Result<Arc<Admin>> {
    let registry = Registry::new();
    enfilade_admin::process::register(&registry)?;
    // `join` saves a step too, before the node's first start.
    let has_run = transport.saved().step.is_some() && Marker::read(folder)?.is_none();
    let cluster = transport.token().cluster;
    let security = Security::open((Some(folder), has_run), cluster, overrides, &registry)?;
    Ok(Admin::new(transport, security, registry))
}

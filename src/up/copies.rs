//! Keeps a copy of a cluster in processes apart from its original.
//!
//! A copy has the cluster id, the token and the internal ports of the original, so the processes of
//! both would accept each other. It gets new ports and a new token before any process starts.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use anyhow::Result;
use enfilade_cluster::env::Env;

use crate::credentials::Token;
use crate::files::{self, Secrecy};
use crate::settings::NodeConfig;
use crate::up::description::Description;
use crate::up::layout::Layout;
use crate::up::ports;
use crate::up::run_file::RunFile;

/// Replaces the token's secret and all internal ports if the folder is a copy, or if one of its
/// ports is in use: the other process may belong to a copy. The caller holds the folder's lock.
/// After a crash midway, the next start does it again.
///
/// # Errors
/// When a configuration cannot be read or written.
pub(super) fn separate(
    layout: &Layout,
    description: &Description,
    token: &mut Token,
    env: &Env,
) -> Result<()> {
    let mut configs = Vec::new();
    for member in &description.members {
        let path = layout.node_config(member.id);
        if description.processes && path.exists() {
            configs.push((NodeConfig::load_file(&path)?, path));
        }
    }
    let configured = configs.iter_mut().flat_map(|(config, _)| sockets(config));
    let addresses: Vec<&mut SocketAddr> = configured.collect();
    let in_use = addresses.iter().find(|address| is_in_use(***address));
    let reason = match (original(layout), in_use) {
        (Some(original), _) if !addresses.is_empty() => format!("it is a copy of {original}"),
        (_, Some(address)) => format!("{address} is in use"),
        _ => return Ok(()),
    };
    tracing::warn!(
        reason,
        "the cluster gets new internal ports and a new token"
    );
    token.credential = Token::generate(env).credential;
    token.write(&layout.token())?;
    // Twice as many, because none may be an old one: the original's processes may be stopped.
    let mut free = ports::free(2 * addresses.len(), env)?;
    free.retain(|new| addresses.iter().all(|old| old.port() != new.port()));
    for (address, new) in addresses.into_iter().zip(free) {
        *address = new;
    }
    for (config, path) in configs {
        files::replace(&path, config.text()?.as_bytes(), Secrecy::Public)?;
    }
    Ok(())
}

fn sockets(config: &mut NodeConfig) -> impl Iterator<Item = &mut SocketAddr> {
    let meta = config.meta.as_mut().map(|meta| &mut meta.listen);
    let node = config.node.as_mut().map(|node| &mut node.listen);
    [Some(&mut config.admin.listen), meta, node]
        .into_iter()
        .flatten()
}

fn is_in_use(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
}

/// The folder in which the cluster last ran, if that is another one and still holds a cluster.
fn original(layout: &Layout) -> Option<String> {
    let root = RunFile::read(layout).ok()??.root?;
    let last = Layout::new(Path::new(&root));
    (last.description().exists() && last.canonical_root() != layout.canonical_root())
        .then_some(root)
}

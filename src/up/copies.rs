//! Isolates a copy of a multi-process cluster from its original.
//!
//! A copy has the cluster id, the token and the internal ports of the original, so the processes of
//! both would accept each other. It gets new ports and a new token before any process starts.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use enfilade_host::credentials::Token;
use enfilade_host::files::{self, Secrecy};
use enfilade_host::layout::Layout;
use enfilade_host::os;
use enfilade_host::run_file::RunFile;
use enfilade_host::settings::NodeConfig;
use enfilade_meta::env::Env;

use crate::up::description::Description;
use crate::up::ports;

/// Refuses a copy whose drives or metadata are not its own: `cp -a` copies a link, and not the
/// folder behind it.
///
/// # Errors
/// Names the folder.
pub(super) fn refuse_shared(layout: &Layout, description: &Description) -> Result<()> {
    let (Some(original), Some(root)) = (original(layout), layout.canonical_root()) else {
        return Ok(());
    };
    let folders = |layout: &Layout| -> Vec<PathBuf> {
        let metas = description.members.iter().map(|one| layout.meta(one.id));
        let metas = metas.flat_map(|meta| [meta.join("db"), meta]);
        metas.chain(description.drive_folders(layout)).collect()
    };
    let inode = |folder: &PathBuf| folder.metadata().ok().map(|it| (it.dev(), it.ino()));
    let theirs = folders(&Layout::new(Path::new(&original)));
    let theirs: Vec<_> = theirs.iter().filter_map(inode).collect();
    for folder in folders(layout) {
        let Ok(real) = folder.canonicalize() else {
            continue;
        };
        ensure!(
            real.starts_with(&root) && inode(&real).is_none_or(|ours| !theirs.contains(&ours)),
            "cannot use {root}: it is a copy of {original}, and its folder {} leads to {}, which \
             the original may use. Copy the linked folders too, for example with `cp -aL`",
            folder.display(),
            real.display()
        );
    }
    Ok(())
}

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
        "assigning new internal ports and a new token to the cluster"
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
    os::bind(address).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
}

/// The folder in which the cluster last ran, if that is another one and still holds a cluster.
pub(super) fn original(layout: &Layout) -> Option<String> {
    let root = RunFile::read(layout).ok()??.root?;
    let last = Layout::new(Path::new(&root));
    (last.description().exists() && last.canonical_root() != layout.canonical_root())
        .then_some(root)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use enfilade_host::run_file::sample;
    use enfilade_placement::{ClusterId, EnclosureId};

    use super::*;
    use crate::up::description::TopologyFlags;

    #[test]
    fn a_copy_that_links_to_the_drives_of_its_original_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let [first, copy] = ["first", "copy"].map(|name| Layout::new(&folder.path().join(name)));
        let described =
            Description::new(TopologyFlags::default(), ClusterId::new(1), &Env::seeded(1));
        let (described, id) = (described.unwrap(), EnclosureId::new(1));
        let mount = folder.path().join("mount");
        fs::create_dir(&mount).unwrap();
        for layout in [&first, &copy] {
            fs::create_dir_all(layout.shelf(id)).unwrap();
            std::os::unix::fs::symlink(&mount, layout.drive(id, 0)).unwrap();
            described.write(layout).unwrap();
            let mut run = sample(1, None);
            run.root = first.canonical_root();
            run.write(layout).unwrap();
        }
        refuse_shared(&first, &described).unwrap();
        let error = refuse_shared(&copy, &described).unwrap_err().to_string();
        assert!(error.contains("drives/0 leads to"), "{error}");
        fs::remove_file(copy.drive(id, 0)).unwrap();
        fs::create_dir(copy.drive(id, 0)).unwrap();
        refuse_shared(&copy, &described).unwrap();
    }
}

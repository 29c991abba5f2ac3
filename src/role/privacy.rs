//! Keeps a node's secrets and objects from the other users of its host, and from extractors.

use std::path::{Path, PathBuf};

use enfilade_admin::api::routes::Admin;
use enfilade_gateway::remotes;
use enfilade_host::files;
use enfilade_host::settings::NodeConfig;
use enfilade_recovery::catalog;
use enfilade_remote::Location;

/// The folders of a folder tier that hold objects or their names. Its root may be shared.
const TIER_PARTS: [&str; 3] = ["buckets", "metadata", "objects"];

/// The folders in which a node stores data.
pub(crate) fn folders(config: &NodeConfig) -> Vec<PathBuf> {
    let mut folders = catalog::drive_folders(config);
    folders.extend(config.meta.as_ref().map(|meta| meta.folder.clone()));
    folders.push(config.folder.clone());
    folders
}

/// The other paths that hold its secrets, or may come to hold its data.
pub(crate) fn other_paths(config: &NodeConfig) -> Vec<PathBuf> {
    let paths = [
        config.node.as_ref().and_then(|node| node.shelf.as_ref()),
        config.token_file.as_ref(),
        config.credentials_file.as_ref(),
        config.tls.key.as_ref(),
    ];
    paths.into_iter().flatten().cloned().collect()
}

/// Closes folders that were made without the unit's mask. Each gets a thread, which nothing waits
/// for, because a drive or a mount may hang.
pub(crate) fn close(folders: Vec<PathBuf>) {
    for folder in folders {
        // Without a thread, the next start tries again.
        let _ = std::thread::Builder::new().spawn(move || files::close_folder(&folder));
    }
}

/// Closes the folder tiers, once the process knows them.
pub(crate) fn close_tiers(admin: &Admin) {
    let parts = |root: PathBuf| TIER_PARTS.map(|part| root.join(part));
    close(tiers(admin).into_iter().flat_map(parts).collect());
}

fn tiers(admin: &Admin) -> Vec<PathBuf> {
    let all = admin
        .documents()
        .map(|cache| remotes::all(&cache.current()));
    let folder = |remote: remotes::Remote| match remote.endpoint.location {
        Location::Folder(root) => Some(root),
        _ => None,
    };
    all.into_iter().flatten().filter_map(folder).collect()
}

/// The absolute paths that an extractor must not reach at this moment, among them `known`.
pub(crate) fn hidden(admin: &Admin, known: &[PathBuf]) -> Vec<PathBuf> {
    let security = &admin.security;
    let mut paths = [known, &tiers(admin), &security.audit_settings().paths()].concat();
    paths.extend(admin.local.folders().drives);
    paths.extend(
        security
            .overrides
            .kms
            .as_ref()
            .and_then(|it| it.token_file.clone()),
    );
    let absolute = |path: &Path| std::path::absolute(path).ok();
    paths.iter().filter_map(|path| absolute(path)).collect()
}

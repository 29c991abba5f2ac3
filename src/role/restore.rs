//! Builds the metadata of a new incarnation from a backup or from saved changes (PROTOCOLS 9).

use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_admin::keyring;
use enfilade_cluster::backup::{RestoreSummary, Target};
use enfilade_host::files;
use enfilade_host::lock::FolderLock;
use enfilade_host::settings::NodeConfig;
use enfilade_meta::client::remote;
use enfilade_meta::env::Env;
use enfilade_placement::{ClusterId, Incarnation};
use enfilade_recovery::model::recovery::Verdict;
use enfilade_recovery::offline::{Restore, Saved, Site};

use crate::role::identity::Identity;
use crate::role::{incarnation, meta};

/// A metadata service that does not respond within this time counts as stopped.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The flags that apply wherever a restore runs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Options<'a> {
    /// The cluster whose existing metadata may be replaced.
    pub(crate) replace: Option<ClusterId>,
    /// Whether NAS volumes may lose the versions of their stubs.
    pub(crate) accepts_loss: bool,
    /// An exported keyring.
    pub(crate) keys: Option<&'a Path>,
    pub(crate) dry_run: bool,
}

/// The result of the command.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The new metadata, and the Unix time of its root state in milliseconds.
    Restored(RestoreSummary, u64),
    DryRun(Verdict),
}

/// Restores onto the node that `config` describes.
pub(crate) async fn node(
    (from, drives): (Saved<'_>, &[PathBuf]),
    config: &NodeConfig,
    options: Options<'_>,
) -> Result<Outcome> {
    let token = config.read_token()?;
    let settings = config.meta.as_ref();
    let settings =
        settings.context("the configuration has no [meta] section; restore on a metadata node")?;
    files::make_folder(&config.folder)?;
    let _lock = FolderLock::acquire(&config.folder.join("lock"))?;
    let identity = Identity::read(config, &token)?;
    incarnation::begin(&settings.folder, identity.incarnation)?;
    let id = identity.enclosure;
    let id =
        id.context("the enclosure has no id yet; restore on a former member of the cluster")?;
    let replicas = config.metadata.iter();
    let replicas = replicas.map(|replica| (replica.enclosure, replica.address.clone()));
    let peers = meta::peers(&token, identity.incarnation, replicas)?;
    if let Some(living) = remote::lives(&peers, PROBE_TIMEOUT).await.keys().next() {
        bail!(
            "the metadata service of enclosure {living} is running; stop all metadata services \
             before restoring"
        );
    }
    let used = incarnation::is_used(&settings.folder).then_some(settings.folder.as_path());
    check_replace(
        token.cluster,
        used.filter(|_| !options.dry_run),
        options.replace,
    )?;
    let [_, address, _] = config.addresses()?;
    let site = Site {
        cluster: token.cluster,
        enclosure: id,
        drives: drives.to_vec(),
        metadata: vec![settings.folder.clone()],
        keys: keyring::file::for_restore(
            std::slice::from_ref(&config.folder),
            token.cluster,
            (options.keys, !options.dry_run),
        )?,
    };
    let outcome = make(
        (from, &site),
        identity.incarnation,
        (&settings.folder, address),
        options,
    )?;
    let Outcome::Restored(made, _) = &outcome else {
        return Ok(outcome);
    };
    let new = Identity {
        incarnation: made.incarnation,
        meta: true,
        ..identity
    };
    new.write(&config.folder)?;
    incarnation::begin(&settings.folder, made.incarnation)?;
    Ok(outcome)
}

/// Checks that `--replace` names this cluster if the restore would replace existing metadata.
///
/// # Errors
/// When the flag is missing or names another cluster.
pub(crate) fn check_replace(
    cluster: ClusterId,
    used: Option<&Path>,
    named: Option<ClusterId>,
) -> Result<()> {
    if let Some(named) = named {
        ensure!(
            named == cluster,
            "--replace names cluster {named}, but this is cluster {cluster}"
        );
        return Ok(());
    }
    if let Some(folder) = used {
        bail!(
            "{} holds metadata of cluster {cluster}. A restore quarantines it, along with \
             everything written since the backup; to confirm, add --replace {cluster}",
            folder.display()
        );
    }
    Ok(())
}

/// Builds the metadata of a new incarnation, with a single replica, in its staging folder. The
/// incarnation is the Unix time in seconds, so that separate restores do not collide, and exceeds
/// every known one. A dry run only uses that folder for temporary stores.
///
/// # Errors
/// When the backup is corrupt, belongs to another cluster or is too old for a NAS volume. The
/// staging folder is removed.
pub(crate) fn make(
    (from, site): (Saved<'_>, &Site),
    known: Incarnation,
    (meta, address): (&Path, String),
    options: Options<'_>,
) -> Result<Outcome> {
    let restore = Restore::prepare(from, site)?;
    let saved = restore.incarnation();
    if matches!(from, Saved::Changes(_, None)) && saved < known {
        eprintln!(
            "warning: incarnation {known} has no intact changes here, so those of incarnation \
             {saved} are restored; if the last restore was finished, any write since is lost, \
             unless another node or the backup tier has newer changes"
        );
    }
    let seconds = Env::real().clock.wall_ms() / 1000;
    let now = Incarnation::new(u32::try_from(seconds).unwrap_or(0));
    let incarnation = now.max(known.max(saved).next());
    let staging = incarnation::staging(meta, incarnation);
    let had_folder = meta.exists();
    files::make_folder(&staging)?;
    let target = Target {
        folder: staging.clone(),
        enclosure: site.enclosure,
        address,
        incarnation,
    };
    let outcome = match options.dry_run {
        true => restore.dry_run(&staging).map(Outcome::DryRun),
        false => (restore.write((&target, meta), options.accepts_loss))
            .map(|(made, saved_ms)| Outcome::Restored(made, saved_ms)),
    };
    if !matches!(outcome, Ok(Outcome::Restored(..))) {
        // Best effort: a leftover staging folder is harmless.
        let _ = std::fs::remove_dir_all(if had_folder { &staging } else { meta });
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_given_up_only_by_the_name_of_its_cluster() {
        let (ours, other) = (ClusterId::new(1), ClusterId::new(2));
        let meta = Path::new("data/enclosures/1/meta");
        check_replace(ours, None, None).unwrap();
        check_replace(ours, Some(meta), Some(ours)).unwrap();
        let error = check_replace(ours, Some(meta), None)
            .unwrap_err()
            .to_string();
        assert!(error.contains(&format!("--replace {ours}")), "{error}");
        let error = check_replace(ours, None, Some(other))
            .unwrap_err()
            .to_string();
        assert!(error.contains(&other.to_string()), "{error}");
    }

    #[test]
    fn a_folder_without_a_backup_leaves_nothing_behind() {
        let folder = tempfile::tempdir().unwrap();
        let meta = folder.path().join("meta");
        let chain = folder.path().join("changes/1/0");
        let error = |from| {
            let site = Site {
                cluster: ClusterId::new(1),
                enclosure: enfilade_placement::EnclosureId::new(1),
                drives: Vec::new(),
                metadata: vec![meta.clone()],
                keys: Vec::new(),
            };
            let place = (meta.as_path(), String::new());
            let made = make(
                (from, &site),
                Incarnation::new(1),
                place,
                Options::default(),
            );
            made.unwrap_err().to_string()
        };
        assert!(error(Saved::Full(folder.path())).contains("holds no backup"));
        std::fs::create_dir_all(&chain).unwrap();
        for path in chain.ancestors().take(4) {
            for from in [Saved::Full(path), Saved::Spread(path)] {
                assert!(error(from).ends_with(&format!("--latest {}", folder.path().display())));
            }
        }
        assert!(!meta.exists());
    }
}

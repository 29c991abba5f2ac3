//! `enfilade meta restore`: offline restore of a cluster's metadata from a backup (PROTOCOLS 9).

mod stubs;

use std::path::Path;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_cli::commands::say;
use enfilade_cli::metadata::recovery::RestoreStep;
use enfilade_cluster::backup::{self, Restored, SavedRoot, Target};
use enfilade_core::backup::MANIFEST;
use enfilade_core::backup::changes::Chain;
use enfilade_core::client::remote;
use enfilade_core::env::Env;
use enfilade_host::files;
use enfilade_host::layout::DATA_DEFAULT;
use enfilade_host::lock::FolderLock;
use enfilade_host::plural::counted;
use enfilade_host::settings::NodeConfig;
use enfilade_placement::{ClusterId, EnclosureId, Incarnation};
use enfilade_recovery::catalog;

use crate::deploy::owner::Owner;
use crate::role::identity::Identity;
use crate::role::{incarnation, meta};
use crate::up;

/// A metadata service that does not respond within this time counts as stopped.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Flags of `meta restore`.
#[derive(Debug, Clone, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct RestoreArgs {
    #[command(subcommand)]
    pub(crate) step: Option<RestoreStep>,
    /// Directory of the backup; optional with --latest.
    #[arg(required_unless_present = "latest")]
    pub(crate) folder: Option<PathBuf>,
    /// Rolls forward to the last saved change: those on the drives, or those that FOLDER holds on
    /// the nodes. The nodes load the partitions when they start.
    #[arg(long)]
    pub(crate) latest: bool,
    /// Leaves out the changes saved after this UTC time, such as 2026-01-31T14:05:00Z.
    #[arg(long, value_name = "TIME", requires = "latest", value_parser = utc_time)]
    pub(crate) until: Option<SystemTime>,
    /// Lets the nodes that have FOLDER load its partitions, instead of restoring them all here.
    #[arg(long, conflicts_with = "latest")]
    pub(crate) spread: bool,
    /// Data directory of the embedded cluster to restore.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// Restores the cluster of the metadata node with this configuration (`enfilade node`) instead.
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    pub(crate) config: Option<PathBuf>,
    /// Id of the cluster whose existing metadata may be replaced; required if any exists.
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) replace: Option<ClusterId>,
    /// Restores a state that is not the newest although NAS volumes may have no other copy of newer
    /// files.
    #[arg(long)]
    pub(crate) allow_lost_stubs: bool,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

fn utc_time(text: &str) -> Result<SystemTime, String> {
    let hint = |error| format!("{error}: write a time in UTC, such as 2026-01-31T14:05:00Z");
    humantime::parse_rfc3339_weak(text).map_err(hint)
}

/// What a restore starts from.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Saved<'a> {
    /// A full backup, all of which goes to this node.
    Full(&'a Path),
    /// A full backup whose partitions the nodes load.
    Spread(&'a Path),
    /// The changes in a folder, or else on the drives, up to a Unix time in milliseconds.
    Changes(Option<&'a Path>, u64),
}

/// The losses that the operator has accepted.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Consent {
    /// The cluster whose existing metadata may be replaced.
    pub(crate) replace: Option<ClusterId>,
    /// Whether NAS volumes may lose the versions of their stubs.
    pub(crate) lost_stubs: bool,
}

/// Restores an embedded cluster, or the cluster of a node's configuration.
///
/// # Errors
/// When part of the cluster is running, metadata exists and `--replace` is absent, or the backup is
/// corrupt or belongs to another cluster. Nothing is changed in these cases.
pub(crate) async fn run(args: &RestoreArgs) -> Result<()> {
    let until = args
        .until
        .map(|time| time.duration_since(SystemTime::UNIX_EPOCH));
    let until_ms = until
        .transpose()?
        .map(|time| u64::try_from(time.as_millis()));
    let from = match args.folder.as_deref() {
        Some(folder) if args.spread => Saved::Spread(folder),
        Some(folder) if !args.latest => Saved::Full(folder),
        folder => Saved::Changes(folder, until_ms.transpose()?.unwrap_or(u64::MAX)),
    };
    let consent = Consent {
        replace: args.replace,
        lost_stubs: args.allow_lost_stubs,
    };
    let ((made, saved_ms), next) = match &args.config {
        Some(config) => {
            let config = NodeConfig::load(config)?;
            let owner = Owner::of(&config);
            let drives = catalog::drive_folders(&config);
            let made = node((from, &drives), &config, consent).await;
            // A restore that fails may have written files too.
            let handed = owner.map_or(Ok(()), |owner| hand_over(&owner, &config));
            let made = made?;
            handed?;
            let next = "start this node first, then the others, which quarantine their metadata \
                        from the previous incarnation";
            (made, next)
        }
        None => {
            let made = up::restore::restore(from, &args.data, consent)?;
            (made, "start it with `enfilade up`")
        }
    };
    if args.json {
        let made = serde_json::json!({
            "cluster": made.cluster.to_string(),
            "incarnation": made.incarnation.get(),
            "partitions": made.partitions,
            "rows": made.rows,
            "time": saved_ms / 1000,
        });
        return say(&format!("{}\n", serde_json::to_string_pretty(&made)?));
    }
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(saved_ms);
    let contents = match made.partitions {
        0 => format!(
            "with the root state of {}; its nodes will load the partitions",
            humantime::format_rfc3339_seconds(time)
        ),
        partitions => format!(
            "with {} rows in {}",
            made.rows,
            counted(partitions, "partition", "partitions")
        ),
    };
    say(&format!(
        "cluster {} was restored as incarnation {} {contents}\n{next}; the cluster is then \
         read-only.\n\
         Check for missing data with `enfilade meta restore status`, and enable writes with \
         `enfilade meta restore finish`.\n",
        made.cluster, made.incarnation
    ))
}

fn hand_over(owner: &Owner, config: &NodeConfig) -> Result<()> {
    owner.hand_over(&config.folder)?;
    let meta = config.meta.as_ref();
    meta.map_or(Ok(()), |meta| owner.hand_over(&meta.folder))
}

/// Restores onto the node that `config` describes.
pub(crate) async fn node(
    from: (Saved<'_>, &[PathBuf]),
    config: &NodeConfig,
    consent: Consent,
) -> Result<(Restored, u64)> {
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
    check_replace(token.cluster, used, consent.replace)?;
    let [_, address, _] = config.addresses()?;
    let place = (settings.folder.as_path(), id, address);
    let (made, saved_ms) = make(from, (token.cluster, identity.incarnation), place, consent)?;
    let new = Identity {
        incarnation: made.incarnation,
        meta: true,
        ..identity
    };
    new.write(&config.folder)?;
    incarnation::begin(&settings.folder, made.incarnation)?;
    Ok((made, saved_ms))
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

/// The folder that `--latest` takes for the chains in `folder`, if it has any.
fn folder_of_changes(folder: &Path) -> Option<&Path> {
    let is_within = |chain: &Chain| chain.folder.starts_with(folder);
    let mut above = folder.ancestors().take(4);
    above.find(|above| Chain::find(above, 0).iter().any(is_within))
}

/// Refuses a folder of saved changes in the place of a full backup.
fn check_kind(from: Saved<'_>) -> Result<()> {
    if let Saved::Full(folder) | Saved::Spread(folder) = from
        && !folder.join(MANIFEST).exists()
        && let Some(above) = folder_of_changes(folder)
    {
        bail!(
            "cannot restore from {}: it holds saved changes, not a full backup; restore them with \
             --latest {}",
            folder.display(),
            above.display()
        );
    }
    Ok(())
}

/// Builds the metadata of a new incarnation, with a single replica, in its staging folder. The
/// incarnation is the Unix time in seconds, so that separate restores do not collide, and exceeds
/// every known one. Also returns the Unix time of the restored state, in milliseconds.
///
/// # Errors
/// When the backup is corrupt, belongs to another cluster or is too old for a NAS volume. The
/// staging folder is removed.
pub(crate) fn make(
    (from, drives): (Saved<'_>, &[PathBuf]),
    (cluster, known): (ClusterId, Incarnation),
    (meta, enclosure, address): (&Path, EnclosureId, String),
    consent: Consent,
) -> Result<(Restored, u64)> {
    check_kind(from)?;
    let (folder, root) = match from {
        Saved::Full(folder) => (folder, None),
        Saved::Spread(folder) => (folder, Some(SavedRoot::of_backup(folder)?)),
        Saved::Changes(folder, until_ms) => {
            if let Some(folder) = folder {
                let listed = std::fs::read_dir(folder);
                listed.with_context(|| format!("cannot read {}", folder.display()))?;
            }
            let when = if until_ms == u64::MAX {
                ""
            } else {
                " from before --until, which may be too early"
            };
            let root = catalog::newest_changes(cluster, (folder, drives), until_ms)?;
            let folder = folder.unwrap_or(Path::new("the drives"));
            let root = root.with_context(|| {
                format!(
                    "cannot restore from {}: found no saved changes of the root group of cluster \
                     {cluster}{when}; use a node on which `enfilade meta list` shows \
                     some, or restore a full backup without --latest",
                    folder.display()
                )
            })?;
            (folder, Some(root))
        }
    };
    let source = match &root {
        Some(root) => root.clone(),
        None => SavedRoot::of_manifest(folder, backup::manifest(folder)?)?,
    };
    let (found, saved, saved_ms) = (source.cluster, source.incarnation, source.saved_ms);
    ensure!(
        found == cluster,
        "{} is a backup of cluster {found}, but this is cluster {cluster}",
        folder.display()
    );
    if matches!(from, Saved::Changes(_, u64::MAX)) && saved < known {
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
    files::make_folder(&staging)?;
    let target = Target {
        folder: staging.clone(),
        enclosure,
        address,
        incarnation,
    };
    let checked = match consent.lost_stubs {
        true => Ok(()),
        false => stubs::check(from, &source, drives),
    };
    let made = checked.and_then(|()| match &root {
        Some(root) => Ok(root.restore(&target)?),
        None => Ok(backup::restore(folder, &target)?),
    });
    made.map(|made| (made, saved_ms)).inspect_err(|_| {
        // Best effort: a leftover staging folder is harmless.
        let _ = std::fs::remove_dir_all(&staging);
    })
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
            let place = (meta.as_path(), EnclosureId::new(1), String::new());
            let made = make(
                (from, &[]),
                (ClusterId::new(1), Incarnation::new(1)),
                place,
                Consent::default(),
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

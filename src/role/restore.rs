//! `enfilade meta restore`: offline restore of a cluster's metadata from a backup (PROTOCOLS 9).

use std::path::Path;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_admin::keyring;
use enfilade_cli::commands::say;
use enfilade_cli::metadata::recovery::RestoreStep;
use enfilade_cluster::backup::{RestoreSummary, Target};
use enfilade_host::layout::DATA_DEFAULT;
use enfilade_host::lock::FolderLock;
use enfilade_host::plural::counted;
use enfilade_host::settings::NodeConfig;
use enfilade_host::{files, parse};
use enfilade_meta::client::remote;
use enfilade_meta::env::Env;
use enfilade_placement::{ClusterId, Incarnation};
use enfilade_recovery::catalog;
use enfilade_recovery::model::recovery::{Completeness, Verdict};
use enfilade_recovery::offline::{Restore, Saved, Site};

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
    /// Rolls forward to the last saved change: that of any store, drive or backup, or of FOLDER on
    /// the nodes. The nodes load the partitions when they start.
    #[arg(long)]
    pub(crate) latest: bool,
    /// Leaves out the changes saved after this UTC time, such as 2026-01-31T14:05:00Z.
    #[arg(long, value_name = "TIME", requires = "latest", value_parser = parse::restore_time)]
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
    pub(crate) allow_lost_writes: bool,
    /// File of `keyring export` that opens a sealed backup tier, if the keyring is lost too.
    #[arg(long, value_name = "FILE")]
    pub(crate) keys: Option<PathBuf>,
    /// Only prints the verdict on this node's sources, and exits with 1 if it is incomplete.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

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
    RestoreSummary(RestoreSummary, u64),
    DryRun(Verdict),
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
    let until_ms = until_ms.transpose()?;
    ensure!(
        until_ms.is_none_or(|until_ms| until_ms <= Env::real().clock.wall_ms()),
        "cannot restore: --until is in the future, so it would undo nothing; give the time in UTC \
         or with its offset, or omit it for the newest state"
    );
    let from = match args.folder.as_deref() {
        Some(folder) if args.spread => Saved::Spread(folder),
        Some(folder) if !args.latest => Saved::Full(folder),
        folder => Saved::Changes(folder, until_ms),
    };
    let options = Options {
        replace: args.replace,
        accepts_loss: args.allow_lost_writes,
        keys: args.keys.as_deref(),
        dry_run: args.dry_run,
    };
    let (outcome, next) = match &args.config {
        Some(config) => {
            let config = NodeConfig::load(config)?;
            let owner = Owner::of(&config);
            let drives = catalog::drive_folders(&config);
            let made = node((from, &drives), &config, options).await;
            // A restore that fails may have written files too.
            let handed = owner.map_or(Ok(()), |owner| hand_over(&owner, &config));
            let made = made?;
            handed?;
            let next = "start this node first, then the others, which quarantine their metadata \
                        from the previous incarnation";
            (made, next)
        }
        None => {
            let made = up::restore::restore(from, &args.data, options)?;
            (made, "start it with `enfilade up`")
        }
    };
    match outcome {
        Outcome::Restored(made, saved_ms) => print_restored((made, saved_ms), next, args.json),
        Outcome::DryRun(verdict) => print_verdict(&verdict, args.json),
    }
}

fn print_verdict(verdict: &Verdict, json: bool) -> Result<()> {
    say(&match json {
        true => format!("{}\n", serde_json::to_string_pretty(verdict)?),
        false => format!(
            "verdict on the sources of this node: {verdict}nothing was changed; `enfilade meta \
             restore finish` also asks the other nodes, and compares the blobs on the drives\n"
        ),
    })?;
    let is_incomplete = verdict.state == Completeness::Incomplete;
    ensure!(!is_incomplete, "the restore would be incomplete");
    Ok(())
}

fn print_restored((made, saved_ms): (RestoreSummary, u64), next: &str, json: bool) -> Result<()> {
    if json {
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
        0 if saved_ms == 0 => {
            "with a surviving root state; its nodes will load the partitions".to_owned()
        }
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

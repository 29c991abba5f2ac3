//! `enfilade drive add`, `drive replace` and `drive release`: change the drives on the host of a
//! node, and in the node's configuration, which the node rereads.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use enfilade_admin::client::AdminClient;
use enfilade_admin::model;
use enfilade_admin::model::states::DriveStatus;
use enfilade_admin::model::states::EnclosureStatus;
use enfilade_cli::AdminArgs;
use enfilade_cli::commands::{client, client_of, print, say};
use enfilade_cli::hardware::drive::find;
use enfilade_host::credentials::Token;
use enfilade_host::plural::counted;
use enfilade_placement::{ClusterId, DriveId};
use enfilade_storage_node::drive::file::FileDrive;
use serde_json::json;

use super::drives::format::report;
use super::drives::{self, DriveArgs, PrepareArgs};
use super::node::LocalNode;
use crate::role;
use crate::role::CONFIG_DEFAULT;

/// How long a command waits for the node to serve the drive, and the interval of its questions.
const SERVE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(500);
const DESCRIPTION_POLLS: u32 = 5;

/// The flags that describe the new drive.
#[derive(Debug, Clone, Args)]
pub(crate) struct NewDriveArgs {
    /// Empty mount point, blank block device, or drive of this cluster that is not in service.
    path: PathBuf,
    /// Erases the drive with this UUID from the mount point first.
    #[arg(long, value_name = "UUID")]
    wipe: Option<DriveId>,
    #[command(flatten)]
    how: PrepareArgs,
}

/// Flags of `drive add`.
#[derive(Debug, Clone, Args)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    new: NewDriveArgs,
    /// Configuration of the node that will serve the drive.
    #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
    config: PathBuf,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
}

/// Flags of `drive replace`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReplaceArgs {
    /// UUID or serial number of the failed drive.
    old: String,
    #[command(flatten)]
    new: NewDriveArgs,
    /// Configuration of the failed drive's node [default: the one that it runs with].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `drive release`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReleaseArgs {
    /// UUID, mount point or serial number of the drive.
    drive: String,
    /// Configuration of the drive's node.
    #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
    config: PathBuf,
}

/// `enfilade drive release`. It does not ask the cluster, so the node may be stopped.
///
/// # Errors
/// When the drive is in use, in which case nothing has changed.
pub(crate) fn release(args: &ReleaseArgs) -> Result<()> {
    let node = LocalNode::load(&args.config)?;
    let (id, folder) = node.find(&args.drive)?;
    let name = format!("drive {id} at {}", folder.display());
    let released = node.release(id, folder);
    released.with_context(|| format!("cannot release {name}"))?;
    say(&format!(
        "{name} is released: this host will not mount it again, and its content is unchanged\n"
    ))
}

/// `enfilade drive add`. The node need not run, and its cluster need not exist yet.
///
/// # Errors
/// When the drive is unsuitable, in which case nothing has changed, or is not served in time.
pub(crate) async fn add(args: &AddArgs) -> Result<()> {
    let node = LocalNode::load(&args.config)?;
    let (mut running, mut known) = (None, Vec::new());
    if node.is_running() && node.enclosure.is_some() {
        let ask = async {
            let client = client_of(&node.config, None)?;
            anyhow::Ok((client.get("drives").await?, Some(client)))
        };
        match ask.await {
            Ok(asked) => (known, running) = asked,
            Err(error) => report(&format!("warning: cannot ask the cluster: {error:#}")),
        }
    }
    let cluster = node.config.read_token()?.cluster;
    node.ensure_editable(&args.new.path)?;
    ensure!(
        args.new.wipe.is_none_or(|id| node.folder_of(id).is_none()),
        "the configuration lists that drive; use `enfilade drive replace` with --wipe"
    );
    node.ensure_free(&args.new.path)?;
    let (folder, drive) = prepare(&args.new, Some(&node), cluster, &known, None)?;
    let is_entered = node.enter((&folder, drive), None, None)?;
    let served = match running {
        Some(client) => Some(await_service(&client, drive).await?),
        None => None,
    };
    let folder = folder.display().to_string();
    say(&match served {
        _ if args.json => format!(
            "{:#}\n",
            json!({ "drive": drive.to_string(), "folder": folder })
        ),
        Some(served) => format!("{} is in service at {folder}\n", served.description),
        None if is_entered => format!("drive {drive}: the node will discover it at {folder}\n"),
        None => format!(
            "add this entry to `drives` in [node]:\n{{ folder = {}, uuid = \"{drive}\" }}\n",
            toml::Value::from(folder)
        ),
    })
}

/// `enfilade drive replace`. After an interruption, the same command continues.
///
/// # Errors
/// As for [`add`], and when the old drive is in service.
pub(crate) async fn replace(args: &ReplaceArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let mut known: Vec<model::Drive> = client.get("drives").await?;
    let old = find(&known, &args.old)?.clone();
    ensure!(
        !old.present || old.draining && old.shards == 0,
        "drive {} is {} and in service: drain it until it is empty, or run `enfilade drive fail`",
        old.id,
        old.state
    );
    let token: model::TokenText = client.get("token").await?;
    let token: Token =
        (token.token.parse()).context("the admin API returned an invalid cluster token")?;
    let enclosures: Vec<model::Enclosure> = client.get("enclosures").await?;
    let enclosure = enclosures.iter().find(|one| one.id == old.enclosure);
    let node = node_of(args, &old, enclosure, token.cluster)?;
    let old_id: DriveId = old.id.parse()?;
    match &node {
        Some(node) if node.folder_of(old_id) != Some(&args.new.path) => {
            node.ensure_editable(&args.new.path)?
        }
        Some(_) => {}
        None => ensure_discoverable(&args.new.path, &old, &known)?,
    }
    // The old device may be erased and used again.
    let old_entry = known.iter_mut().filter(|one| one.id == old.id);
    old_entry.for_each(|one| one.state = DriveStatus::Replaced);
    let (folder, new) = prepare(&args.new, node.as_ref(), token.cluster, &known, Some(&old))?;
    ensure!(
        new != old_id,
        "{} holds the old drive itself; mount another, or add --wipe {new}",
        folder.display()
    );
    if old.present {
        let request = model::MoveRequest::default();
        let _: model::MoveResponse = client
            .post(&format!("drives/{old_id}/fail"), &request)
            .await?;
    }
    let request = model::ReplaceDrive { by: new };
    let _: serde_json::Value = client
        .post(&format!("drives/{old_id}/replace"), &request)
        .await?;
    if let Some(node) = &node {
        let left = node.folder_of(old_id).map(PathBuf::as_path);
        let left = left.or_else(|| last_folder(&old, &known).filter(|it| node.is_on_shelf(it)));
        node.enter((&folder, new), Some(old_id), left)?;
    }
    let name = match enclosure.is_some_and(|one| one.state == EnclosureStatus::Up) {
        true => await_service(&client, new).await?.description,
        false => format!("drive {new}, once its enclosure is up,"),
    };
    let made = json!({
        "old": old.id, "drive": new.to_string(), "enclosure": old.enclosure, "slot": old.slot,
    });
    print(&args.admin, &made, || {
        let shards = counted(old.shards, "shard", "shards");
        format!(
            "{name} takes slot {}; {shards} of drive {old_id} will be rebuilt\n",
            old.slot
        )
    })
}

/// The folder that a drive was last served from, unless another drive has it now.
fn last_folder<'a>(old: &'a model::Drive, known: &[model::Drive]) -> Option<&'a Path> {
    let mut others = known
        .iter()
        .filter(|one| one.state != DriveStatus::Replaced);
    let is_taken = others.any(|one| one.enclosure == old.enclosure && one.folder == old.folder);
    old.folder.as_deref().filter(|_| !is_taken).map(Path::new)
}

/// The node of the old drive, which must be on this host. `None` if it has no configuration file,
/// as under `up`.
fn node_of(
    args: &ReplaceArgs,
    old: &model::Drive,
    enclosure: Option<&model::Enclosure>,
    cluster: ClusterId,
) -> Result<Option<LocalNode>> {
    let reported = enclosure
        .and_then(|one| one.config.as_deref())
        .map(Path::new);
    let is_own = |node: &LocalNode| {
        let same_cluster = node
            .config
            .read_token()
            .is_ok_and(|it| it.cluster == cluster);
        same_cluster && node.enclosure == Some(old.enclosure)
    };
    let default = LocalNode::load(Path::new(CONFIG_DEFAULT))
        .ok()
        .filter(is_own);
    let node = match (args.config.as_deref(), default, reported) {
        (None, Some(default), _) => return Ok(Some(default)),
        (Some(path), ..) | (None, None, Some(path)) => LocalNode::load(path),
        (None, None, None) => return Ok(None),
    };
    let advice = format!(
        "cannot replace {}: run the command on its host, as root",
        old.description
    );
    let node = node.context(advice.clone())?;
    ensure!(is_own(&node), advice);
    Ok(Some(node))
}

/// A node without a configuration file looks only in the folders of its drives, and beside them.
fn ensure_discoverable(path: &Path, old: &model::Drive, known: &[model::Drive]) -> Result<()> {
    let path = drives::resolve("the folder", path)?;
    let own = known.iter().filter(|one| one.enclosure == old.enclosure);
    let shelves: Vec<_> = own
        .filter_map(|one| Path::new(one.folder.as_ref()?).parent())
        .collect();
    ensure!(
        shelves.is_empty()
            || path
                .parent()
                .is_some_and(|parent| shelves.contains(&parent)),
        "enclosure {} would not find a drive at {}; use a folder in {}, or pass its --config",
        old.enclosure,
        path.display(),
        shelves[0].display()
    );
    Ok(())
}

/// Refuses to wipe a drive on which the cluster still counts.
fn ensure_unneeded(wiped: DriveId, known: &[model::Drive]) -> Result<()> {
    let id = wiped.to_string();
    let needed =
        |one: &&model::Drive| one.id == id && one.state != DriveStatus::Replaced && one.shards > 0;
    match known.iter().find(needed) {
        Some(drive) => bail!(
            "cannot wipe {}: it holds {}; drain it, or give it up with `enfilade drive fail`",
            drive.description,
            counted(drive.shards, "shard", "shards")
        ),
        None => Ok(()),
    }
}

/// Checks the new drive, and then formats, mounts and hands it over as far as that is needed.
fn prepare(
    args: &NewDriveArgs,
    node: Option<&LocalNode>,
    cluster: ClusterId,
    known: &[model::Drive],
    old: Option<&model::Drive>,
) -> Result<(PathBuf, DriveId)> {
    let (mut how, path) = (args.how.clone(), drives::resolve("the drive", &args.path)?);
    how.allow_folders |= !node.map_or(Ok(false), LocalNode::has_mounts)?;
    if let Some(wiped) = args.wipe {
        ensure_unneeded(wiped, known)?;
        FileDrive::wipe(&path, wiped).with_context(|| format!("cannot wipe {}", path.display()))?;
    }
    if how.allow_folders && !how.format && !path.starts_with("/dev") {
        std::fs::create_dir_all(&path)
            .with_context(|| format!("cannot create {}", path.display()))?;
    }
    ensure!(
        path.exists(),
        "{} does not exist; check the spelling",
        path.display()
    );
    let (drives, drive_capacity) = (vec![path.clone()], None);
    let flags = DriveArgs {
        drives,
        how,
        drive_capacity,
    };
    let selection = drives::check(&flags, Some(cluster), known)?;
    let enclosure = node.and_then(|node| node.enclosure);
    let members = selection.members(known);
    old.iter()
        .try_for_each(|old| ensure_succession(old, members.first().copied(), known))?;
    for folder in selection.folders() {
        node.iter()
            .try_for_each(|node| node.ensure_usable(folder, flags.how.allow_folders))?;
        let is_own = |drive: &model::Drive| {
            enclosure.is_none_or(|id| id == drive.enclosure)
                && drive.folder.as_deref() == folder.to_str()
        };
        if let Some(drive) = members.iter().find(|drive| drive.present && !is_own(drive)) {
            bail!(
                "cannot use {}: it holds {}, which is in service",
                path.display(),
                drive.description
            );
        }
        let is_entered = |id| node.is_some_and(|node| node.folder_of(id).is_some());
        let is_used = FileDrive::look(folder)
            .is_some_and(|found| found.generation.get() > 0 && !is_entered(found.drive));
        ensure!(
            !is_used || !members.is_empty(),
            "{} holds a drive that the cluster does not list now; start the node, or erase the \
             drive with --wipe",
            folder.display()
        );
    }
    selection.ensure_independent(&flags.how, enclosure, known)?;
    let drive = selection
        .prepare()?
        .pop()
        .context("no drive was selected")?;
    let id = match drive.existing {
        Some((_, id)) => id,
        None => role::drives::format_new(&drive.folder, cluster)?,
    };
    node.iter()
        .try_for_each(|node| node.hand_over(&drive.folder))?;
    Ok((drive.folder, id))
}

/// Checks that `old` has no successor, and `new` no place, except from a run of the same command.
fn ensure_succession(
    old: &model::Drive,
    new: Option<&model::Drive>,
    known: &[model::Drive],
) -> Result<()> {
    let follows = |one: &&model::Drive| {
        one.state != DriveStatus::Replaced && (one.enclosure, one.slot) == (old.enclosure, old.slot)
    };
    let failed = format!("cannot replace {}", old.description);
    if let Some(new) = new.filter(|new| new.present && !follows(new)) {
        let new = &new.description;
        bail!("{failed} with {new}, which is in service; name the new drive");
    }
    match known.iter().find(follows) {
        Some(other) if old.state == DriveStatus::Replaced && !new.as_ref().is_some_and(follows) => {
            bail!(
                "{failed}: {} has taken its place; name another failed drive, or use \
                 `enfilade drive add`",
                other.description
            )
        }
        _ => Ok(()),
    }
}

async fn await_service(client: &AdminClient, id: DriveId) -> Result<model::Drive> {
    let deadline = tokio::time::Instant::now() + SERVE_TIMEOUT;
    let mut polls = 0;
    loop {
        let all: Vec<model::Drive> = client.get("drives").await.unwrap_or_default();
        let found = all.into_iter().find(|drive| drive.id == id.to_string());
        if let Some(drive) = found.filter(|drive| drive.present) {
            // The node takes a moment longer to describe a device.
            polls += 1;
            if drive.hardware.is_some() || polls > DESCRIPTION_POLLS {
                return Ok(drive);
            }
        }
        ensure!(
            tokio::time::Instant::now() < deadline,
            "drive {id} is prepared, but its node does not serve it yet; see \
             `journalctl -u enfilade`"
        );
        tokio::time::sleep(POLL).await;
    }
}

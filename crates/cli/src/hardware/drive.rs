//! `enfilade drive`: lists drives and manages their life cycle.

use anyhow::{Result, bail};
use clap::{ArgGroup, Args, Subcommand};
use enfilade_admin::model::classes::{LabelledDrives, SetLabel};
use enfilade_admin::model::service::{BayLed, LocateDrive};
use enfilade_admin::model::states::DriveStatus;
use enfilade_admin::model::{self, MoveRequest, MoveResponse};
use enfilade_host::parse;
use enfilade_host::plural::counted;
use enfilade_placement::DriveId;

use super::maintenance::{DrainArgs, drain, named, remove};
use super::plan;
use crate::Running;
use crate::commands::{client, print, show};
use crate::{AdminArgs, render};

/// The subcommands of `drive` that only call the admin API.
#[derive(Debug, Subcommand)]
pub enum DriveCommand {
    /// Lists drives with their bay, serial number, state, health, space and scrub progress.
    List(AdminArgs),
    /// Lights the LED of a drive's bay.
    Locate(LocateArgs),
    /// Labels drives, so that a storage class can be limited to them.
    Label(LabelArgs),
    /// Moves all data off drives so that they can be removed. Unreadable shards are rebuilt.
    Drain(DrainDriveArgs),
    /// Marks a drive as failed and rebuilds its data from other drives, without reading it.
    Fail(FailDriveArgs),
    /// Permanently removes an empty drive from the cluster.
    Remove(RemoveDriveArgs),
}

/// Flags of `drive locate`.
#[derive(Debug, Clone, Args)]
pub struct LocateArgs {
    /// UUID or serial number of the drive.
    #[arg(value_name = "DRIVE")]
    pub id: String,
    /// Switches the LED off.
    #[arg(long)]
    pub(crate) off: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `drive label`.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("which").required(true).multiple(true))]
pub struct LabelArgs {
    /// The label, such as TLC or QLC; `-` removes the label.
    pub label: String,
    /// Drives to label, by UUID or serial number.
    #[arg(value_name = "DRIVE", group = "which")]
    pub ids: Vec<String>,
    /// Labels all drives that these enclosures have now.
    #[arg(
        long = "enclosure",
        value_name = "ID",
        value_delimiter = ',',
        group = "which"
    )]
    pub enclosures: Vec<u32>,
    /// Proceeds even if a class is left with too few drives.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `drive drain`.
#[derive(Debug, Clone, Args)]
pub struct DrainDriveArgs {
    /// Drives to drain, by UUID or serial number.
    #[arg(value_name = "DRIVE", required = true)]
    pub ids: Vec<String>,
    #[command(flatten)]
    pub how: DrainArgs,
}

/// Flags of `drive fail`.
#[derive(Debug, Clone, Args)]
pub struct FailDriveArgs {
    /// UUID or serial number of the drive.
    #[arg(value_name = "DRIVE")]
    pub id: String,
    /// Proceeds even if volumes are left without redundancy, or have unreadable objects already.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `drive remove`.
#[derive(Debug, Clone, Args)]
pub struct RemoveDriveArgs {
    /// UUID or serial number of the drive.
    #[arg(value_name = "DRIVE")]
    pub id: String,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade drive`.
pub fn run(command: DriveCommand) -> Running {
    Box::pin(async move {
        match &command {
            DriveCommand::List(args) => {
                let render = |all: &Vec<model::Drive>| render::drives(all);
                show(args, "drives", render).await
            }
            DriveCommand::Locate(args) => locate(args).await,
            DriveCommand::Label(args) => label(args).await,
            DriveCommand::Drain(args) => drain_drives(args).await,
            DriveCommand::Fail(args) => fail_drive(args).await,
            DriveCommand::Remove(args) => remove_drive(args).await,
        }
    })
}

/// Finds a drive by its UUID, the beginning of it, or its serial number.
///
/// # Errors
/// When no drive has that name, or several do.
pub fn find<'a>(all: &'a [model::Drive], name: &str) -> Result<&'a model::Drive> {
    let id = name.parse::<DriveId>().ok().map(|id| id.to_string());
    let is_named = |drive: &&model::Drive| {
        let serial = drive.hardware.as_ref().and_then(|it| it.serial.as_deref());
        Some(&drive.id) == id.as_ref()
            || parse::abbreviates(name, &drive.id)
            || serial.is_some_and(|it| it.eq_ignore_ascii_case(name))
            || drive
                .folder
                .as_deref()
                .is_some_and(|folder| is_folder(name, folder))
    };
    let mut found: Vec<_> = all.iter().filter(is_named).collect();
    // A device that was erased and added again has been two drives.
    if found
        .iter()
        .any(|drive| drive.state != DriveStatus::Replaced)
    {
        found.retain(|drive| drive.state != DriveStatus::Replaced);
    }
    let name = render::printable(name);
    match found[..] {
        [drive] => Ok(drive),
        [] => bail!("drive {name} is not part of the cluster; see `enfilade drive list`"),
        _ => bail!(
            "{} drives have the serial number, folder or short id {name}; name one by its UUID",
            found.len()
        ),
    }
}

/// Whether `name` is a drive's folder, or the UUID of its file system that `--format` names it by.
fn is_folder(name: &str, folder: &str) -> bool {
    let last = folder.rsplit('/').next().unwrap_or_default();
    let is_uuid = last.len() == 36 && last.matches('-').count() == 4;
    name.trim_end_matches('/') == folder
        || (is_uuid && name.len() >= 8 && last.starts_with(&name.to_ascii_lowercase()))
}

/// The UUIDs of drives that are named by UUID, by serial number or by folder.
pub(super) async fn resolve(admin: &AdminArgs, names: &[String]) -> Result<Vec<DriveId>> {
    // Only the UUID of a file system is written with hyphens.
    let id = |name: &String| name.parse().ok().filter(|_| !name.contains('-'));
    if let Some(ids) = names.iter().map(id).collect() {
        return Ok(ids);
    }
    let all: Vec<model::Drive> = client(admin)?.get("drives").await?;
    let id = |name: &String| Ok(find(&all, name)?.id.parse()?);
    names.iter().map(id).collect()
}

async fn resolve_one(admin: &AdminArgs, name: &String) -> Result<DriveId> {
    Ok(resolve(admin, std::slice::from_ref(name)).await?[0])
}

async fn locate(args: &LocateArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let all: Vec<model::Drive> = client.get("drives").await?;
    let (drive, request) = (find(&all, &args.id)?, LocateDrive { off: args.off });
    let led: BayLed = client
        .post(&format!("drives/{}/locate", drive.id), &request)
        .await?;
    let state = if led.on { "on; --off ends that" } else { "off" };
    let name = render::printable(&drive.description);
    print(&args.admin, &led, || {
        format!("the LED of {name} is {state}\n")
    })
}

async fn label(args: &LabelArgs) -> Result<()> {
    let request = SetLabel {
        label: Some(args.label.clone()).filter(|label| label != "-"),
        drives: resolve(&args.admin, &args.ids).await?,
        enclosures: args.enclosures.clone(),
        force: args.force,
    };
    let done: LabelledDrives = client(&args.admin)?.post("labels", &request).await?;
    print(&args.admin, &done, || {
        let drives = counted(done.drives.len(), "drive has", "drives have");
        let mut text = match &done.label {
            Some(label) => format!("{drives} the label {label}\n"),
            None => format!("{drives} no label\n"),
        };
        text.extend(done.warnings.iter().map(|one| format!("warning: {one}\n")));
        text
    })
}

async fn drain_drives(args: &DrainDriveArgs) -> Result<()> {
    let ids = resolve(&args.how.admin, &args.ids).await?;
    let request = MoveRequest {
        drive_ids: ids.iter().map(ToString::to_string).collect(),
        ..MoveRequest::default()
    };
    drain(request, &named("drive", &args.ids), &args.how).await
}

async fn fail_drive(args: &FailDriveArgs) -> Result<()> {
    let request = MoveRequest {
        force: args.force,
        ..MoveRequest::default()
    };
    let path = format!("drives/{}/fail", resolve_one(&args.admin, &args.id).await?);
    let response: MoveResponse = client(&args.admin)?.post(&path, &request).await?;
    print(&args.admin, &response, || {
        let plan = response.plan.clone().unwrap_or_default();
        format!(
            "drive {} is marked failed\n{}",
            args.id,
            plan::format_plan(&plan)
        )
    })
}

async fn remove_drive(args: &RemoveDriveArgs) -> Result<()> {
    let (path, what) = (
        format!(
            "drives/{}/remove",
            resolve_one(&args.admin, &args.id).await?
        ),
        format!("drive {}", args.id),
    );
    remove(&args.admin, &path, &what).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_number_names_the_one_drive_that_has_it_now() {
        let drive = |(id, serial, state): (u128, &str, &str)| {
            let drive = serde_json::json!({
                "id": DriveId::new(id).to_string(), "enclosure": 1, "slot": 0, "state": state,
                "reason": "", "twins": [], "present": true, "capacity": 1, "generation": 1,
                "shards": 0, "hardware": {"serial": serial},
                "draining": false, "warnings": [], "predicts_failure": false, "description": "",
            });
            serde_json::from_value(drive).unwrap()
        };
        let all = [
            (1, "A1", "replaced"),
            (2, "A1", "gone"),
            (3, "B", "slow"),
            (4, "B", "slow"),
            (0xabcd_ef12 << 96, "C", "slow"),
        ];
        let all = all.map(drive);
        assert_eq!(find(&all, "a1").unwrap(), &all[1]);
        assert_eq!(find(&all, &all[0].id).unwrap(), &all[0]);
        for short in ["abcdef12", "ABCDEF12", "abcdef12-0000"] {
            assert_eq!(find(&all, short).unwrap(), &all[4]);
        }
        for (name, cause) in [
            ("abcdef1", "not part of"),
            ("00000000", "3 drives have"),
            ("B", "2 drives have"),
            ("A", "not part of"),
            ("", "not part of"),
        ] {
            assert!(find(&all, name).unwrap_err().to_string().contains(cause));
        }
    }
}

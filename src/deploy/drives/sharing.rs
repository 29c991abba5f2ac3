//! Keeps drives from sharing hardware that placement does not know about, and hosts from sharing a
//! namespace.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use enfilade_admin::model::Drive;
use enfilade_admin::model::states::DriveStatus;
use enfilade_host::hardware::nvme::{Namespace, Reservation};
use enfilade_host::hardware::{Device, Sysfs};

use super::format::report;

/// Checks that the `new` drives of an enclosure would fail independently of each other and of the
/// `others`, except where a target serves only that enclosure.
///
/// # Errors
/// With the first part that is shared.
pub(super) fn check<'a>(
    new: &[(String, Device)],
    enclosure: Option<u32>,
    others: impl Iterator<Item = &'a Drive>,
) -> Result<()> {
    let mut users = BTreeMap::new();
    for drive in others.filter(|drive| drive.state != DriveStatus::Replaced) {
        let parts = drive.hardware.iter().flat_map(Device::parts);
        let is_local = Some(drive.enclosure) == enclosure;
        let parts = parts.filter(|(_, is_local_safe)| !(is_local && *is_local_safe));
        users.extend(parts.map(|(part, _)| (part, &drive.description)));
    }
    for (name, device) in new {
        for (part, is_local_safe) in device.parts() {
            if let Some(other) = users.get(&part) {
                bail!(
                    "cannot use {name}, so nothing was changed: it depends on {part}, and so does \
                     {other}, so both would fail together. Use each device as one drive, and each \
                     target in one enclosure; if it is redundant, add --allow-shared"
                );
            }
            if !is_local_safe {
                users.insert(part, name);
            }
        }
    }
    Ok(())
}

/// Reserves the fabric namespace beneath a block device for this host; with `preempt`, even if
/// another has it. Returns `false` if other hosts can still write to the device.
///
/// # Errors
/// When another host has reserved it, or a command fails.
pub(in crate::deploy) fn reserve(number: u64, preempt: bool) -> Result<bool> {
    let device = Sysfs::default().describe(number).filter(Device::is_fabric);
    let Some(path) = device.and_then(|device| device.device) else {
        return Ok(true);
    };
    let reserved = Namespace::open(Path::new(&path)).and_then(|it| it.reserve(preempt));
    let advice = match rustix::process::geteuid().is_root() {
        true => "check its connection with `nvme list-subsys`",
        false => "run the command as root",
    };
    match reserved.with_context(|| format!("cannot reserve {path}; {advice}"))? {
        Reservation::Held => Ok(true),
        Reservation::Unsupported => Ok(false),
        Reservation::Taken => bail!(
            "{path} is reserved by another host; leave it out or, if that host no longer needs \
             it, run `nvme resv-release` there"
        ),
    }
}

/// Like [`reserve`], for the commands that set up a drive: warns about the drive `name` if other
/// hosts can still write to it.
pub(super) fn reserve_or_warn(name: &Path, number: u64, preempt: bool) -> Result<bool> {
    let is_guarded = reserve(number, preempt)?;
    if !is_guarded {
        report(&format!(
            "warning: cannot reserve {}: its target offers no reservations, so a second host that \
             mounts it would destroy it; allow only this host on the target and, on Linux 6.13 or \
             later, set the namespace's resv_enable",
            name.display()
        ));
    }
    Ok(is_guarded)
}

//! The devices of this process's drives, and the worker that records them.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Result;
use enfilade_host::hardware::service::{self, Request};
use enfilade_host::hardware::{Device, DeviceHealth, Sysfs};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::env::{self, Env};
use enfilade_placement::{DriveId, EnclosureId};
use enfilade_storage_node::engine::Engine;

use super::{DriveRecord, EnclosureRecord, Inventory, KIND};
use crate::api::routes::Admin;
use crate::local::{folder, host_name};

const PERIOD: Duration = Duration::from_secs(2);

/// A drive that is or was served on a block device of its own.
#[derive(Debug, Clone)]
pub(crate) struct LocalDevice {
    enclosure: EnclosureId,
    /// The attachment that the description belongs to.
    engine: Weak<Engine>,
    folder: PathBuf,
    pub(crate) hardware: Device,
    pub(crate) health: Option<DeviceHealth>,
}

pub(crate) type LocalDevices = BTreeMap<DriveId, LocalDevice>;

/// Keeps the devices of this process current, and records them.
pub(crate) async fn follow(admin: Weak<Admin>, env: Env) {
    let mut recorded = BTreeMap::new();
    loop {
        env.clock.sleep(PERIOD).await;
        let Some(admin) = admin.upgrade() else {
            continue;
        };
        if admin.ready.get().is_some() && !env::is_simulated() {
            refresh(&admin).await;
            let records = records(&admin);
            if records != recorded {
                match record(&admin, &env, records.clone()).await {
                    Ok(()) => recorded = records,
                    Err(error) => tracing::debug!(%error, "failed to record devices; will retry"),
                }
            }
        }
    }
}

async fn refresh(admin: &Admin) {
    let served = admin
        .local
        .engines()
        .into_iter()
        .filter_map(|(id, engine)| {
            Some((
                engine.id(),
                id,
                Arc::downgrade(&engine),
                engine.device()?,
                folder(&engine)?,
            ))
        });
    let served: Vec<_> = served.collect();
    let described = env::spawn_blocking(move || {
        let describe = |(id, enclosure, engine, number, folder): (_, _, _, u64, PathBuf)| {
            // A folder that is not a mount point shares its device with anything.
            let is_mount = folder.parent()?.metadata().ok()?.dev() != number;
            let hardware = Sysfs::default().describe(number).filter(|_| is_mount)?;
            let health = None;
            Some((
                id,
                number,
                LocalDevice {
                    enclosure,
                    engine,
                    folder,
                    hardware,
                    health,
                },
            ))
        };
        served.into_iter().filter_map(describe).collect::<Vec<_>>()
    });
    let described = described.await.unwrap_or_default();
    let logs = match described
        .iter()
        .any(|one| one.2.hardware.transport.is_some())
    {
        true => service::ask(&Request::Health).await.unwrap_or_default(),
        false => BTreeMap::new(),
    };
    let (view, mut devices) = (admin.monitor.view(), admin.local.devices.lock());
    // Old readings would pass for current ones. The record keeps a critical warning.
    devices.values_mut().for_each(|device| device.health = None);
    for (id, number, mut new) in described {
        let old = devices.get(&id);
        let place = |one: &LocalDevice| (one.hardware.serial.clone(), one.hardware.bay.clone());
        // A device that is being removed loses its attributes one by one.
        if old.is_some_and(|old| old.engine.ptr_eq(&new.engine) && place(old) != place(&new)) {
            continue;
        }
        new.health = logs.get(&number).copied();
        devices.insert(id, new);
    }
    devices.retain(|id, device| {
        let drive = view.topology.drives.get(id);
        let is_here = drive.is_some_and(|drive| drive.enclosure == device.enclosure);
        is_here || device.engine.strong_count() > 0
    });
}

/// The records by enclosure, each with its critical warning if that has been read.
type Records = BTreeMap<EnclosureId, Vec<(DriveRecord, bool)>>;

fn records(admin: &Admin) -> Records {
    let mut records = Records::new();
    for (id, device) in admin.local.devices.lock().iter() {
        let record = DriveRecord {
            id: *id,
            folder: Some(device.folder.to_string_lossy().into_owned()),
            hardware: Some(device.hardware.clone()),
            critical_warning: device.health.map_or(0, |health| health.critical_warning),
        };
        let of_enclosure = records.entry(device.enclosure).or_default();
        of_enclosure.push((record, device.health.is_some()));
    }
    records
}

/// Writes the documents of this process's enclosures, and deletes those of removed ones.
async fn record(admin: &Admin, env: &Env, records: Records) -> Result<()> {
    let documents = admin.documents()?.refresh().await?;
    let view = admin.metadata()?.watch_shared(0, Duration::ZERO).await?;
    let (known, topology) = (Inventory::new(&documents), &view.topology);
    let key = |id: &EnclosureId| DocumentKey::cluster(KIND, &id.to_string());
    let removed = known
        .hosts
        .keys()
        .filter(|id| !topology.enclosures.contains_key(id));
    let mut edits: Vec<_> = removed.map(|id| DocumentEdit::delete(key(id))).collect();
    for (id, current) in records {
        // Drives that died before this process started are known only from the document.
        let drives = topology.drives.values().filter(|one| one.enclosure == id);
        let drives = drives.filter_map(|drive| Some((drive.id, known.record(drive)?.clone())));
        let mut drives: BTreeMap<_, _> = drives.collect();
        for (mut new, has_health) in current {
            if let Some(old) = drives.get(&new.id).filter(|_| !has_health) {
                new.critical_warning = old.critical_warning;
            }
            drives.insert(new.id, new);
        }
        let (host, drives) = (host_name(), drives.into_values().collect());
        let body = serde_json::to_vec(&EnclosureRecord { host, drives })?;
        let is_new = documents.get(&key(&id)).is_none_or(|old| old.body != body);
        if is_new && topology.enclosures.contains_key(&id) {
            edits.push(DocumentEdit::put(key(&id), body));
        }
    }
    if !edits.is_empty() {
        admin.documents()?.edit(env, edits, None).await??;
    }
    Ok(())
}

//! The inventory of the devices beneath the drives. Each node looks at its own (`local`),
//! and records them in a document, so that a dead drive or host can still be named.

pub(crate) mod local;
pub(crate) mod metrics;

use std::collections::BTreeMap;

use enfilade_host::hardware::{self, Device};
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::document::from_json;
use enfilade_meta::typed_document;
use enfilade_placement::{Drive, DriveId, DriveState, EnclosureId, Topology};
use serde::{Deserialize, Serialize};

use crate::status::inspect::Inspection;

/// The kind of the documents, each named by its enclosure.
const KIND: &str = "enclosure-hardware";

typed_document!(EnclosureRecord, KIND, from_json);

/// The body of a document.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
struct EnclosureRecord {
    host: String,
    drives: Vec<DriveRecord>,
}

/// The stored description of a drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DriveRecord {
    pub(crate) id: DriveId,
    pub(crate) folder: Option<String>,
    pub(crate) hardware: Option<Device>,
    pub(crate) critical_warning: u8,
}

/// The hosts and devices of a cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inventory {
    pub(crate) hosts: BTreeMap<EnclosureId, String>,
    drives: BTreeMap<(EnclosureId, DriveId), DriveRecord>,
}

impl Inventory {
    /// Reads the records. They serve only to describe, so a malformed one is left out.
    pub(crate) fn new(documents: &Documents) -> Self {
        let mut inventory = Self::default();
        for (name, record) in documents.list::<EnclosureRecord>() {
            if let (Ok(id), Ok(record)) = (name.parse(), record) {
                inventory.hosts.insert(id, record.host);
                let drives = record.drives.into_iter().map(|one| ((id, one.id), one));
                inventory.drives.extend(drives);
            }
        }
        inventory
    }

    /// Adds what the processes have reported, which needs no level.
    pub(crate) fn with(mut self, inspection: &Inspection) -> Self {
        self.hosts.extend(inspection.hosts.clone());
        for drive in inspection.drives.values() {
            let enclosure = EnclosureId::new(drive.enclosure);
            let served = inspection.served.get(&enclosure);
            let is_current = served.is_some_and(|served| served.contains(&drive.id));
            let old = self.drives.remove(&(enclosure, drive.id));
            let warning = drive.health.map(|health| health.critical_warning);
            let record = match old {
                Some(old) if !is_current => old,
                old => DriveRecord {
                    id: drive.id,
                    folder: drive.folder.clone(),
                    critical_warning: (warning.or(old.as_ref().map(|old| old.critical_warning)))
                        .unwrap_or(0),
                    hardware: drive.hardware.clone().or(old.and_then(|old| old.hardware)),
                },
            };
            self.drives.insert((enclosure, drive.id), record);
        }
        self
    }

    /// The record of a drive, unless the drive has since moved to another enclosure.
    pub(crate) fn record(&self, drive: &Drive) -> Option<&DriveRecord> {
        self.drives.get(&(drive.enclosure, drive.id))
    }

    pub(crate) fn device(&self, drive: &Drive) -> Option<&Device> {
        self.record(drive)?.hardware.as_ref()
    }

    pub(crate) fn critical_warning(&self, drive: &Drive) -> u8 {
        self.record(drive).map_or(0, |one| one.critical_warning)
    }

    pub(crate) fn predicts_failure(&self, drive: &Drive) -> bool {
        hardware::predicts_failure(self.critical_warning(drive))
    }

    /// Names a drive so that a technician can find it.
    pub(crate) fn describe(&self, drive: &Drive) -> String {
        let (id, slot, enclosure) = (drive.id, drive.slot, drive.enclosure);
        let host = self.hosts.get(&enclosure);
        let host = host.map(|host| format!(" on {host}")).unwrap_or_default();
        let Some(Device { bay, serial, .. }) = self.device(drive) else {
            return format!("drive {id} (slot {slot} of enclosure {enclosure}{host})");
        };
        let [bay, serial] = [bay, serial].map(|text| text.as_deref().unwrap_or("unknown"));
        format!("drive {id} (enclosure {enclosure}{host}, bay {bay}, serial {serial})")
    }

    /// A warning for each device or target whose failure takes more than placement assumes.
    pub(crate) fn shared_parts(&self, topology: &Topology) -> Vec<String> {
        let mut users: BTreeMap<(String, bool), Vec<&Drive>> = BTreeMap::new();
        let drives = topology.drives.values();
        for drive in drives.filter(|drive| drive.state != DriveState::Replaced) {
            for part in self.device(drive).into_iter().flat_map(Device::parts) {
                users.entry(part).or_default().push(drive);
            }
        }
        let warning = |((part, is_local_safe), drives): ((String, bool), Vec<&Drive>)| {
            let (first, others) = drives.split_first()?;
            let conflicts = |one: &&&Drive| !is_local_safe || one.enclosure != first.enclosure;
            let other = self.describe(others.iter().find(conflicts)?);
            Some(format!(
                "{} drives depend on {part} and fail together, which placement does not know: {} \
                 and {other}; unless it is redundant, drain one of them",
                drives.len(),
                self.describe(first)
            ))
        };
        users.into_iter().filter_map(warning).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests;

//! Records of devices.

use enfilade_meta::api::document::{Document, DocumentKey};
use enfilade_placement::sample;

use super::*;

/// The documents of a topology whose drives have these devices and critical warnings.
pub(crate) fn documents(topology: &Topology, of: impl Fn(&Drive) -> (Device, u8)) -> Documents {
    let document = |id: &EnclosureId| {
        let drives = topology.drives.values().filter(|it| it.enclosure == *id);
        let drives = drives.map(|drive| DriveRecord {
            id: drive.id,
            folder: None,
            hardware: Some(of(drive).0),
            critical_warning: of(drive).1,
        });
        let record = EnclosureRecord {
            host: format!("jbof{id}"),
            drives: drives.collect(),
        };
        let (revision, body) = (1, serde_json::to_vec(&record).unwrap().into());
        (
            DocumentKey::cluster(KIND, &id.to_string()),
            Document { revision, body },
        )
    };
    topology.enclosures.keys().map(document).collect()
}

#[test]
fn a_stored_record_names_host_bay_and_serial_until_the_drive_moves() {
    let mut drive = sample::topology(&[&[1]])
        .drives
        .into_values()
        .next()
        .unwrap();
    let (id, enclosure) = (drive.id, drive.enclosure);
    let body = format!(
        r#"{{"host":"jbof1","drives":[{{"id":"{id}","folder":"/mnt/a","critical_warning":4,
        "hardware":{{"serial":"S1","bay":null,"targets":[]}}}}]}}"#
    );
    let key = DocumentKey::cluster(KIND, &enclosure.to_string());
    let (revision, body) = (1, body.into());
    let inventory = Inventory::new(&Documents::from_iter([(key, Document { revision, body })]));
    let place = format!("drive {id} (enclosure {enclosure} on jbof1, bay unknown, serial S1)");
    assert_eq!(inventory.describe(&drive), place);
    assert!(inventory.predicts_failure(&drive));
    drive.enclosure = EnclosureId::new(9);
    assert!(!inventory.describe(&drive).contains("S1"));
}

#[test]
fn a_target_may_serve_one_enclosure_and_a_device_one_drive() {
    let topology = sample::topology(&[&[2, 2]]);
    let shared = |serial: fn(&Drive) -> String, target: fn(&Drive) -> String| {
        let device = |drive: &Drive| Device {
            transport: Some("tcp".to_owned()),
            serial: Some(serial(drive)),
            targets: vec![target(drive)],
            ..Device::default()
        };
        let documents = documents(&topology, |drive| (device(drive), 0));
        Inventory::new(&documents).shared_parts(&topology).len()
    };
    let of_drive = |drive: &Drive| drive.id.to_string();
    let of_enclosure = |drive: &Drive| drive.enclosure.to_string();
    assert_eq!(shared(of_drive, of_enclosure), 0);
    assert_eq!(shared(of_drive, |_| "10.0.0.1".to_owned()), 1);
    assert_eq!(
        shared(of_enclosure, of_enclosure),
        topology.enclosures.len()
    );
}

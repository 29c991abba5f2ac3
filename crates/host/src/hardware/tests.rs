//! Devices in a folder that is laid out like /sys.

use std::fs;
use std::os::unix::fs::symlink;

use rustix::fs::makedev;
use tempfile::TempDir;

use super::*;

/// 259:0 is a local drive in bay 12, with the partition 259:1. 259:2 has two paths to a target.
fn host() -> (TempDir, Sysfs) {
    let root = tempfile::tempdir().unwrap();
    let at = |path: &str| {
        let path = root.path().join("sys").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    };
    for (path, text) in [
        ("local/serial", "S1\x1b   \n"),
        ("local/model", "Model A\n"),
        ("local/firmware_rev", "1.0\n"),
        ("local/transport", "pcie\n"),
        ("local/address", "0000:05:00.0\n"),
        ("local/nvme3n1/nvme3n1p1/partition", "1\n"),
        ("subsystem/serial", "S2\n"),
        ("subsystem/nvme4/transport", "tcp\n"),
        ("subsystem/nvme4/address", "traddr=10.0.0.2,trsvcid=4420\n"),
        ("subsystem/nvme5/transport", "tcp\n"),
        ("subsystem/nvme5/address", "traddr=10.0.0.1,trsvcid=4420\n"),
        ("bus/pci/slots/3/address", "0000:04:00\n"),
        ("bus/pci/slots/12/address", "0000:05:00\n"),
        ("bus/pci/slots/12/attention", "0"),
        ("bus/pci/slots/13/address", "0000:06:00\n"),
        ("bus/pci/slots/14/address", "10000:01:00\n"),
        ("bus/pci/slots/14/attention", "15"),
        ("pci_bus/10000:00/cpuaffinity", ""),
        ("0000:02:03.0/class", ""),
        ("class/leds/0000:02:03.0:enclosure:locate/brightness", "0"),
    ] {
        fs::write(at(path), text).unwrap();
    }
    for (link, target) in [
        ("dev/block/259:0", "local/nvme3n1"),
        ("dev/block/259:1", "local/nvme3n1/nvme3n1p1"),
        ("local/nvme3n1/device", "local"),
        ("subsystem/nvme4n1/device", "subsystem"),
        ("dev/block/259:2", "subsystem/nvme4n1"),
        ("class/pci_bus/0000:06/device", "0000:02:03.0"),
        (
            "bus/pci/drivers/vmd/0000:d7:05.5/domain",
            "pci_bus/10000:00",
        ),
    ] {
        symlink(at(target), at(link)).unwrap();
    }
    let sysfs = Sysfs(root.path().to_owned());
    (root, sysfs)
}

#[test]
fn a_device_is_described_by_its_controller_and_its_own_slot() {
    let (_root, sysfs) = host();
    let text = |text: &str| Some(text.to_owned());
    let local = Device {
        serial: text("S1?"),
        model: text("Model A"),
        firmware: text("1.0"),
        transport: text("pcie"),
        bay: text("12"),
        device: text("/dev/nvme3n1"),
        ..Device::default()
    };
    assert_eq!(sysfs.describe(makedev(259, 0)), Some(local.clone()));
    assert_eq!(sysfs.describe(makedev(259, 1)), Some(local.clone()));
    assert_eq!(sysfs.describe(makedev(259, 9)), None);
    let remote = sysfs.describe(makedev(259, 2)).unwrap();
    assert!(remote.is_fabric() && !local.is_fabric() && remote.bay.is_none());
    let parts = [
        ("the device NVMe S2".to_owned(), false),
        ("the target 10.0.0.1".to_owned(), true),
        ("the target 10.0.0.2".to_owned(), true),
    ];
    assert_eq!(Vec::from_iter(remote.parts()), parts);
}

#[test]
fn only_the_led_of_a_known_bay_is_switched() {
    let (root, sysfs) = host();
    for (bay, led) in [
        ("12", "sys/bus/pci/slots/12/attention"),
        (
            "13",
            "sys/class/leds/0000:02:03.0:enclosure:locate/brightness",
        ),
    ] {
        for (on, value) in [(true, "1"), (false, "0")] {
            sysfs.set_led(bay, on).unwrap();
            assert_eq!(fs::read_to_string(root.path().join(led)).unwrap(), value);
        }
    }
    for (bay, cause) in [("3", "no LED"), ("../slots/12", "no bay"), ("", "no bay")] {
        let error = sysfs.set_led(bay, true).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_bay_behind_vmd_gets_the_bits_of_both_indicators() {
    let (root, sysfs) = host();
    let led = root.path().join("sys/bus/pci/slots/14/attention");
    for (on, value) in [(true, "7"), (false, "15")] {
        sysfs.set_led("14", on).unwrap();
        assert_eq!(fs::read_to_string(&led).unwrap(), value);
    }
}

#[test]
fn a_serial_number_of_zeros_identifies_no_device() {
    for (serial, parts) in [("00000000000000000000", 1), ("00000000000000000010", 2)] {
        let device = Device {
            serial: Some(serial.to_owned()),
            transport: Some("tcp".to_owned()),
            targets: vec!["10.0.0.1".to_owned()],
            ..Device::default()
        };
        assert_eq!(device.parts().count(), parts, "{serial}");
    }
}

#[test]
fn logs_and_reports_are_read_at_the_offsets_of_the_specification() {
    let mut log = [0; 512];
    log[..6].copy_from_slice(&[5, 0x43, 0x01, 9, 10, 104]);
    log[160..162].copy_from_slice(&[1, 1]);
    let expected = DeviceHealth {
        critical_warning: 5,
        wear_percent: 104,
        spare_percent: 9,
        temperature_celsius: 50,
        media_errors: 257,
    };
    assert_eq!(nvme::parse_health(&log), expected);
    assert_eq!(
        warnings(5),
        ["spare blocks are low", "reliability is degraded"]
    );
    assert!(predicts_failure(5) && !predicts_failure(2));
    let mut report = [0; 4096];
    (report[5], report[72], report[130], report[136]) = (2, 7, 1, 8);
    assert_eq!(nvme::holder(&report), 8);
}

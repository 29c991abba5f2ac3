//! The devices behind drives: their identity and bay, which anyone may read in /sys, and their
//! health, reservations and LEDs, which need root.

pub mod nvme;
pub mod service;
mod sysfs;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::sysfs::Sysfs;

/// The device of a drive. Whatever the kernel does not report is `null`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Device {
    pub serial: Option<String>,
    pub model: Option<String>,
    pub firmware: Option<String>,
    /// For NVMe: `pcie`, `tcp`, `rdma`, `fc` or `loop`.
    pub transport: Option<String>,
    /// The kernel's name of the physical slot.
    pub bay: Option<String>,
    /// The whole block device, such as `/dev/nvme0n1`. It may change at every boot.
    pub device: Option<String>,
    /// The UUID of the file system.
    pub file_system: Option<String>,
    /// The addresses of the fabric target.
    pub targets: Vec<String>,
}

impl Device {
    /// Whether the device is a namespace of a fabric target.
    pub fn is_fabric(&self) -> bool {
        self.transport.as_deref().is_some_and(|name| name != "pcie")
    }

    /// The parts whose failure takes this drive, each with whether the drives of one enclosure may
    /// share it. A target may serve one enclosure, whose failure domain then includes it.
    pub fn parts(&self) -> impl Iterator<Item = (String, bool)> {
        // Unless they are given one, all subsystems of SPDK have a serial number of zeros.
        let is_set = |serial: &&String| serial.chars().any(|c| c != '0');
        let serial = self.serial.as_ref().filter(is_set);
        let nvme = self.transport.as_ref().and(serial);
        let model = self.model.as_deref().unwrap_or("NVMe");
        let device = nvme.map(|serial| (format!("the device {model} {serial}"), false));
        // Each host has its own loopback addresses.
        let is_local = |address: &&String| address.starts_with("127.") || *address == "::1";
        let targets = self.targets.iter().filter(move |one| !is_local(one));
        let targets = targets.map(|address| (format!("the target {address}"), true));
        device.into_iter().chain(targets)
    }
}

/// The NVMe health log of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DeviceHealth {
    /// The bits of the critical warning; 0 if all is well.
    pub critical_warning: u8,
    /// The share of the rated endurance that is used. It may exceed 100.
    pub wear_percent: u8,
    /// The share of the spare blocks that is left.
    pub spare_percent: u8,
    pub temperature_celsius: i32,
    /// Unrecovered errors of the medium during the device's life.
    pub media_errors: u64,
}

/// The meanings of the bits of a critical warning, from the lowest.
const WARNINGS: [&str; 6] = [
    "spare blocks are low",
    "temperature is out of range",
    "reliability is degraded",
    "the medium is read-only",
    "power-loss protection has failed",
    "persistent memory is read-only",
];

/// The bits that predict a failure: all but that of the temperature, which passes.
const PREDICTS_FAILURE: u8 = 0b11_1101;

/// A critical warning in words.
pub fn warnings(bits: u8) -> Vec<String> {
    let set = (0..).zip(WARNINGS).filter(|(bit, _)| bits >> bit & 1 == 1);
    set.map(|(_, text)| text.to_owned()).collect()
}

/// Whether a critical warning means that the device is about to fail.
pub const fn predicts_failure(bits: u8) -> bool {
    bits & PREDICTS_FAILURE != 0
}

#[cfg(test)]
mod tests;

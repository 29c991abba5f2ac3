//! Block device attributes from sysfs. Nothing here sends a command to a device.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::Device;

/// The folder that has `sys` and `dev`.
#[derive(Debug, Clone)]
pub struct Sysfs(pub(super) PathBuf);

impl Default for Sysfs {
    fn default() -> Self {
        Self("/".into())
    }
}

impl Sysfs {
    /// Describes the device beneath the block device with this number, if there is one.
    pub fn describe(&self, number: u64) -> Option<Device> {
        let block = whole(self.block(number)?);
        // Under native multipathing, this is a subsystem that links to its controllers.
        let device = block.join("device");
        let mut controllers = children(&device);
        controllers.push(device.clone());
        controllers.retain(|one| attribute(one, "transport").is_some());
        let addresses = || controllers.iter().filter_map(|it| attribute(it, "address"));
        let target = |address: String| {
            let mut fields = address.split(',');
            fields.find_map(|field| Some(field.strip_prefix("traddr=")?.to_owned()))
        };
        let mut targets: Vec<String> = addresses().filter_map(target).collect();
        targets.sort();
        targets.dedup();
        Some(Device {
            serial: attribute(&device, "serial").or_else(|| attribute(&block, "serial")),
            model: attribute(&device, "model"),
            firmware: attribute(&device, "firmware_rev").or_else(|| attribute(&device, "rev")),
            transport: controllers
                .first()
                .and_then(|it| attribute(it, "transport")),
            bay: addresses().find_map(|address| self.bay_of(&address)),
            device: name(&block).map(|name| format!("/dev/{name}")),
            file_system: self.file_system(number),
            targets,
        })
    }

    /// A value that changes whenever the device with this number is plugged in; `None` if it is
    /// absent.
    pub fn plug_count(&self, number: u64) -> Option<u64> {
        let block = whole(self.block(number)?);
        let sequence = attribute(&block, "diskseq").and_then(|text| text.parse().ok());
        // Before Linux 5.15, the folder's inode number serves.
        sequence.or_else(|| Some(block.metadata().ok()?.ino()))
    }

    /// Switches the LED of a bay, which may be empty.
    ///
    /// # Errors
    /// When the kernel offers none, or the caller is not root.
    pub fn set_led(&self, bay: &str, on: bool) -> Result<()> {
        let mut slots = self.slots().into_iter();
        let slot = slots.find(|slot| name(slot) == Some(bay));
        let slot = slot.with_context(|| format!("the kernel knows no bay {bay}"))?;
        // Native PCIe Enclosure Management: the LED belongs to the device or to the port above it.
        let address = attribute(&slot, "address").unwrap_or_default();
        let bus = address.rsplit_once(':').map_or("", |(bus, _)| bus);
        let port = self.0.join("sys/class/pci_bus").join(bus).join("device");
        let port = fs::canonicalize(port).unwrap_or_default();
        let owners = [format!("{address}.0"), name(&port).unwrap_or("").to_owned()];
        let leds = owners.map(|owner| format!("sys/class/leds/{owner}:enclosure:locate"));
        let leds = leds.map(|led| self.0.join(led).join("brightness"));
        let mut leds = leds.into_iter().chain([slot.join("attention")]);
        let led = leds.find(|led| led.exists()).unwrap_or_default();
        ensure!(led.exists(), "the kernel offers no LED for bay {bay}");
        // Behind VMD, `attention` takes the raw bits of two indicators: 0111 locates, 1111 is dark.
        let value = match (led.ends_with("attention") && self.is_vmd(&address), on) {
            (true, true) => "7",
            (true, false) => "15",
            (false, true) => "1",
            (false, false) => "0",
        };
        fs::write(&led, value).with_context(|| format!("cannot write {}", led.display()))
    }

    /// Whether a PCI address is in the domain of an Intel Volume Management Device. Each of these
    /// links to the root bus of its domain, such as `10000:00`.
    fn is_vmd(&self, address: &str) -> bool {
        let domain = |address: &str| Some(address.split_once(':')?.0.to_owned());
        let owned = |device: &PathBuf| domain(name(&fs::read_link(device.join("domain")).ok()?)?);
        let devices = children(&self.0.join("sys/bus/pci/drivers/vmd"));
        let domains: Vec<String> = devices.iter().filter_map(owned).collect();
        domain(address).is_some_and(|own| domains.contains(&own))
    }

    fn block(&self, number: u64) -> Option<PathBuf> {
        let (major, minor) = (rustix::fs::major(number), rustix::fs::minor(number));
        fs::canonicalize(self.0.join(format!("sys/dev/block/{major}:{minor}"))).ok()
    }

    fn slots(&self) -> Vec<PathBuf> {
        children(&self.0.join("sys/bus/pci/slots"))
    }

    /// The slot of a PCI function itself. That of a switch above it would be a wrong bay.
    fn bay_of(&self, function: &str) -> Option<String> {
        let (device, _) = function.rsplit_once('.')?;
        let mut slots = self.slots().into_iter();
        let slot = slots.find(|slot| attribute(slot, "address").as_deref() == Some(device))?;
        name(&slot).map(str::to_owned)
    }

    fn file_system(&self, number: u64) -> Option<String> {
        let mut links = children(&self.0.join("dev/disk/by-uuid")).into_iter();
        let link = links.find(|link| link.metadata().is_ok_and(|it| it.rdev() == number))?;
        name(&link).map(str::to_owned)
    }
}

/// The whole device beneath a partition, or beneath a mapping of one device, such as dm-crypt.
fn whole(block: PathBuf) -> PathBuf {
    let lower = match &children(&block.join("slaves"))[..] {
        _ if block.join("partition").exists() => block.parent().map(Path::to_owned),
        [only] => fs::canonicalize(only).ok(),
        _ => None,
    };
    lower.map_or(block, whole)
}

fn children(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn name(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}

/// A device may report any bytes, and they end up in terminals and logs.
fn attribute(folder: &Path, name: &str) -> Option<String> {
    let bytes = fs::read(folder.join(name)).ok()?;
    let bytes = bytes.trim_ascii().iter().filter(|byte| **byte != 0);
    let plain = |byte: &u8| match byte {
        b' '..=b'~' => char::from(*byte),
        _ => '?',
    };
    Some(bytes.map(plain).collect::<String>()).filter(|text| !text.is_empty())
}

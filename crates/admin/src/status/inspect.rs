//! Queries the processes for data that heartbeats do not carry: their machines and devices, their
//! reclaimable space, and whether they can connect to each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use enfilade_host::hardware::Device;
use enfilade_host::transport::Transport;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::RootView;
use enfilade_placement::durability::Hardware;
use enfilade_placement::{DriveId, Enclosure, EnclosureId, EnclosureState, Topology};
use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::ports;
use crate::client::AdminClient;
use crate::local::{self, LocalDrives};
use crate::model::{LocalDoubt, LocalDrive, LocalQuery, LocalReport, UnreachablePort};

/// The time that processes have for their reports; it includes their own probes.
const REPORT_TIMEOUT: Duration = Duration::from_millis(2500);

/// The reports of the processes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inspection {
    /// The machine of each enclosure. Kept from earlier inspections when a process does not
    /// respond.
    pub(crate) machines: BTreeMap<EnclosureId, String>,
    /// The host name of each enclosure, kept in the same way.
    pub(crate) hosts: BTreeMap<EnclosureId, String>,
    /// The configuration file of each enclosure, kept in the same way.
    pub(crate) configs: BTreeMap<EnclosureId, String>,
    /// Each drive, kept in the same way.
    pub(crate) drives: BTreeMap<DriveId, LocalDrive>,
    /// The drives that are served at the address of each enclosure that answered this time.
    pub(crate) served: BTreeMap<EnclosureId, BTreeSet<DriveId>>,
    /// The ports that do not accept connections, each listed once.
    pub(crate) unreachable: Vec<UnreachablePort>,
    /// An error of each remote that is failing for some gateway, by name.
    pub(crate) remote_faults: BTreeMap<String, String>,
    /// The doubts of each enclosure that answered this time.
    doubts: BTreeMap<EnclosureId, Vec<LocalDoubt>>,
}

impl Inspection {
    /// The machine of a drive, which qualifies the identifiers of its file system.
    pub(crate) fn machine_of(&self, drive: &LocalDrive) -> Option<&str> {
        let machine = self.machines.get(&EnclosureId::new(drive.enclosure));
        machine.map(String::as_str)
    }

    /// Which enclosures share a machine and which drives share a device.
    pub(crate) fn hardware(&self) -> Hardware {
        let machines = self.machines.iter().map(|(id, machine)| (*id, machine));
        let devices = self.drives.values().filter_map(|drive| {
            // The namespaces of one NVMe device are separate block devices.
            let mut parts = drive.hardware.iter().flat_map(Device::parts);
            let device = match parts.find(|(_, is_target)| !is_target) {
                Some((device, _)) => ("", device),
                None => (
                    self.machine_of(drive)?,
                    drive.file_system.as_ref()?.device.clone(),
                ),
            };
            Some((drive.id, device))
        });
        Hardware::new(machines, devices)
    }

    /// The doubts that make the cluster unhealthy, or the others.
    pub(super) fn doubts(&self, are_faults: bool) -> impl Iterator<Item = String> {
        let all = self.doubts.values().flatten();
        let wanted = all.filter(move |doubt| doubt.is_fault == are_faults);
        wanted.map(|doubt| doubt.text.clone())
    }

    /// Adds the report of the process at the admin address of enclosure `id`.
    fn add(&mut self, id: EnclosureId, report: &LocalReport) {
        // An address such as 127.0.0.1 leads to another process than the one that registered it.
        if !report.enclosures.contains(&id.get()) {
            return;
        }
        if !report.machine.is_empty() {
            self.machines.insert(id, report.machine.clone());
        }
        if let Some(host) = &report.host {
            self.hosts.insert(id, host.clone());
        }
        self.configs
            .extend(report.config.clone().map(|path| (id, path)));
        for (name, fault) in &report.remote_faults {
            let fault = format!("{fault} (on enclosure {id})");
            self.remote_faults.entry(name.clone()).or_insert(fault);
        }
        let doubts = report.doubts.iter().filter(|one| one.enclosure == id.get());
        self.doubts.insert(id, doubts.cloned().collect());
        let served = self.served.entry(id).or_default();
        for drive in report.drives.iter().filter(|d| d.enclosure == id.get()) {
            served.insert(drive.id);
            let mut drive = drive.clone();
            // The folder of a failing drive may no longer resolve, just when it is needed most.
            if let Some(known) = self.drives.remove(&drive.id) {
                drive.folder = drive.folder.or(known.folder);
            }
            self.drives.insert(drive.id, drive);
        }
        for failed in &report.unreachable {
            let same = |one: &UnreachablePort| one.address == failed.address;
            if !self.unreachable.iter().any(same) {
                self.unreachable.push(UnreachablePort {
                    from: Some(id.get()),
                    ..failed.clone()
                });
            }
        }
    }
}

/// Inspects the cluster, and remembers the hardware of processes that stop answering.
pub(crate) struct Inspector {
    /// Requests between processes use the cluster token, never the root password.
    transport: Transport,
    last: Mutex<Inspection>,
}

impl Inspector {
    /// Creates an inspector that connects through `transport`.
    pub(crate) fn new(transport: &Transport) -> Self {
        Self {
            transport: transport.clone(),
            last: Mutex::default(),
        }
    }

    /// Probes every enclosure from here and from one of its peers, and collects the reports.
    /// The peer's probe finds a blocked port when the affected node itself is asked for the status.
    pub(crate) async fn inspect(
        &self,
        local: &LocalDrives,
        metadata: &dyn MetadataClient,
        view: &RootView,
    ) -> Inspection {
        let all: Vec<&Enclosure> = view.topology.enclosures.values().collect();
        // The enclosures of a single-process cluster have no ports of their own.
        let (embedded, remote): (Vec<&Enclosure>, Vec<&Enclosure>) =
            all.iter().partition(|one| !ports::has_any(one));
        let mut requests = Vec::new();
        for (one, probe) in assign_probes(&remote) {
            let examine = false;
            requests.push(self.ask(one, LocalQuery { probe, examine }));
        }
        let requests = futures::stream::iter(requests).buffer_unordered(ports::IN_FLIGHT);
        let requests = requests.take_until(tokio::time::sleep(REPORT_TIMEOUT));
        let (own, reports, unreachable) = tokio::join!(
            timeout(REPORT_TIMEOUT, async {
                match embedded.is_empty() {
                    true => LocalReport::default(),
                    false => local.report(metadata, view).await,
                }
            }),
            requests.collect::<Vec<_>>(),
            ports::unreachable(all),
        );
        let mut last = self.last.lock();
        forget_removed(&mut last, &view.topology);
        (last.served, last.unreachable) = (BTreeMap::new(), unreachable);
        last.remote_faults.clear();
        last.doubts.clear();
        // A node on loopback is on this machine, even if it is too busy or too old to say so.
        for one in remote.iter().filter(|one| is_loopback(&one.shard_address)) {
            last.machines.entry(one.id).or_insert_with(local::machine);
        }
        if let Ok(own) = own {
            embedded.iter().for_each(|one| last.add(one.id, &own));
        }
        for (id, report) in reports.into_iter().flatten() {
            last.add(id, &report);
        }
        last.clone()
    }

    /// Requests the report of an enclosure's process. Returns `None` if it does not respond or its
    /// release lacks this route.
    async fn ask(&self, of: &Enclosure, query: LocalQuery) -> Option<(EnclosureId, LocalReport)> {
        let client = AdminClient::peer(&of.admin_address, &self.transport, false).ok()?;
        Some((of.id, client.post("local", &query).await.ok()?))
    }
}

/// The enclosures that are up, each with the enclosures that it probes: those that follow it, up to
/// and including the next one that is up.
fn assign_probes<'a>(enclosures: &[&'a Enclosure]) -> Vec<(&'a Enclosure, Vec<u32>)> {
    let is_up = |one: &Enclosure| one.state == EnclosureState::Up;
    let mut assigned = Vec::new();
    for (index, one) in enclosures.iter().enumerate().filter(|(_, one)| is_up(one)) {
        let mut probe = Vec::new();
        for next in enclosures.iter().cycle().skip(index + 1) {
            probe.push(next.id.get());
            if is_up(next) {
                break;
            }
        }
        assigned.push((*one, probe));
    }
    assigned
}

fn is_loopback(address: &str) -> bool {
    let address = address.parse::<SocketAddr>();
    address.is_ok_and(|address| address.ip().is_loopback())
}

fn forget_removed(inspection: &mut Inspection, topology: &Topology) {
    let Inspection {
        machines,
        hosts,
        drives,
        ..
    } = inspection;
    hosts.retain(|id, _| topology.enclosures.contains_key(id));
    machines.retain(|id, _| topology.enclosures.contains_key(id));
    drives.retain(|id, _| topology.drives.contains_key(id));
}

//! The roles that processes run, and the root leader's latest report on each: supported level and
//! metadata device (PROTOCOLS 8 and 10).

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use enfilade_placement::{
    ClusterId, DriveState, EnclosureId, EnclosureState, GatewayId, Incarnation,
};
use serde::{Deserialize, Serialize};

use super::device::DeviceStatus;
use super::level::Level;
use super::root::RootView;

/// A role, and where it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// The metadata service of an enclosure's process.
    Meta(EnclosureId),
    /// The node of an enclosure.
    Node(EnclosureId),
    /// A gateway; it has a new id whenever it starts.
    Gateway(GatewayId),
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Meta(id) => write!(f, "the metadata service of enclosure {id}"),
            Self::Node(id) => write!(f, "the node of enclosure {id}"),
            Self::Gateway(id) => write!(f, "gateway {id}"),
        }
    }
}

/// Heartbeat of a metadata service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaHeartbeat {
    /// The cluster that it belongs to.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its enclosure.
    pub enclosure: EnclosureId,
    /// Its device; `None` before the first measurement, or if metadata is kept in memory.
    pub device: Option<DeviceStatus>,
}

/// The latest report that the root leader has received from a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleReport {
    /// The role.
    pub role: Role,
    /// Age of the report.
    pub age: Duration,
    /// The highest level that its process supports.
    pub newest: Level,
    /// The metadata device, if the role is a metadata service and has reported one.
    pub device: Option<DeviceStatus>,
}

/// Timeout after which a silent role is considered gone. Roles report at least every 5 seconds.
pub const SILENCE: Duration = Duration::from_secs(15);

/// Describes everything that blocks raising the cluster to `level`; empty if nothing does.
///
/// Nodes with drives and metadata services with replicas must have reported within `silence`,
/// unless their enclosure is out. Silent gateways are considered gone. A role that returns with an
/// outdated release is refused then.
pub fn behind(
    view: &RootView,
    reports: &[RoleReport],
    silence: Duration,
    level: Level,
) -> Vec<String> {
    let heard = |report: &&RoleReport| report.age <= silence;
    let silent = expected(view).into_iter().filter(|role| {
        let mut heard = reports.iter().filter(heard);
        !heard.any(|report| report.role == *role)
    });
    let silent = silent.map(|role| {
        format!("{role} is silent: start it with a new release, or mark the enclosure out")
    });
    let old = reports.iter().filter(heard);
    let old = old.filter(|report| report.newest < level).map(|report| {
        let (role, newest) = (report.role, report.newest);
        format!("{role} supports at most level {newest}: install a new release there")
    });
    silent.chain(old).collect()
}

/// The roles that must be running.
fn expected(view: &RootView) -> BTreeSet<Role> {
    let is_out = |id: &EnclosureId| {
        let enclosure = view.topology.enclosures.get(id);
        enclosure.is_some_and(|one| one.state == EnclosureState::Out)
    };
    let drives = view.topology.drives.values();
    let drives = drives.filter(|drive| drive.state != DriveState::Replaced);
    let nodes = drives.map(|drive| drive.enclosure).filter(|id| !is_out(id));
    // No node runs below the floor. Its process reports as a metadata service instead.
    let node = match Level::new(view.level) < Level::FLOOR {
        true => Role::Meta,
        false => Role::Node,
    };
    let metas = holders(view).into_iter().filter(|id| !is_out(id));
    nodes.map(node).chain(metas.map(Role::Meta)).collect()
}

/// The enclosures that hold metadata replicas.
pub fn holders(view: &RootView) -> BTreeSet<EnclosureId> {
    let replicas = view.groups().flat_map(|group| view.replicas_of(group));
    replicas.copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use enfilade_placement::{ChainId, Drive, DriveId, Enclosure, Generation};

    fn view() -> RootView {
        let mut view = RootView {
            level: Level::FLOOR.get(),
            ..RootView::default()
        };
        for id in 1..=3 {
            let enclosure = EnclosureId::new(id);
            let entry = Enclosure {
                id: enclosure,
                chain: ChainId::new(1),
                position: id,
                state: EnclosureState::Up,
                shard_address: String::new(),
                meta_address: String::new(),
                admin_address: String::new(),
            };
            view.topology.enclosures.insert(enclosure, entry);
            let drive = Drive {
                id: DriveId::new(u128::from(id)),
                enclosure,
                slot: 0,
                capacity: 1,
                state: DriveState::Healthy,
                generation: Generation::new(1),
            };
            view.topology.drives.insert(drive.id, drive);
        }
        view.replicas.root = vec![EnclosureId::new(1)];
        view
    }

    fn report(role: Role, age: u64, newest: u32) -> RoleReport {
        RoleReport {
            role,
            age: Duration::from_secs(age),
            newest: Level::new(newest),
            device: None,
        }
    }

    /// PROTOCOLS 10.
    #[test]
    fn whoever_cannot_do_a_level_or_is_silent_is_named() {
        let (mut view, silence) = (view(), Duration::from_secs(15));
        let [one, two, three] = [1, 2, 3].map(EnclosureId::new);
        let gateway = |id| Role::Gateway(GatewayId::new(id));
        let mut reports = vec![
            report(Role::Meta(one), 1, 2),
            report(Role::Node(one), 1, 2),
            report(Role::Node(two), 1, 1),
            report(Role::Node(three), 99, 2),
            report(gateway(7), 1, 1),
            report(gateway(8), 99, 1),
        ];
        let behind = |view: &RootView, reports: &[RoleReport]| {
            super::behind(view, reports, silence, Level::new(2)).join("\n")
        };
        let found = behind(&view, &reports);
        assert_eq!(found.lines().count(), 3, "{found}");
        for part in [
            "the node of enclosure 3 is silent",
            "the node of enclosure 2 supports at most level 1",
            "gateway 00000000000000000000000000000007 supports at most level 1",
        ] {
            assert!(found.contains(part), "{part}: {found}");
        }
        let out = view.topology.enclosures.get_mut(&three).unwrap();
        out.state = EnclosureState::Out;
        reports.retain(|report| report.newest > Level::FIRST);
        reports.push(report(Role::Node(two), 1, 2));
        assert_eq!(behind(&view, &reports), "");
    }

    #[test]
    fn below_the_floor_a_waiting_process_stands_for_its_node() {
        let view = RootView { level: 3, ..view() };
        let waiting = |id| report(Role::Meta(EnclosureId::new(id)), 1, 5);
        let found = behind(&view, &[1, 2].map(waiting), SILENCE, Level::FIFTH);
        assert!(
            found.len() == 1 && found[0].contains("enclosure 3 is silent"),
            "{found:?}"
        );
        assert!(behind(&view, &[1, 2, 3].map(waiting), SILENCE, Level::FIFTH).is_empty());
    }
}

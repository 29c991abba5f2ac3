//! Initial replica placement and start-up warnings, derived from the cluster description.

use std::collections::BTreeMap;

use enfilade_placement::replicas::{choose_replicas, replica_count};
use enfilade_placement::spread::{achievable, wanted};
use enfilade_placement::{
    Chain, Drive, DriveState, Enclosure, EnclosureId, EnclosureState, Generation, Topology,
};

use crate::up::description::Description;

/// The enclosures that hold metadata replicas: one in a single-process cluster, otherwise as many
/// as PROTOCOLS 1 requires.
pub(crate) fn replicas(description: &Description) -> Vec<EnclosureId> {
    let enclosures = description.members.len();
    let count = if description.processes {
        replica_count(description.profile.m(), enclosures)
    } else {
        1
    };
    choose_replicas(&topology(description), count)
}

/// Warnings about a topology that works but tolerates fewer failures than its profile.
pub(crate) fn warnings(description: &Description) -> Vec<String> {
    let topology = topology(description);
    let profile = description.profile;
    let (best, wished) = (achievable(&topology, profile), wanted(&topology, profile));
    if best.enclosure <= wished.enclosure {
        return Vec::new();
    }
    vec![format!(
        "{} enclosures cannot hold the {} members of a volume of profile {profile} separately: one \
         enclosure failure loses several fragments of a stripe; add enclosures or use a narrower \
         profile",
        description.members.len(),
        profile.width(),
    )]
}

/// The topology that the description will produce.
fn topology(description: &Description) -> Topology {
    let mut topology = Topology::default();
    let mut positions: BTreeMap<_, u32> = BTreeMap::new();
    for member in &description.members {
        let chain = Chain {
            id: member.chain,
            closed: false,
        };
        topology.chains.insert(member.chain, chain);
        let position = positions.entry(member.chain).or_default();
        let enclosure = Enclosure {
            id: member.id,
            chain: member.chain,
            position: *position,
            state: EnclosureState::Up,
            shard_address: String::new(),
            meta_address: String::new(),
            admin_address: String::new(),
        };
        *position += 1;
        topology.enclosures.insert(member.id, enclosure);
        for (slot, drive) in (0..).zip(&member.drives) {
            let drive = Drive {
                id: *drive,
                enclosure: member.id,
                slot,
                capacity: 1,
                state: DriveState::Healthy,
                generation: Generation::default(),
            };
            topology.drives.insert(drive.id, drive);
        }
    }
    topology
}

#[cfg(test)]
mod tests {
    use enfilade_meta::env::Env;
    use enfilade_placement::ClusterId;

    use super::*;
    use crate::up::description::TopologyFlags;

    fn description(requested: TopologyFlags) -> Description {
        Description::new(requested, ClusterId::new(1), &Env::seeded(1)).unwrap()
    }

    #[test]
    fn five_of_six_processes_hold_replicas_and_one_of_one_process() {
        let processes = description(TopologyFlags {
            processes: true,
            ..TopologyFlags::default()
        });
        assert_eq!(replicas(&processes).len(), 5);
        assert_eq!(
            processes
                .members
                .iter()
                .filter(|member| member.meta)
                .count(),
            5
        );
        let one = description(TopologyFlags::default());
        assert_eq!(replicas(&one), [EnclosureId::new(1)]);
    }

    #[test]
    fn too_few_enclosures_for_the_profile_are_warned_about() {
        assert_eq!(
            warnings(&description(TopologyFlags::default())),
            Vec::<String>::new()
        );
        let few = description(TopologyFlags {
            enclosures: Some(3),
            ..TopologyFlags::default()
        });
        assert!(warnings(&few)[0].contains("3 enclosures cannot hold the 6 members"));
    }
}

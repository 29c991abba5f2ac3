//! The losses that objects survive: those that their fragments and their metadata both do.

use std::collections::BTreeMap;

use enfilade_meta::api::root::RootView;
use enfilade_placement::replicas::tolerates;
use enfilade_placement::tolerance::Tolerance;
use enfilade_placement::{EnclosureId, Topology};

use super::tally::Tally;
use crate::model::classes::Survival;

/// Whether all enclosures are simulated by one process, which also holds the metadata.
pub(super) fn is_single_process(topology: &Topology) -> bool {
    let mut enclosures = topology.enclosures.values();
    enclosures.all(|enclosure| enclosure.meta_address.is_empty())
}

/// Limits the tolerance of fragments by that of the metadata, whose groups may each lose
/// `replicas`. The metadata of a single process is in none of its enclosures.
pub(crate) fn with_metadata(data: Tolerance, view: &RootView, replicas: usize) -> Survival {
    let is_apart = is_single_process(&view.topology);
    let outlasts_cut = |id| survives_cut(&view.topology, view.replicas_of(id));
    Survival {
        drives: data.drives,
        enclosures: if is_apart {
            data.enclosures
        } else {
            data.enclosures.min(replicas)
        },
        chain_cut: data.chain_cut && (is_apart || view.groups().all(outlasts_cut)),
    }
}

/// The tolerance of all stripes. `least_spare` is that of the worst one that the ledger lists.
pub(super) fn of_stripes(tally: &Tally, least_spare: Option<usize>) -> Option<Tolerance> {
    let volumes = tally.tolerance?;
    let Some(spare) = least_spare else {
        return Some(volumes);
    };
    Some(volumes.common(Tolerance {
        drives: spare,
        enclosures: spare / tally.most_in_enclosure.max(1),
        // Whether its volume has members to spare in every chain is not known.
        chain_cut: spare >= volumes.drives && tally.kinds.len() == 1,
    }))
}

/// Whether no open chain has more replicas of a group than it may lose.
fn survives_cut(topology: &Topology, replicas: &[EnclosureId]) -> bool {
    let mut counts = BTreeMap::new();
    for enclosure in replicas.iter().filter_map(|id| topology.enclosures.get(id)) {
        if !topology
            .chains
            .get(&enclosure.chain)
            .is_some_and(|chain| chain.closed)
        {
            *counts.entry(enclosure.chain).or_insert(0) += 1;
        }
    }
    counts
        .into_values()
        .all(|count| count <= tolerates(replicas.len()))
}

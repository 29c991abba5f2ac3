//! Volumes that are spread worse than the hardware allows (PROTOCOLS 15).

use enfilade_host::plural::counted;
use enfilade_placement::plan::Exposure;

use super::{Facts, codes};
use crate::model::Volumes;
use crate::model::health::Finding;

/// Counts the weakened volumes. Failed hardware sets the standard until an operator drains or
/// removes it, so that a repair onto fewer enclosures is reported.
pub(super) fn count(facts: &Facts) -> usize {
    let Some(catalog) = facts.catalog() else {
        return 0;
    };
    let topology = &facts.view.topology;
    let leaving = facts.view.moves.leaving(topology);
    let mut weakened = 0;
    for (kind, tally) in &facts.tally.kinds {
        if tally.exposures.is_empty() {
            continue;
        }
        let is_selected = |drive| catalog.admits(kind.pool, drive) && !leaving.contains(&drive);
        let Some(least) = Exposure::least(topology, kind.profile, is_selected) else {
            continue;
        };
        let worse = tally.exposures.iter().filter(|(one, _)| one.exceeds(least));
        weakened += worse.map(|(_, count)| count).sum::<usize>();
    }
    weakened
}

/// The warnings about the spread of volumes. A widened class shares enclosures by design.
pub(super) fn warnings(volumes: &Volumes, facts: &Facts) -> Vec<Finding> {
    let mut warnings = Vec::new();
    let catalog = facts.catalog().filter(|it| it.is_superseded(it.standard()));
    let widened = catalog.and_then(|it| facts.tally.kinds.get(&it.default_class().kind()));
    let intended = widened.map_or(0, |tally| tally.exposures.values().sum());
    let violations = volumes.violations.saturating_sub(intended);
    if violations > 0 {
        let subject = counted(violations, "volume spans", "volumes span");
        let problem = format!("{subject} fewer failure domains than the profile requires");
        warnings.push(codes::VOLUMES_NARROW.found(problem));
    }
    if volumes.weakened > 0 {
        warnings.push(codes::VOLUMES_WEAKENED.found(describe(volumes.weakened)));
    }
    warnings
}

pub(super) fn describe(count: usize) -> String {
    format!(
        "the cluster has weakened volumes: {} more members in one enclosure or chain than the \
         hardware requires. They are spread again when other enclosures have room; if `enfilade \
         rebalance status` shows no moves, replace failed hardware, delete objects or add an \
         enclosure",
        counted(count, "volume has", "volumes have")
    )
}

//! Delays the ready line of a new cluster until its open volumes have their full fault tolerance.
//!
//! The root leader opens volumes on the drives that it knows. If an enclosure starts late, the
//! first volumes have vacant members or several members in one enclosure, until they are replaced.

use std::time::Duration;

use enfilade_gateway::Gateway;
use enfilade_meta::api::root::RootView;
use enfilade_placement::spread::spread;
use enfilade_placement::{Volume, VolumeState};

use super::description::Description;

/// The replacement normally takes about two seconds after the last drive has attached.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the open volumes are complete, and spread evenly over the enclosures of `cluster`.
pub(super) async fn wait_spread(gateway: &Gateway, cluster: &Description) {
    // The topology does not give this number: a late enclosure is absent from it, or is down.
    let enclosures = cluster.members.len();
    let mut changes = gateway.view().changes();
    let done = changes.wait_for(|root| is_spread(root, enclosures));
    if tokio::time::timeout(TIMEOUT, done).await.is_err() {
        tracing::warn!(
            "the first volumes do not use all enclosures yet; check `enfilade status` before you \
             store data"
        );
    }
}

fn is_spread(root: &RootView, enclosures: usize) -> bool {
    let is_best = |volume: &Volume| {
        let best = volume.profile.width().div_ceil(enclosures);
        volume.vacant() == 0 && spread(&root.topology, &volume.members).enclosure <= best
    };
    // A suspended volume can be offered again, so it counts as well.
    let mut volumes = root.volumes.values();
    volumes.clone().any(|one| one.state == VolumeState::Open)
        && volumes.all(|one| one.state == VolumeState::Sealing || is_best(one))
}

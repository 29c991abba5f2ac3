//! Names the objects that the ledger shows to be unreadable. Its rows name only blobs, so the
//! members of their volumes are asked for the owners.

use std::collections::BTreeSet;
use std::time::Duration;

use enfilade_core::api::damage::unreadable_blobs;
use futures::future::join_all;
use tokio::time::timeout;

use super::Facts;
use crate::api::metadata::inventory::Inventory;

/// The most blobs whose objects are named.
const NAMES_MAX: usize = 20;

/// A member that hangs must not hold up the status.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The reason for the status, unless no member names such an object.
pub(crate) async fn reason(inventory: &Inventory, facts: &Facts) -> Option<String> {
    let blobs = facts.ledger_volumes.iter().flat_map(|volume| {
        let blobs = unreadable_blobs(&facts.view.topology, volume, &facts.ledger);
        blobs.into_iter().map(move |blob| (volume, blob))
    });
    let mut lookups = Vec::new();
    for (volume, blob) in blobs.take(NAMES_MAX) {
        lookups.push(timeout(TIMEOUT, inventory.object_of(volume, blob)));
    }
    let found = join_all(lookups).await.into_iter().flatten().flatten();
    let names = BTreeSet::from_iter(found.map(|name| format!("{name:?}")));
    let names = Vec::from_iter(names).join(", ");
    (!names.is_empty()).then(|| format!("objects are unreadable, such as {names}"))
}

//! Compares the data of an import with the free space.

use enfilade_admin::client::AdminClient;
use enfilade_admin::model::classes::ClassList;
use enfilade_placement::units::ByteSize;

use crate::commands::warn;

/// Warns if `needed` bytes do not fit into the default class, and returns the warning.
pub(super) async fn check(client: &AdminClient, needed: u64) -> Option<String> {
    if needed == 0 {
        return None;
    }
    let warning = match client.get::<ClassList>("classes").await {
        Ok(list) => shortage(needed, list.classes.first()?.available_bytes)?,
        Err(error) => format!("cannot tell whether the data fits: {error:#}"),
    };
    warn(std::slice::from_ref(&warning));
    Some(warning)
}

fn shortage(needed: u64, free: u64) -> Option<String> {
    (needed > free).then(|| {
        let [needed, free] = [needed, free].map(ByteSize::bytes);
        format!(
            "the data does not fit: it needs {needed}, and only {free} are free, so the copy \
             fills the cluster and then waits; add drives, or choose fewer buckets with --bucket"
        )
    })
}

//! Extracts fields from the bytes of versions, in the processes that have the node role.
//!
//! `setting` changes the choice of a bucket, and a write to such a bucket queues a message. `job`
//! drains the queues and scans existing versions, and `version` handles one version.

mod job;
mod setting;
mod version;

use enfilade_meta::api::document::Documents;

pub(crate) use self::job::handler;
pub use self::setting::{Change, Jobs};
pub use crate::jobs::extractor::Extractor;
use crate::store::rules::extraction::KIND;
pub use crate::store::rules::extraction::Setting;

/// The memory budget for the reads of a process that has a gateway only to extract, in bytes.
pub const READ_BUDGET: u64 = 8 << 20;

/// Whether the cluster may have extraction work. A bucket that has switched extraction off counts,
/// because its jobs and its queue entries must still be finished.
pub fn is_used(documents: &Documents) -> bool {
    let is_extraction = |(_, spec): &(_, crate::jobs::JobSpec)| spec.is_extraction();
    documents.of_buckets(KIND).next().is_some()
        || crate::jobs::unfinished(documents).iter().any(is_extraction)
}

//! Extracts fields from the bytes of versions, in the processes that have the node role.
//!
//! `setting` holds the choice of a bucket, and a write to such a bucket queues a message. `job`
//! drains the queues and scans existing versions, and `version` handles one version.

mod job;
mod setting;
mod version;

use bytes::Bytes;
use enfilade_core::api::document::Documents;
use enfilade_core::api::extension::Extensions;
use enfilade_core::api::work::{Message, Queue};
use enfilade_formats::{External, Sandbox};
use enfilade_placement::BucketId;
use tokio::sync::Mutex;

pub(crate) use self::job::{handler, retry_delay};
pub(crate) use self::setting::KIND;
pub use self::setting::{Change, Jobs, Setting};

/// The memory budget for the reads of a process that has a gateway only to extract, in bytes.
pub const READ_BUDGET: u64 = 8 << 20;

/// The means by which a process extracts fields.
#[derive(Debug)]
pub struct Extractor {
    sandbox: Sandbox,
    external: Option<External>,
    /// Held while an object is read, so that a process reads one at a time (P9).
    turn: Mutex<()>,
}

impl Extractor {
    /// An extractor that parses in `sandbox`, and also runs the `external` program there.
    pub fn new(sandbox: Sandbox, external: Option<External>) -> Self {
        Self {
            sandbox,
            external,
            turn: Mutex::default(),
        }
    }
}

/// Whether the cluster may have extraction work. A bucket that has switched extraction off counts,
/// because its jobs and its queue entries must still be finished.
pub fn is_used(documents: &Documents) -> bool {
    let is_extraction = |(_, spec): &(_, crate::jobs::JobSpec)| spec.is_extraction();
    documents.of_buckets(KIND).next().is_some()
        || crate::jobs::unfinished(documents).iter().any(is_extraction)
}

/// The message that queues a new version with these extensions, if its bucket extracts from it.
pub(crate) fn message(
    documents: &Documents,
    bucket: BucketId,
    extensions: &Extensions,
) -> Option<Message> {
    let setting = Setting::of(documents, bucket);
    (setting.enabled && setting.permits(extensions)).then(|| message_to(Queue::Extraction))
}

const fn message_to(queue: Queue) -> Message {
    Message {
        queue,
        body: Bytes::new(),
    }
}

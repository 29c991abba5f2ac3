//! The reads that implement [`crate::api::work::WorkClient`].

use enfilade_placement::BucketId;
use serde::{Deserialize, Serialize};

use crate::api::extension::OwnedBy;
use crate::api::query::ListedUpload;
use crate::api::search::{SearchPage, SearchQuery};
use crate::api::work::{ClassAndRestore, OutboxEntry, Queue, ScanPage, ScanQuery, WorkStatus};

/// A read of one partition's background work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkCall {
    /// Reads tasks, queue lengths and counters.
    Status,
    /// Reads a queue's entries.
    Outbox {
        /// The queue.
        queue: Queue,
        /// Only entries with a greater sequence number.
        after: u64,
        /// Maximum number of entries.
        limit: u32,
    },
    /// Reads a page of versions.
    Scan(ScanQuery),
    /// Lists staging uploads.
    Staging {
        /// The bucket.
        bucket: BucketId,
        /// Maximum number of uploads.
        limit: u32,
    },
    /// Reads the storage classes of versions or uploads.
    Classes {
        /// The bucket.
        bucket: BucketId,
        /// The versions or uploads, all within the partition.
        versions: Vec<(String, OwnedBy)>,
    },
    /// Reads a page of a search. The partition must hold its first row.
    Search(Box<SearchQuery>),
}

/// The response to a [`WorkCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkAnswer {
    /// The response to [`WorkCall::Status`].
    Status(WorkStatus),
    /// The response to [`WorkCall::Outbox`].
    Outbox(Vec<OutboxEntry>),
    /// The response to [`WorkCall::Scan`].
    Scan(ScanPage),
    /// The response to [`WorkCall::Staging`].
    Staging(Vec<ListedUpload>),
    /// The response to [`WorkCall::Classes`].
    Classes(Vec<ClassAndRestore>),
    /// The response to [`WorkCall::Search`].
    Search(SearchPage),
}

impl WorkCall {
    /// The name, for metrics and logs.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Status => "work_status",
            Self::Outbox { .. } => "outbox",
            Self::Scan(_) => "scan",
            Self::Staging { .. } => "staging",
            Self::Classes { .. } => "classes",
            Self::Search(_) => "search",
        }
    }
}

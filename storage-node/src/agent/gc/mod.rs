//! Space reclamation: deletes dead and orphaned blobs that no read needs, and reports empty shards.

pub(super) mod empty_shards;
pub(super) mod garbage;
pub(super) mod orphans;
pub(super) mod read_watermark;
pub(super) mod references;

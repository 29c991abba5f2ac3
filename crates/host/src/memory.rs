//! Upper bounds on one process's memory and open files, derived from its settings
//! (PROTOCOLS 16).
//!
//! The parts do not peak together: within one process, a fragment counts against both the gateway's
//! budget and a node's queue, but is in memory only once.

use enfilade_crypto::tls::SEND_MEMORY;
use enfilade_formats::Limits as ChildLimits;
use enfilade_gateway::select::{QUERY_MEMORY, queries_max};
use enfilade_placement::units::ByteSize;
use enfilade_storage_node::drive::{READ_AHEAD_MEMORY, READ_RINGS, WRITE_MEMORY};
use enfilade_storage_node::engine::RECENT_MEMORY;
use serde::Serialize;

use crate::limits::Limits;

/// Code, tables, idle threads and allocator overhead, measured on an idle process.
const PROGRAM: u64 = 48 << 20;

/// A batch of log entries being written, and RocksDB's copy of it.
const LOG_BATCHES: u64 = 2 * (8 << 20);

/// Per-drive overhead: the engine's rows, RocksDB's versions and file metadata, and the cache of
/// recently read checksums.
const DRIVE: u64 = (1 << 20) + RECENT_MEMORY as u64;

/// The copy buffer and index overlay of one drive's compaction.
const COMPACTION: u64 = 8 << 20;

/// The worker that feeds extraction: its reads, its caches and the input of an external extractor.
const EXTRACTION_WORKER: u64 = 24 << 20;

/// One client connection and its request: two HTTP buffers of 128 KiB, and 64 KiB for the
/// signature, an inline body and a record.
const CLIENT: u64 = 320 << 10;

/// One volume in a gateway's cached cluster view.
const VIEWED_VOLUME: u64 = 256;

/// Open files per drive besides logs and index tables: WAL, manifest, lock and folders.
const DRIVE_FILES: u64 = 10;

/// The parent's open files for one child process: a socket and a pipe, and their other ends while
/// the child starts.
const CHILD_FILES: u64 = 4;

/// Other open files of the process: sockets, logs and the cluster description.
const PROCESS_FILES: u64 = 64;

/// One part of the sum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Part {
    /// Identifies the part in `--json` output, so released names must not change.
    name: &'static str,
    /// The upper bound.
    amount: u64,
    /// The setting or formula that determines the amount.
    from: String,
}

/// The resource bounds of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Sum {
    drives: u32,
    clients: u32,
    /// The memory that the default budgets are shares of.
    available_memory: u64,
    memory: u64,
    /// The memory bound without the `gateway` role; under 1 GiB with 24 drives and that much
    /// `memory` (P9).
    node_memory: u64,
    memory_parts: Vec<Part>,
    files: u64,
    files_parts: Vec<Part>,
}

/// The bounds on the memory and the open files of a node, without its gateway.
pub fn node_bounds(limits: &Limits, drives: u32) -> (u64, u64) {
    let sum = sum(limits, drives, 0);
    (sum.node_memory, sum.files)
}

/// The bounds of a process with every role.
pub fn sum(limits: &Limits, drives: u32, clients: u32) -> Sum {
    let mut memory_parts = node_parts(limits, u64::from(drives));
    let node_memory = memory_parts.iter().map(|part| part.amount).sum();
    memory_parts.extend(gateway_parts(limits, u64::from(clients)));
    let files_parts = files_parts(limits, u64::from(drives), u64::from(clients));
    let all = |parts: &[Part]| parts.iter().map(|part| part.amount).sum();
    Sum {
        drives,
        clients,
        available_memory: limits.memory,
        memory: all(&memory_parts),
        node_memory,
        memory_parts,
        files: all(&files_parts),
        files_parts,
    }
}

fn part(name: &'static str, amount: u64, from: impl Into<String>) -> Part {
    let from = from.into();
    Part { name, amount, from }
}

fn node_parts(limits: &Limits, drives: u64) -> Vec<Part> {
    let Limits { meta, node, .. } = limits;
    let compacting = u64::from(node.compact_drives).min(drives);
    vec![
        part("program and threads", PROGRAM, "measured"),
        part(
            "metadata: block cache, with write buffers",
            meta.storage.block_cache as u64,
            "meta_cache",
        ),
        part(
            "metadata: recent log entries",
            meta.raft.cache_bytes as u64,
            "meta_log_cache",
        ),
        part(
            "metadata: commands under way",
            meta.raft.proposals as u64,
            "meta_commands",
        ),
        part(
            "metadata: log entries being written",
            LOG_BATCHES,
            "2 batches",
        ),
        part(
            "indexes: block cache",
            node.index_cache.get(),
            "index_cache",
        ),
        part(
            "indexes: write buffers",
            node.index_buffers.get(),
            "index_write_buffers",
        ),
        part(
            "drives",
            DRIVE * drives,
            format!("{drives} x {}", ByteSize::bytes(DRIVE)),
        ),
        part(
            "writes past the page cache",
            WRITE_MEMORY as u64 * drives,
            format!("{drives} x {}", ByteSize::bytes(WRITE_MEMORY as u64)),
        ),
        part(
            "memory kept for reads",
            limits.buffer_pool,
            "buffer_pool, shared with writes",
        ),
        part("read-ahead", READ_AHEAD_MEMORY as u64, "fixed"),
        part("TLS records being sent", SEND_MEMORY as u64, "fixed"),
        part("appends at nodes", node.node_queue.get(), "node_queue"),
        part("reads at nodes", node.node_reads.get(), "node_reads"),
        part("repairs", node.repair_memory.get(), "repair_memory"),
        part(
            "compaction",
            COMPACTION * compacting,
            format!("compact_drives x {}", ByteSize::bytes(COMPACTION)),
        ),
        part("extraction: worker", EXTRACTION_WORKER, "fixed"),
        part(
            "extraction: child process",
            ChildLimits::extraction().total_memory(),
            "fixed",
        ),
    ]
}

fn parquet_part(read_budget: u64) -> Part {
    let limits = ChildLimits::select(read_budget);
    let (children, total) = (limits.children, limits.total_memory());
    let each = ByteSize::bytes(total / children as u64);
    part(
        "Parquet queries: child processes",
        total,
        format!("{children} x {each}, by read_budget"),
    )
}

fn gateway_parts(limits: &Limits, clients: u64) -> Vec<Part> {
    let Limits { path, view, .. } = limits;
    let volumes = view.volumes_max as u64 * VIEWED_VOLUME;
    vec![
        part("bodies being written", path.write_budget, "write_budget"),
        part(
            "slow uploads",
            path.slow_upload_memory(),
            "write_budget x 3/4, at least 256 MiB",
        ),
        part(
            "bodies being compressed or encrypted",
            path.framing_memory(),
            "write_budget / 2, at least 256 MiB",
        ),
        part(
            "uploads to tiers",
            path.tier_write_memory(),
            "write_budget / 4, at least 68 MiB",
        ),
        part(
            "reads from tiers",
            path.tier_read_memory(),
            "read_budget / 4",
        ),
        part("bodies being read", path.read_budget, "read_budget"),
        part(
            "responses being sent",
            path.sending_memory(),
            "read_budget / 2 - 48 MiB, at least 32 MiB",
        ),
        part(
            "listings and other buffered responses",
            path.response_memory(),
            "read_budget up to 64 MiB, or a quarter of it",
        ),
        part(
            "S3 Select queries",
            queries_max(path) * QUERY_MEMORY,
            "read_budget, from 128 MiB to 2 GiB",
        ),
        parquet_part(path.read_budget),
        part("volumes in view", volumes, "viewed_volumes x 256 B"),
        part(
            "clients",
            CLIENT * clients,
            format!("{clients} x {}", ByteSize::bytes(CLIENT)),
        ),
    ]
}

fn files_parts(limits: &Limits, drives: u64, clients: u64) -> Vec<Part> {
    let Limits { meta, node, .. } = limits;
    let (logs, tables) = (u64::from(node.open_logs), u64::from(node.open_index_files));
    let children =
        ChildLimits::select(limits.path.read_budget).children + ChildLimits::extraction().children;
    vec![
        part(
            "metadata",
            u64::try_from(meta.storage.open_files_max).unwrap_or(0),
            "meta_open_files",
        ),
        part(
            "drives",
            drives * (2 * logs + tables + DRIVE_FILES),
            format!("{drives} x (2 x open_logs + index_open_files + {DRIVE_FILES})"),
        ),
        part("rings of reads", READ_RINGS as u64, "fixed"),
        part(
            "child processes",
            CHILD_FILES * children as u64,
            format!("{children} x {CHILD_FILES}"),
        ),
        part("clients", clients, "one connection each"),
        part("process", PROCESS_FILES, "fixed"),
    ]
}

impl Sum {
    pub fn text(&self) -> String {
        let mut text = format!(
            "a process with every role, {} drives and {} clients uses at most\n\n",
            self.drives, self.clients
        );
        let mib = |bytes: u64| format!("{:.0} MiB", bytes as f64 / f64::from(1 << 20));
        for part in &self.memory_parts {
            let (name, from) = (part.name, &part.from);
            text.push_str(&format!("  {:>9}  {name:<42} {from}\n", mib(part.amount)));
        }
        let (all, node) = (mib(self.memory), mib(self.node_memory));
        text.push_str(&format!(
            "  {all:>9}  total memory, {node} without the gateway\n"
        ));
        text.push_str(&format!(
            "  {:>9}  available (setting `memory`), of which the default budgets are shares\n\n",
            mib(self.available_memory)
        ));
        for part in &self.files_parts {
            let (name, from) = (part.name, &part.from);
            text.push_str(&format!("  {:>9}  {name:<42} {from}\n", part.amount));
        }
        text.push_str(&format!("  {:>9}  open files\n", self.files));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{Deployment, LimitOverrides};

    #[test]
    fn a_node_with_24_drives_stays_under_1_gib_and_4096_files() {
        let sum = sum(&Limits::default(), 24, 512);
        assert!(sum.node_memory < 1 << 30, "{}", sum.text());
        assert!(sum.files < 4096, "{}", sum.text());
    }

    /// P9.
    #[test]
    fn a_node_takes_1_gib_and_a_tenth_of_further_memory_and_a_child_no_more_than_1_gib() {
        for gib in [3, 4, 16, 256, 4096] {
            let of = |deployment| {
                let limits = Limits::within(&LimitOverrides::default(), deployment, gib << 30);
                sum(&limits.unwrap(), 24, 512)
            };
            let (sum, child) = (of(Deployment::Alone), of(Deployment::Child));
            assert!(child.node_memory < 1 << 30, "{}", child.text());
            let bound = (1 << 30) + ((gib - 1) << 30) / 10;
            assert!(sum.node_memory < bound, "{}", sum.text());
            assert!(sum.memory < gib << 30, "{}", sum.text());
            assert!(sum.memory > super::sum(&Limits::default(), 24, 512).memory);
        }
    }

    #[test]
    fn the_sum_follows_the_settings() {
        let before = sum(&Limits::default(), 24, 512);
        let mut more = Limits::default();
        more.meta.storage.block_cache += 1 << 20;
        more.meta.raft.cache_bytes += 1 << 20;
        more.node.index_cache = ByteSize::mib(65);
        more.node.node_queue = ByteSize::mib(257);
        more.node.repair_memory = ByteSize::mib(33);
        more.path.write_budget += 1 << 20;
        more.node.open_logs += 1;
        let after = sum(&more, 24, 512);
        assert_eq!(after.memory - before.memory, 6 << 20);
        assert_eq!(after.files - before.files, 48);
    }

    #[test]
    fn every_part_is_shown_with_where_it_comes_from() {
        let sum = sum(&Limits::default(), 24, 512);
        let text = sum.text();
        for part in sum.memory_parts.iter().chain(&sum.files_parts) {
            assert!(text.contains(part.name) && text.contains(&part.from));
        }
    }
}

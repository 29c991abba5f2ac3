//! The defaults that follow the memory of a process (PROTOCOLS 16).

use enfilade_placement::units::ByteSize;

use super::Limits;

/// The memory for which the components' own defaults are made, and within which a node stays (P9).
pub(super) const BASE: u64 = 1 << 30;

/// Each gateway budget gets this fraction of the memory above [`BASE`].
const BUDGET_SHARE: u64 = 16;
const BUDGET_MAX: u64 = 4 << 30;
pub(super) const WRITE_BUDGET_MIN: u64 = 32 << 20;
pub(super) const READ_BUDGET_MIN: u64 = 16 << 20;

/// The buffer pool's fraction of that memory. Its maximum keeps a child within [`BASE`].
const POOL_SHARE: u64 = 64;
const POOL_MAX: u64 = 128 << 20;

/// The part of that memory which a gateway needs before a node's caches may grow.
const GATEWAY: u64 = 3 << 30;

/// The fractions of the rest for a node's caches and repairs, each with its largest default.
const META_CACHE: (u64, u64) = (32, 8 << 30);
const INDEX_CACHE: (u64, u64) = (64, 4 << 30);
const LOG_CACHE: (u64, u64) = (512, 128 << 20);
const REPAIRS: (u64, u64) = (128, 256 << 20);

/// The form of a process, as far as it affects the defaults.
#[derive(Debug, Clone, Copy)]
pub enum Deployment {
    /// One enclosure or gateway, with the machine or its control group to itself.
    Alone,
    /// A whole cluster.
    Embedded,
    /// The gateway of a cluster whose enclosures are this many child processes.
    Parent(u64),
    /// One of those children. They share the machine, so its memory does not raise their caches.
    Child,
}

impl Deployment {
    /// The part of the `available` memory that is left for this process.
    pub(super) fn own_memory(self, available: u64) -> u64 {
        match self {
            Self::Alone | Self::Embedded | Self::Child => available,
            // Children that cannot all reach their bound are no reason to starve the gateway.
            Self::Parent(children) => {
                let left = available.saturating_sub(children.saturating_mul(BASE));
                left.max(available.min(BASE))
            }
        }
    }

    /// The defaults for a process with this much memory.
    pub(super) fn defaults(self, memory: u64) -> Limits {
        let mut limits = Limits {
            memory,
            ..Limits::default()
        };
        let spare = memory.saturating_sub(BASE);
        let scale = |base: u64, least| {
            (base * memory.min(BASE) / BASE + spare / BUDGET_SHARE).clamp(least, BUDGET_MAX)
        };
        let Limits { path, node, .. } = &mut limits;
        path.write_budget = scale(path.write_budget, WRITE_BUDGET_MIN);
        path.read_budget = scale(path.read_budget, READ_BUDGET_MIN);
        if matches!(self, Self::Embedded) {
            // All enclosures share these, and their fragments are the gateway's own buffers.
            node.node_queue = node.node_queue.max(ByteSize::bytes(path.write_budget));
            node.node_reads = node.node_reads.max(ByteSize::bytes(path.read_budget));
        }
        limits.buffer_pool = (limits.buffer_pool + spare / POOL_SHARE).min(POOL_MAX);
        if !matches!(self, Self::Child) {
            let spare = spare.saturating_sub(GATEWAY);
            let raised = |base: u64, (share, most): (u64, u64)| (base + spare / share).min(most);
            let raise = |size: &mut usize, by| {
                *size = usize::try_from(raised(*size as u64, by)).unwrap_or(*size);
            };
            let Limits { meta, node, .. } = &mut limits;
            raise(&mut meta.storage.block_cache, META_CACHE);
            raise(&mut meta.raft.cache_bytes, LOG_CACHE);
            node.index_cache = ByteSize::bytes(raised(node.index_cache.get(), INDEX_CACHE));
            node.repair_memory = ByteSize::bytes(raised(node.repair_memory.get(), REPAIRS));
        }
        limits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::LimitOverrides;

    fn limits(deployment: Deployment, available_mib: u64, flags: &[(&str, &str)]) -> Limits {
        let owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
        let given = LimitOverrides::of_flags(&flags.iter().map(owned).collect::<Vec<_>>());
        Limits::within(&given, deployment, available_mib << 20).unwrap()
    }

    /// The write and read budgets, in MiB.
    fn budgets(limits: &Limits) -> [u64; 2] {
        [limits.path.write_budget, limits.path.read_budget].map(|bytes| bytes >> 20)
    }

    #[test]
    fn the_budgets_follow_the_memory_between_their_bounds() {
        let of = |mib| budgets(&limits(Deployment::Alone, mib, &[]));
        assert_eq!(of(0), [32, 16]);
        assert_eq!(of(512), [80, 32]);
        assert_eq!(of(1024), [160, 64]);
        assert_eq!(of(9 << 10), [672, 576]);
        assert_eq!(of(1 << 30), [4096, 4096]);
    }

    #[test]
    fn explicit_limits_win() {
        let of = |flags| budgets(&limits(Deployment::Parent(6), 64 << 10, flags));
        assert_eq!(of(&[("memory", "9GiB")]), [672, 576]);
        assert_eq!(
            of(&[("memory", "9GiB"), ("read_budget", "20MiB")]),
            [672, 20]
        );
        assert_eq!(of(&[("write_budget", "40MiB")])[0], 40);
    }

    #[test]
    fn a_parent_leaves_its_children_their_memory() {
        let of = |children, mib| budgets(&limits(Deployment::Parent(children), mib, &[]));
        assert_eq!(of(6, 15 << 10), [672, 576]);
        assert_eq!(of(60, 15 << 10), [160, 64]);
        assert_eq!(of(6, 512), [80, 32]);
    }

    #[test]
    fn only_an_embedded_cluster_widens_the_queues_of_its_nodes() {
        let queues = |deployment, mib| {
            let node = limits(deployment, mib, &[]).node;
            [node.node_queue, node.node_reads].map(|size| size.get() >> 20)
        };
        assert_eq!(queues(Deployment::Embedded, 9 << 10), [672, 576]);
        let alone = queues(Deployment::Alone, 9 << 10);
        assert_eq!(alone, queues(Deployment::Embedded, 1024));
    }

    #[test]
    fn the_caches_of_a_node_follow_its_memory_unless_it_shares_the_machine() {
        let caches = |deployment, mib| {
            let Limits { meta, node, .. } = limits(deployment, mib, &[]);
            let (blocks, log) = (meta.storage.block_cache, meta.raft.cache_bytes);
            let (index, repairs) = (node.index_cache.get(), node.repair_memory.get());
            [blocks as u64, log as u64, index, repairs].map(|bytes| bytes >> 20)
        };
        assert_eq!(caches(Deployment::Alone, 4096), [64, 16, 64, 32]);
        assert_eq!(caches(Deployment::Alone, 20 << 10), [576, 48, 320, 160]);
        assert_eq!(caches(Deployment::Alone, 1 << 30), [8192, 128, 4096, 256]);
        assert_eq!(caches(Deployment::Child, 17 << 10), [64, 16, 64, 32]);
    }
}

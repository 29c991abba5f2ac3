//! Resources shared by all drives and nodes of a process: memory budgets, committers and metrics.

use std::sync::Arc;

use enfilade_meta::env::Env;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::engine::commit::Committers;
use crate::engine::index::rocks::IndexMemory;
use crate::engine::throttle::duty_cycle::DutyCycle;
use crate::engine::throttle::moves::PaceBounds;
use crate::metrics::Metrics;
use crate::server::filter::FilterLimits;
use crate::settings::Settings;

/// Budgets are counted in units of this many bytes.
const BUDGET_UNIT: u64 = 4096;

/// The resources shared by the drives of a process. Clones share them too.
#[derive(Clone)]
pub struct Host {
    pub(crate) env: Env,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Metrics,
    pub(crate) committers: Arc<Committers>,
    pub(crate) index_memory: IndexMemory,
    pub(crate) appends: Budget,
    pub(crate) reads: Budget,
    pub(crate) repairs: Budget,
    pub(crate) filters: FilterLimits,
    pub(crate) pace: Arc<PaceBounds>,
    pub(crate) share: Arc<DutyCycle>,
}

impl Host {
    /// Creates a host from validated settings.
    pub fn new(env: Env, settings: Settings) -> Self {
        let bytes = |size: enfilade_placement::units::ByteSize| {
            usize::try_from(size.get()).unwrap_or(usize::MAX)
        };
        Self {
            metrics: Metrics::default(),
            committers: Arc::new(Committers::new(env.clone())),
            index_memory: IndexMemory::new(
                bytes(settings.index_cache),
                bytes(settings.index_buffers),
                settings.open_index_files,
            ),
            appends: Budget::new(settings.node_queue.get()),
            reads: Budget::new(settings.node_reads.get()),
            repairs: Budget::new(settings.repair_memory.get()),
            filters: FilterLimits::new(&settings),
            pace: Arc::default(),
            share: DutyCycle::new(env.clone()),
            settings: Arc::new(settings),
            env,
        }
    }

    /// The metrics of the drives and nodes, to be registered.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }
}

/// A limit on the bytes held in memory at once.
#[derive(Clone)]
pub(crate) struct Budget {
    units: Arc<Semaphore>,
    all: u32,
}

/// Bytes leased from a budget, returned on drop.
#[derive(Debug)]
pub(crate) struct Lease {
    _units: OwnedSemaphorePermit,
}

impl Budget {
    pub(crate) fn new(bytes: u64) -> Self {
        let all = u32::try_from(bytes / BUDGET_UNIT)
            .unwrap_or(u32::MAX)
            .max(1);
        Self {
            units: Arc::new(Semaphore::new(all as usize)),
            all,
        }
    }

    fn units_of(&self, bytes: u64) -> u32 {
        // A request larger than the budget takes all of it and runs alone.
        u32::try_from(bytes.div_ceil(BUDGET_UNIT))
            .unwrap_or(u32::MAX)
            .clamp(1, self.all)
    }

    /// The bytes currently leased.
    pub(crate) fn leased(&self) -> u64 {
        let free = u32::try_from(self.units.available_permits()).unwrap_or(u32::MAX);
        u64::from(self.all.saturating_sub(free)) * BUDGET_UNIT
    }

    /// Whether at least an eighth of the budget is leased, which indicates more than transient
    /// load.
    pub(crate) fn is_loaded(&self) -> bool {
        self.leased() * 8 >= u64::from(self.all) * BUDGET_UNIT
    }

    /// Leases the bytes if they are available now.
    pub(crate) fn try_lease(&self, bytes: u64) -> Option<Lease> {
        let units = Arc::clone(&self.units).try_acquire_many_owned(self.units_of(bytes));
        units.ok().map(|units| Lease { _units: units })
    }

    /// Waits until the bytes are available, then leases them.
    pub(crate) async fn lease(&self, bytes: u64) -> Lease {
        let units = Arc::clone(&self.units)
            .acquire_many_owned(self.units_of(bytes))
            .await;
        Lease {
            _units: units.expect("the semaphore is never closed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_refuses_what_it_does_not_have_and_gets_it_back() {
        let budget = Budget::new(64 * 1024);
        let half = budget.try_lease(32 * 1024).unwrap();
        assert!(budget.try_lease(33 * 1024).is_none());
        assert_eq!(budget.leased(), 32 * 1024);
        assert!(budget.is_loaded());
        drop(half);
        assert!(!budget.is_loaded());
        assert!(budget.try_lease(1 << 40).is_some());
    }
}

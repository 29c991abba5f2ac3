//! Divides the file descriptors of the process (`RLIMIT_NOFILE`) between storage and connections.
//!
//! Drives and databases reserve what they may open. The ports share the remainder by weight, and
//! always get at least three eighths of the limit; the caches of open logs shrink to make up for
//! that. The ledger is global because the limit is.

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

/// Descriptors for the process itself: listeners, log files, the runtime, io_uring rings.
const PROCESS: usize = 96;

/// The weight of outgoing connections in every process.
const OUTGOING_WEIGHT: usize = 2;

static LEDGER: Mutex<Ledger> = Mutex::new(Ledger::EMPTY);

/// A kind of listening port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// The S3 API.
    S3,
    /// The shard service.
    Shard,
    /// The metadata service.
    Metadata,
    /// The admin API.
    Admin,
}

impl Port {
    const fn weight(self) -> usize {
        match self {
            Self::S3 => 12,
            Self::Shard => 6,
            Self::Metadata => 2,
            Self::Admin => 1,
        }
    }
}

/// The sum of all reservations.
#[derive(Debug, Clone, Copy)]
struct Ledger {
    fixed: usize,
    cached: usize,
    weight: usize,
}

impl Ledger {
    const EMPTY: Self = Self {
        fixed: 0,
        cached: 0,
        weight: 0,
    };

    fn connections(&self, limit: usize) -> usize {
        let reserved = PROCESS + self.fixed + self.cached;
        limit.saturating_sub(reserved).max(limit / 8 * 3)
    }

    fn port_limit(&self, port: Port, limit: usize) -> usize {
        let total = self.weight.max(port.weight()) + OUTGOING_WEIGHT;
        (self.connections(limit) / total * port.weight()).max(1)
    }

    fn cache_limit(&self, wanted: usize, limit: usize) -> usize {
        let available = (limit - self.connections(limit)).saturating_sub(PROCESS + self.fixed);
        if available >= self.cached {
            return wanted;
        }
        (wanted.saturating_mul(available) / self.cached).max(1)
    }
}

/// Descriptors that other users leave free until this value is dropped.
#[derive(Debug)]
pub struct Reservation(Ledger);

impl Reservation {
    /// Reserves `fixed` descriptors that stay open and `cached` ones for caches of open files.
    pub fn new(fixed: usize, cached: usize) -> Self {
        Self::enter(Ledger {
            fixed,
            cached,
            weight: 0,
        })
    }

    /// Reserves the share of a port. A process that serves shards also connects to other nodes,
    /// so that port reserves its share twice.
    pub(crate) fn for_port(port: Port) -> Self {
        let directions = if port == Port::Shard { 2 } else { 1 };
        Self::enter(Ledger {
            weight: port.weight() * directions,
            ..Ledger::EMPTY
        })
    }

    fn enter(entry: Ledger) -> Self {
        let mut ledger = LEDGER.lock();
        ledger.fixed += entry.fixed;
        ledger.cached += entry.cached;
        ledger.weight += entry.weight;
        Self(entry)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut ledger = LEDGER.lock();
        ledger.fixed -= self.0.fixed;
        ledger.cached -= self.0.cached;
        ledger.weight -= self.0.weight;
    }
}

/// How many connections a port may have open now.
pub(crate) fn port_limit(port: Port) -> usize {
    let limit = open_files_limit();
    LEDGER.lock().port_limit(port, limit)
}

/// How many connections the process may open to one other node. The outgoing share is sized for
/// eight busy nodes.
pub fn peer_limit() -> usize {
    let limit = open_files_limit();
    let ledger = LEDGER.lock();
    let share = ledger.port_limit(Port::Shard, limit);
    (share / 8).clamp(16, 1024)
}

/// How many files a cache may keep open now, if it is configured for `wanted`.
pub fn cache_limit(wanted: usize) -> usize {
    let limit = open_files_limit();
    LEDGER.lock().cache_limit(wanted, limit)
}

fn open_files_limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 24 drives and a metadata replica with default settings, behind the S3 and admin ports.
    const EMBEDDED: Ledger = Ledger {
        fixed: 24 * 10 + 16,
        cached: 24 * 96 + 256,
        weight: 13,
    };

    #[test]
    fn connections_and_caches_together_stay_within_the_limit() {
        for limit in [1024, 2048, 4096, 20_000, 1 << 20] {
            let ports = [Port::S3, Port::Admin].map(|port| EMBEDDED.port_limit(port, limit));
            let cached = EMBEDDED.cache_limit(EMBEDDED.cached, limit);
            let all = PROCESS + EMBEDDED.fixed + cached + ports.iter().sum::<usize>();
            assert!(all <= limit, "{all} of {limit}");
            assert!(ports[1] >= 16, "{ports:?} of {limit}");
        }
    }

    #[test]
    fn a_limit_of_4096_carries_1000_clients() {
        assert!(EMBEDDED.port_limit(Port::S3, 4096) > 1100);
    }

    #[test]
    fn caches_shrink_only_under_a_low_limit() {
        assert_eq!(EMBEDDED.cache_limit(32, 8192), 32);
        assert_eq!(EMBEDDED.cache_limit(32, 1024), 3);
        assert_eq!(Ledger::EMPTY.cache_limit(32, 64), 32);
    }
}

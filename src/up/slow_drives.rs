//! Emulates drives with a limited write rate, for `up --drive-write-rate`.
//!
//! The drives of an embedded cluster are folders on one device, so more drives add no bandwidth.
//! With a low limit per drive, they behave like separate devices.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use enfilade_host::parse;
use enfilade_meta::env::Env;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{DriveId, EnclosureId};
use enfilade_storage_node::api::append::{AppendAck, AppendRequest};
use enfilade_storage_node::api::error::ShardError;
use enfilade_storage_node::api::filter::{FilterRequest, FilterResult};
use enfilade_storage_node::api::read::{
    FragmentRead, InventoryPage, InventoryRequest, ReadRequest,
};
use enfilade_storage_node::api::{Nodes, ShardClient};
use parking_lot::Mutex;

/// The lowest rate. Slower drives would make most appends miss their deadline.
const RATE_MIN: ByteSize = ByteSize::mib(1);

/// Parses the value of `--drive-write-rate`.
pub(crate) fn parse_rate(text: &str) -> Result<ByteSize, String> {
    let rate = parse::rate(text)?;
    match rate >= RATE_MIN {
        true => Ok(rate),
        false => Err(format!("the rate must be at least {RATE_MIN} per second")),
    }
}

/// Wraps `nodes` so that each drive accepts at most `rate` bytes of appends per second.
pub(super) fn limit(nodes: Arc<dyn Nodes>, rate: Option<ByteSize>, env: &Env) -> Arc<dyn Nodes> {
    let Some(rate) = rate else {
        return nodes;
    };
    let (schedule, env) = (Arc::new(Schedule::new(rate)), env.clone());
    Arc::new(Slow {
        inner: nodes,
        schedule,
        env,
    })
}

/// The time until which each drive is busy.
struct Schedule {
    rate: ByteSize,
    busy_until: Mutex<HashMap<DriveId, Duration>>,
}

impl Schedule {
    fn new(rate: ByteSize) -> Self {
        Self {
            rate,
            busy_until: Mutex::default(),
        }
    }

    /// Queues a write, and returns the time from `now` until it ends.
    fn queue(&self, drive: DriveId, bytes: u64, now: Duration) -> Duration {
        let nanos = bytes.saturating_mul(1_000_000_000) / self.rate.get();
        let mut busy_until = self.busy_until.lock();
        let end = busy_until.entry(drive).or_default();
        *end = now.max(*end) + Duration::from_nanos(nanos);
        end.saturating_sub(now)
    }
}

/// All nodes, or one node, behind the limit.
struct Slow<T: ?Sized> {
    inner: Arc<T>,
    schedule: Arc<Schedule>,
    env: Env,
}

impl Nodes for Slow<dyn Nodes> {
    fn node(&self, enclosure: EnclosureId) -> Option<Arc<dyn ShardClient>> {
        Some(Arc::new(Slow {
            inner: self.inner.node(enclosure)?,
            schedule: Arc::clone(&self.schedule),
            env: self.env.clone(),
        }))
    }
}

#[async_trait]
impl ShardClient for Slow<dyn ShardClient> {
    async fn append(&self, request: AppendRequest) -> Result<AppendAck, ShardError> {
        let bytes = request.fragments.iter().map(|one| one.len() as u64).sum();
        let (drive, clock) = (request.header.at.drive, &self.env.clock);
        let delay = self.schedule.queue(drive, bytes, clock.now());
        tokio::join!(self.inner.append(request), clock.sleep(delay)).0
    }

    async fn read(&self, request: ReadRequest) -> Result<Vec<FragmentRead>, ShardError> {
        self.inner.read(request).await
    }

    async fn inventory(&self, request: InventoryRequest) -> Result<InventoryPage, ShardError> {
        self.inner.inventory(request).await
    }

    async fn filter(&self, request: FilterRequest) -> Result<Vec<FilterResult>, ShardError> {
        self.inner.filter(request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_queue_per_drive_and_idle_time_is_not_saved_up() {
        let schedule = Schedule::new(parse_rate("1MiB").unwrap());
        let write = |drive, now| {
            let delay = schedule.queue(DriveId::new(drive), 2 << 20, Duration::from_secs(now));
            delay.as_secs()
        };
        let delays = [write(1, 0), write(1, 1), write(2, 1), write(1, 60)];
        assert_eq!(delays, [2, 3, 2, 2]);
        assert!(parse_rate("1KiB").is_err() && parse_rate("fast").is_err());
    }
}

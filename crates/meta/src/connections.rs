//! Accepts TCP connections within a limit, for every port of a process.
//!
//! When a port is full, new connections wait in the listen backlog and idle connections are closed
//! to make room for them. A connection with an authenticated request in flight is closed only as a
//! last resort, when its client has stopped reading. If no connection is idle for long enough, a
//! server can close one between two requests instead; see [`Activity::gives_way`].

mod connection;
mod socket;
mod stream;

use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use enfilade_net::Listener;
use futures::FutureExt as _;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use self::connection::Idle;
pub use self::connection::{Activity, Call, Connection};
pub use self::stream::{Origin, Stream};
use crate::descriptors::{self, Port, Reservation};
use crate::env::Clock;
use crate::workers;

/// How long a connection is safe from eviction, by the reason that it is idle.
const ANONYMOUS_GRACE: Duration = Duration::from_millis(100);
const KEEP_ALIVE_GRACE: Duration = Duration::from_secs(1);
const STALLED_GRACE: Duration = Duration::from_secs(10);

/// How often a full port looks for a connection to evict.
const EVICTION_INTERVAL: Duration = Duration::from_millis(20);

/// How often unauthenticated connections are checked for their timeout.
const TIMEOUT_INTERVAL: Duration = Duration::from_secs(1);

/// Backoff after `accept` fails, usually for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The `worker` label under which the panics of all accept loops are counted.
const WORKER: &str = "accept";

/// A listener with a connection limit. A panic costs one connection, never the port.
pub struct Acceptor {
    listener: Listener,
    port: Port,
    max: usize,
    anonymous_timeout: Duration,
    clock: Arc<dyn Clock>,
    table: Arc<Table>,
    _share: Reservation,
}

/// The open connections of a port.
#[derive(Default)]
struct Table {
    entries: Mutex<Entries>,
    closed: Notify,
    /// Whether a new connection waits for a slot that no eviction will free.
    slot_wanted: Arc<AtomicBool>,
}

#[derive(Default)]
struct Entries {
    /// By order of arrival.
    open: BTreeMap<u64, Activity>,
    next_id: u64,
    next_timeout_check: Duration,
}

impl Table {
    fn remove(&self, id: u64) {
        self.entries.lock().open.remove(&id);
        self.closed.notify_one();
    }

    /// Closes the unauthenticated connections that have had no request for `timeout`.
    fn close_anonymous(&self, now: Duration, timeout: Duration) {
        for activity in self.entries.lock().open.values() {
            if activity.is_anonymous_for(now, timeout) {
                activity.evict();
            }
        }
    }
}

impl Acceptor {
    /// Limits `listener` to `max` connections, or to the port's share of the descriptors if that
    /// is lower. A connection that never authenticated is closed `anonymous_timeout` after it was
    /// accepted or its last request ended.
    pub fn new(
        listener: impl Into<Listener>,
        port: Port,
        max: usize,
        anonymous_timeout: Duration,
        clock: Arc<dyn Clock>,
    ) -> Self {
        workers::register(WORKER);
        Self {
            listener: listener.into(),
            port,
            max,
            anonymous_timeout,
            clock,
            table: Arc::default(),
            _share: Reservation::for_port(port),
        }
    }

    /// Waits for the next connection and a free slot for it. Timeouts are enforced only while this
    /// future is polled. Dropping it may close one connection that was waiting for a slot.
    pub async fn accept(&self) -> Connection {
        loop {
            match AssertUnwindSafe(self.admit()).catch_unwind().await {
                Ok(connection) => return connection,
                Err(panic) => workers::report_panic(WORKER, panic),
            }
            self.clock.sleep(ACCEPT_PAUSE).await;
        }
    }

    async fn admit(&self) -> Connection {
        let admit = async {
            let stream = self.next_stream().await;
            self.make_room().await;
            stream
        };
        let stream = tokio::select! {
            stream = admit => stream,
            never = self.enforce_timeout() => match never {},
        };
        let slot_wanted = Arc::clone(&self.table.slot_wanted);
        let activity = Activity::new(Arc::clone(&self.clock), slot_wanted);
        let mut entries = self.table.entries.lock();
        let id = entries.next_id;
        entries.next_id += 1;
        entries.open.insert(id, activity.clone());
        Connection::new(stream, activity, (Arc::clone(&self.table), id))
    }

    /// Runs `handler` in a task for each connection until `shutdown` completes. Requests in flight
    /// then have `drain_time` to finish, after which their tasks are aborted.
    pub async fn serve<F>(
        self,
        shutdown: impl Future<Output = ()>,
        drain_time: Duration,
        handler: impl Fn(Connection, Watcher) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let (graceful, mut tasks) = (GracefulShutdown::new(), JoinSet::new());
        let mut shutdown = pin!(shutdown);
        loop {
            let connection = tokio::select! {
                () = &mut shutdown => break,
                connection = self.accept() => connection,
            };
            while tasks.try_join_next().is_some() {}
            match catch_unwind(AssertUnwindSafe(|| handler(connection, graceful.watcher()))) {
                Ok(task) => drop(tasks.spawn(task)),
                Err(panic) => workers::report_panic(WORKER, panic),
            }
        }
        drop(self.listener);
        self.table.close_anonymous(self.clock.now(), Duration::ZERO);
        tokio::select! {
            () = graceful.shutdown() => {}
            () = self.clock.sleep(drain_time) => {
                tracing::warn!(port = ?self.port, "closing connections that delay the shutdown");
            }
        }
        tasks.shutdown().await;
    }

    async fn next_stream(&self) -> enfilade_net::Stream {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => return stream,
                Err(error) => {
                    tracing::warn!(port = ?self.port, %error, "failed to accept a connection");
                    self.evict_one(0);
                    self.clock.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn make_room(&self) {
        loop {
            let limit = descriptors::port_limit(self.port).min(self.max);
            if self.table.entries.lock().open.len() < limit {
                self.table.slot_wanted.store(false, Ordering::Relaxed);
                return;
            }
            let wanted = !self.evict_one(limit);
            self.table.slot_wanted.store(wanted, Ordering::Relaxed);
            tokio::select! {
                () = self.table.closed.notified() => {}
                () = self.clock.sleep(EVICTION_INTERVAL) => {}
            }
        }
    }

    /// Returns whether evictions free a slot, now or soon.
    fn evict_one(&self, limit: usize) -> bool {
        let (entries, now) = (self.table.entries.lock(), self.clock.now());
        let idle = entries.open.values().filter_map(|activity| {
            let (kind, since) = activity.idle()?;
            Some((kind, now.saturating_sub(since), activity))
        });
        let idle: Vec<_> = idle.collect();
        let anonymous = idle.iter().filter(|entry| entry.0 == Idle::Anonymous);
        let flooded = is_flood(anonymous.count(), limit);
        let victim = choose_victim(idle, limit);
        victim.inspect(|victim| victim.evict()).is_some() || flooded
    }

    async fn enforce_timeout(&self) -> std::convert::Infallible {
        loop {
            let (due, now) = (
                self.table.entries.lock().next_timeout_check,
                self.clock.now(),
            );
            if due > now {
                self.clock.sleep(due - now).await;
                continue;
            }
            self.table.close_anonymous(now, self.anonymous_timeout);
            let interval = self
                .anonymous_timeout
                .clamp(EVICTION_INTERVAL, TIMEOUT_INTERVAL);
            self.table.entries.lock().next_timeout_check = now + interval;
        }
    }
}

/// Whether enough anonymous connections will soon be old enough to evict, so that authenticated
/// ones are spared.
const fn is_flood(anonymous: usize, limit: usize) -> bool {
    anonymous > limit / 4
}

/// Chooses which idle connection to close, given the kind and duration of each one's idleness.
///
/// Within a kind the choice is the median. The newer half has not had time to send a request. The
/// older half was there before the flood, and its clients expect their connections to work.
fn choose_victim<T>(mut idle: Vec<(Idle, Duration, T)>, limit: usize) -> Option<T> {
    idle.sort_by_key(|(kind, time, _)| (*kind, std::cmp::Reverse(*time)));
    for (kind, grace) in [
        (Idle::Anonymous, ANONYMOUS_GRACE),
        (Idle::KeepAlive, KEEP_ALIVE_GRACE),
        (Idle::Stalled, STALLED_GRACE),
    ] {
        let first = idle.partition_point(|entry| entry.0 < kind);
        let count = idle.partition_point(|entry| entry.0 <= kind) - first;
        if count == 0 {
            continue;
        }
        if idle[first + count / 2].1 >= grace {
            return Some(idle.swap_remove(first + count / 2).2);
        }
        if kind == Idle::Anonymous && is_flood(count, limit) {
            return None;
        }
        // Active keep-alive clients keep the median idle time below the grace period indefinitely.
        if kind != Idle::Anonymous && idle[first].1 >= grace {
            return Some(idle.swap_remove(first).2);
        }
    }
    None
}

#[cfg(test)]
mod tests;

//! The audit log: one JSON line for each request. Requests only queue their records; a thread
//! encodes and writes them. Lines that cannot be queued or written are dropped and counted.

mod file;
mod line;
mod metrics;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use arc_swap::ArcSwapOption;
use enfilade_gateway::access::{AccessObserver, AccessRecord};
use enfilade_meta::env::Env;
use prometheus::Registry;

pub use self::line::AdminRecord;
use self::line::Entry;
use self::metrics::Metrics;
use self::writer::Writer;
use crate::queue::Queue;
use crate::settings::audit::AuditSettings;

/// Records beyond this many queued bytes are dropped: about 7,000 requests.
const QUEUED_BYTES_MAX: usize = 8 << 20;

/// The writer lets records accumulate for this long, so that a request does not have to wake it.
const GATHER_TIME: Duration = Duration::from_millis(20);

/// A process that exits waits this long for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The log of this process, for [`finish`].
static STARTED: OnceLock<Arc<AuditLog>> = OnceLock::new();

/// The side of the audit log that requests use. It never blocks.
pub struct AuditLog {
    queue: Queue<Entry>,
    metrics: Metrics,
}

impl AuditLog {
    /// Opens the file and starts the thread that writes it.
    ///
    /// # Errors
    /// When the file cannot be opened, is in use, or is not an audit log.
    pub fn start(settings: &AuditSettings, registry: &Registry) -> Result<Arc<Self>> {
        let mut writer = Writer::open(settings, Self::new(registry)?, Env::real())?;
        let log = Arc::clone(writer.log());
        let thread = std::thread::Builder::new().name("audit".to_owned());
        let spawned = thread.spawn(move || {
            loop {
                if writer.write_next() {
                    std::thread::park_timeout(GATHER_TIME);
                }
            }
        });
        spawned.context("cannot start the thread of the audit log")?;
        let _ = STARTED.set(Arc::clone(&log));
        Ok(log)
    }

    fn new(registry: &Registry) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            queue: Queue::new(QUEUED_BYTES_MAX),
            metrics: Metrics::new(registry).context("cannot register audit metrics")?,
        }))
    }

    /// Logs a request to the admin port.
    pub fn record_admin(&self, record: AdminRecord) {
        self.push(Entry::Admin(Box::new(record)));
    }

    fn push(&self, entry: Entry) {
        let bytes = entry.memory();
        if !self.queue.push(entry, bytes) {
            self.metrics.dropped.inc();
        }
    }
}

/// The audit log of a process while it is switched on. Clones share it.
#[derive(Clone, Default)]
pub struct Audit(Arc<ArcSwapOption<AuditLog>>);

impl Audit {
    pub fn log(&self) -> Option<Arc<AuditLog>> {
        self.0.load_full()
    }

    pub fn set(&self, log: Option<Arc<AuditLog>>) {
        self.0.store(log);
    }

    /// An observer that logs the requests of the gateway with this name.
    pub fn observer(&self, gateway: &str) -> Arc<dyn AccessObserver> {
        Arc::new(GatewayObserver {
            audit: self.clone(),
            gateway: gateway.into(),
        })
    }
}

struct GatewayObserver {
    audit: Audit,
    gateway: Arc<str>,
}

impl AccessObserver for GatewayObserver {
    fn observe(&self, record: &Arc<AccessRecord>) {
        if let Some(log) = &*self.audit.0.load() {
            log.push(Entry::S3(Arc::clone(&self.gateway), Arc::clone(record)));
        }
    }
}

/// Writes the queued lines of this process's log, if it has one, and makes them durable.
pub(crate) fn finish() {
    let Some(AuditLog { queue, .. }) = STARTED.get().map(Arc::as_ref) else {
        return;
    };
    let is_flushed =
        queue.drain(FLUSH_TIMEOUT) && queue.push(Entry::Sync, 1) && queue.drain(FLUSH_TIMEOUT);
    if !is_flushed {
        tracing::error!("the audit log may lack its last lines: its device does not respond");
    }
}

//! Moves records from the queue to the file, and accounts for those that are lost.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_meta::env::Env;

use super::AuditLog;
use super::file::RotatingFile;
use super::line::{Encoder, Entry};
use crate::files;
use crate::settings::audit::AuditSettings;

/// The most records that leave the queue at once.
const BATCH_MAX: usize = 1024;

/// Encoded lines are written once they have this size.
const CHUNK_BYTES: usize = 256 << 10;

/// The interval between syncs, and between attempts to report drops while no request arrives.
const PERIOD: Duration = Duration::from_secs(1);

/// The state of the writing thread.
pub(super) struct Writer {
    log: Arc<AuditLog>,
    env: Env,
    encoder: Encoder,
    file: RotatingFile,
    synced_at: Duration,
    /// Whether the last write failed. Only changes are logged.
    is_failing: bool,
}

impl Writer {
    /// Opens the file, and creates its folder if necessary.
    pub(super) fn open(settings: &AuditSettings, log: Arc<AuditLog>, env: Env) -> Result<Self> {
        let path = &settings.path;
        let open = || -> Result<RotatingFile> {
            if let Some(folder) = path.parent().filter(|one| !one.as_os_str().is_empty()) {
                files::make_folder(folder)?;
            }
            let (size, count) = (settings.file_size(), settings.files());
            Ok(RotatingFile::open(path, size, count)?)
        };
        let file = open().with_context(|| {
            format!(
                "cannot open the audit log {} (set by audit.path or --audit-log)",
                path.display()
            )
        })?;
        Ok(Self {
            log,
            encoder: Encoder::for_this_host(),
            file,
            synced_at: env.clock.now(),
            env,
            is_failing: false,
        })
    }

    pub(super) fn log(&self) -> &Arc<AuditLog> {
        &self.log
    }

    /// Waits briefly for records and writes one batch. Returns whether that emptied the queue.
    pub(super) fn write_next(&mut self) -> bool {
        let (log, mut count) = (Arc::clone(&self.log), 0);
        log.queue.consume(BATCH_MAX, PERIOD, |entries, dropped| {
            count = entries.len();
            self.write(&entries, dropped)
        });
        count < BATCH_MAX
    }

    /// Reports `dropped` lines and writes `entries`. Returns the number of unreported drops.
    fn write(&mut self, entries: &[Entry], mut dropped: u64) -> u64 {
        let torn = self.file.take_torn_lines();
        self.log.metrics.dropped.inc_by(torn);
        dropped += torn;
        let mut chunk = Vec::new();
        if dropped > 0 {
            let now_ms = self.env.clock.wall_ms();
            self.encoder.gap(&mut chunk, now_ms, dropped);
            if self.append(&mut chunk) == 1 {
                dropped = 0;
            }
        }
        let mut pending = 0;
        for (index, entry) in entries.iter().enumerate() {
            pending += u64::from(self.encoder.entry(&mut chunk, entry));
            if pending > 0 && (chunk.len() >= CHUNK_BYTES || index + 1 == entries.len()) {
                let written = self.append(&mut chunk);
                let lost = std::mem::take(&mut pending) - written;
                self.log.metrics.written.inc_by(written);
                self.log.metrics.dropped.inc_by(lost);
                dropped += lost;
            }
        }
        let now = self.env.clock.now();
        let is_requested = entries.iter().any(|entry| matches!(entry, Entry::Sync));
        if is_requested || now.saturating_sub(self.synced_at) >= PERIOD {
            self.synced_at = now;
            if let Err(error) = self.file.sync() {
                self.failed(&error);
            }
        }
        dropped
    }

    /// Writes and clears a chunk of lines. Returns the number of lines that reached the file.
    fn append(&mut self, chunk: &mut Vec<u8>) -> u64 {
        let mut rest = chunk.as_slice();
        match self.file.append(&mut rest) {
            Ok(()) if std::mem::take(&mut self.is_failing) => {
                tracing::info!(path = %self.file.path().display(), "the audit log has recovered");
            }
            Ok(()) => {}
            Err(error) => self.failed(&error),
        }
        let written = &chunk[..chunk.len() - rest.len()];
        let lines = written.iter().filter(|byte| **byte == b'\n').count();
        chunk.clear();
        lines as u64
    }

    fn failed(&mut self, error: &io::Error) {
        if !std::mem::replace(&mut self.is_failing, true) {
            let path = self.file.path().display();
            tracing::error!(%path, %error, "cannot write the audit log: dropping lines");
        }
    }
}

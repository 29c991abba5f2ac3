//! A bounded queue between logging threads and the log stream. If the stream fails or blocks, lines
//! are dropped; the threads never wait.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Lines beyond this many queued bytes are dropped: about 10,000 lines.
const QUEUED_BYTES_MAX: usize = 2 << 20;

/// Log lines waiting to be written.
pub(super) struct LineQueue {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    lines: VecDeque<Vec<u8>>,
    /// The size of the queued lines, and of the line that is being written.
    bytes: usize,
    /// Lines that were dropped and have not been reported yet.
    dropped: u64,
}

impl LineQueue {
    pub(super) const fn new() -> Self {
        Self {
            state: Mutex::new(State {
                lines: VecDeque::new(),
                bytes: 0,
                dropped: 0,
            }),
            changed: Condvar::new(),
        }
    }

    /// Queues a line, or drops it if the queue is full.
    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if state.bytes + line.len() > QUEUED_BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        self.changed.notify_all();
    }

    /// Waits for the next line and writes it, followed by the number of dropped lines if any.
    pub(super) fn write_next(&self, stream: &mut impl Write) {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |s| s.lines.is_empty());
        let line = state.lines.pop_front().unwrap_or_default();
        let mut dropped = std::mem::take(&mut state.dropped);
        drop(state);
        if stream.write_all(&line).is_err() {
            dropped += 1;
        } else if dropped > 0 {
            let note = format!("enfilade: {dropped} log lines could not be written\n");
            if stream.write_all(note.as_bytes()).is_ok() {
                dropped = 0;
            }
        }
        let mut state = self.state.lock();
        state.dropped += dropped;
        state.bytes -= line.len();
        self.changed.notify_all();
    }

    /// Waits until the queue is empty, or the timeout expires.
    pub(super) fn drain(&self, timeout: Duration) {
        let pending = |state: &mut State| state.bytes > 0;
        self.changed
            .wait_while_for(&mut self.state.lock(), pending, timeout);
    }
}

/// The subscriber writes each event with one call.
impl Write for &LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_overflow_or_fail_are_dropped_and_counted() {
        let queue = LineQueue::new();
        queue.push(&vec![b'x'; QUEUED_BYTES_MAX - 5]);
        queue.push(b"kept\n");
        queue.push(b"overflows\n");
        queue.drain(Duration::from_millis(1));
        let mut full: &mut [u8] = &mut [];
        queue.write_next(&mut full);
        let mut log = Vec::new();
        queue.write_next(&mut log);
        queue.push(b"next\n");
        queue.write_next(&mut log);
        assert_eq!(
            String::from_utf8(log).unwrap(),
            "kept\nenfilade: 2 log lines could not be written\nnext\n"
        );
    }
}

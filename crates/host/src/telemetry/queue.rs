//! A bounded queue between logging threads and the log stream. If the stream fails or blocks, lines
//! are dropped; the threads never wait.

use std::io::{self, Write};
use std::time::Duration;

use crate::queue::Queue;

/// Lines beyond this many queued bytes are dropped: about 10,000 lines.
const QUEUED_BYTES_MAX: usize = 2 << 20;

/// The writer wakes this often while nothing is logged.
const IDLE_TIME: Duration = Duration::from_secs(3600);

/// Log lines waiting to be written.
pub(super) struct LineQueue(Queue<Vec<u8>>);

impl LineQueue {
    pub(super) const fn new() -> Self {
        Self(Queue::new(QUEUED_BYTES_MAX))
    }

    /// Queues a line, or drops it if the queue is full.
    pub(super) fn push(&self, line: &[u8]) {
        self.0.push(line.to_vec(), line.len());
    }

    /// Waits for the next line and writes it, followed by the number of dropped lines if any.
    pub(super) fn write_next(&self, stream: &mut impl Write) {
        self.0.consume(1, IDLE_TIME, |lines, dropped| {
            if lines.iter().any(|line| stream.write_all(line).is_err()) {
                return dropped + 1;
            }
            let note = || format!("enfilade: {dropped} log lines could not be written\n");
            match dropped > 0 && stream.write_all(note().as_bytes()).is_err() {
                true => dropped,
                false => 0,
            }
        });
    }

    /// Waits until the queue is empty, or the timeout expires.
    pub(super) fn drain(&self, timeout: Duration) {
        self.0.drain(timeout);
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

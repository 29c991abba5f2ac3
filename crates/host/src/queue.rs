//! A queue between threads that never wait and one thread that writes. It is bounded in bytes, and
//! counts the items that do not fit.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Items waiting to be written.
pub(crate) struct Queue<T> {
    bytes_max: usize,
    state: Mutex<State<T>>,
    changed: Condvar,
}

struct State<T> {
    /// Each item with its size.
    items: VecDeque<(T, usize)>,
    /// The size of the queued items, and of those that are being written.
    bytes: usize,
    /// Items that were dropped and have not been reported yet.
    dropped: u64,
}

impl<T> Queue<T> {
    pub(crate) const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            state: Mutex::new(State {
                items: VecDeque::new(),
                bytes: 0,
                dropped: 0,
            }),
            changed: Condvar::new(),
        }
    }

    /// Queues an item of this size. Drops it and returns `false` if the queue is full.
    pub(crate) fn push(&self, item: T, bytes: usize) -> bool {
        let mut state = self.state.lock();
        if state.bytes + bytes > self.bytes_max {
            state.dropped += 1;
            return false;
        }
        state.bytes += bytes;
        state.items.push_back((item, bytes));
        self.changed.notify_all();
        true
    }

    /// Waits for an item or the timeout, and passes up to `count_max` items to `write`, with the
    /// number of unreported drops. `write` returns the number of drops that it leaves unreported.
    pub(crate) fn consume(
        &self,
        count_max: usize,
        timeout: Duration,
        write: impl FnOnce(Vec<T>, u64) -> u64,
    ) {
        let mut state = self.state.lock();
        let is_empty = |state: &mut State<T>| state.items.is_empty();
        self.changed.wait_while_for(&mut state, is_empty, timeout);
        let count = state.items.len().min(count_max);
        let (items, sizes): (Vec<T>, Vec<usize>) = state.items.drain(..count).unzip();
        let dropped = std::mem::take(&mut state.dropped);
        drop(state);
        let unreported = write(items, dropped);
        let mut state = self.state.lock();
        state.dropped += unreported;
        state.bytes -= sizes.iter().sum::<usize>();
        self.changed.notify_all();
    }

    /// Waits until every item has been written. Returns `false` if the timeout expires first.
    pub(crate) fn drain(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        let pending = |state: &mut State<T>| state.bytes > 0;
        self.changed.wait_while_for(&mut state, pending, timeout);
        state.bytes == 0
    }
}

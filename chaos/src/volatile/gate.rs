//! Admission of file system requests: open, frozen or failing.

use parking_lot::{Condvar, Mutex, MutexGuard};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Open,
    /// Requests wait.
    Frozen,
    /// Requests fail.
    Gone,
}

#[derive(Debug, Default)]
struct State {
    phase: Phase,
    inside: usize,
}

/// Admits requests, and can stop all of them at one moment.
#[derive(Debug, Default)]
pub(super) struct Gate {
    state: Mutex<State>,
    changed: Condvar,
}

/// A request in flight.
pub(super) struct Pass<'a>(&'a Gate);

impl Gate {
    /// Lets a request in; `None` when the power is gone.
    pub(super) fn enter(&self) -> Option<Pass<'_>> {
        let mut state = self.lock();
        while state.phase == Phase::Frozen {
            self.changed.wait(&mut state);
        }
        if state.phase == Phase::Gone {
            return None;
        }
        state.inside += 1;
        Some(Pass(self))
    }

    /// Blocks new requests and waits for those in flight.
    pub(super) fn freeze(&self) {
        let mut state = self.lock();
        state.phase = Phase::Frozen;
        while state.inside > 0 {
            self.changed.wait(&mut state);
        }
    }

    /// Fails all waiting and future requests.
    pub(super) fn close(&self) {
        self.lock().phase = Phase::Gone;
        self.changed.notify_all();
    }

    pub(super) fn open(&self) {
        self.lock().phase = Phase::Open;
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.0.lock().inside -= 1;
        self.0.changed.notify_all();
    }
}

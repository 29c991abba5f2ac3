//! The idle connections to one node.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

/// The maximum number of idle connections to one node.
const IDLE_MAX: usize = 64;
/// A connection is closed by the fourth sweep that finds it idle: after 45 to 60 seconds.
const SWEEP_INTERVAL: Duration = Duration::from_secs(15);
const SWEEPS_MAX: u32 = 4;

/// A stack of idle connections. Reusing the newest lets the surplus of a burst expire, and shows a
/// full node which connections it can close.
pub(super) struct IdleList<T>(Mutex<State<T>>);

struct State<T> {
    /// Each connection with the number of sweeps that it has been idle for, oldest first.
    idle: VecDeque<(T, u32)>,
    sweeping: bool,
}

impl<T> Default for IdleList<T> {
    fn default() -> Self {
        Self(Mutex::new(State {
            idle: VecDeque::new(),
            sweeping: false,
        }))
    }
}

impl<T: Send + 'static> IdleList<T> {
    /// Takes the most recently used connection.
    pub(super) fn pop(&self) -> Option<T> {
        self.0.lock().idle.pop_back().map(|(newest, _)| newest)
    }

    /// Adds a connection, and closes the oldest if there are too many.
    pub(super) fn push(self: &Arc<Self>, connection: T) {
        let mut state = self.0.lock();
        let full = state.idle.len() == IDLE_MAX;
        let oldest = full.then(|| state.idle.pop_front());
        state.idle.push_back((connection, 0));
        let sweeping = std::mem::replace(&mut state.sweeping, true);
        drop((state, oldest));
        if !sweeping {
            tokio::spawn(Self::sweep(Arc::downgrade(self)));
        }
    }

    /// Closes expired connections until the list is empty or dropped.
    async fn sweep(list: Weak<Self>) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let Some(list) = list.upgrade() else {
                return;
            };
            let mut state = list.0.lock();
            state.idle.retain_mut(|(_, sweeps)| {
                *sweeps += 1;
                *sweeps < SWEEPS_MAX
            });
            if state.idle.is_empty() {
                state.sweeping = false;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_surplus_of_a_burst_expires_and_the_connection_in_use_stays() {
        let list = Arc::new(IdleList::default());
        for _burst in 0..2 {
            (0..100).for_each(|connection| list.push(connection));
            assert_eq!(list.0.lock().idle.len(), IDLE_MAX);
            for _second in 0..70 {
                assert_eq!(list.pop(), Some(99));
                list.push(99);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(list.0.lock().idle.len(), 1);
            tokio::time::sleep(Duration::from_secs(70)).await;
            assert_eq!(list.pop(), None);
            assert!(!list.0.lock().sweeping);
        }
    }
}

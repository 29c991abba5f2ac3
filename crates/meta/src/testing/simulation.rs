//! Keeps all work on the current thread while a simulation runs on it.

mod coroutine;

use std::cell::Cell;
use std::ops::ControlFlow;

use tokio::sync::mpsc;

pub use self::coroutine::may_block;
pub(crate) use self::coroutine::{block_on, thread};
use crate::api::level::Level;
use crate::env::Give;

thread_local! {
    static RUNNING: Cell<bool> = const { Cell::new(false) };
    /// The newest level that processes support if they start now, as if of an older release.
    pub static NEWEST_LEVEL: Cell<Level> = const { Cell::new(Level::NEWEST) };
    /// The length to which [`crate::env::page`] cuts pages.
    pub static PAGE_LEN: Cell<Option<u8>> = const { Cell::new(None) };
    /// Whether [`crate::env::courtesy`] cuts periods to nothing.
    pub static IS_HASTY: Cell<bool> = const { Cell::new(false) };
    /// The value of [`crate::env::compacts_eagerly`].
    pub static COMPACTS_EAGERLY: Cell<bool> = const { Cell::new(false) };
    /// Counts the calls of [`crate::env::gives_up`] while some are to fail.
    pub static ATTEMPTS: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Whether a simulation runs on this thread.
pub fn is_running() -> bool {
    RUNNING.get()
}

/// Marks the start or the end of a simulation on this thread.
pub fn set_running(running: bool) {
    RUNNING.set(running);
}

/// As [`crate::env::produce`], with room for all items.
pub(crate) fn produce<T, F>(work: F) -> mpsc::Receiver<T>
where
    F: FnOnce(&mut Give<'_, T>),
{
    let mut items = Vec::new();
    work(&mut |item| {
        items.push(item);
        ControlFlow::Continue(())
    });
    let (sender, receiver) = mpsc::channel(items.len().max(1));
    for item in items {
        assert!(sender.try_send(item).is_ok(), "there is room for all");
    }
    receiver
}

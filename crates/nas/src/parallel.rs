//! Runs blocking work on several threads.

use std::sync::mpsc::sync_channel;
use std::thread;

use anyhow::{Result, ensure};
use parking_lot::Mutex;

/// Calls `work` for each item that `produce` sends. The first error stops both.
pub(crate) fn feed<T: Send>(
    workers: usize,
    produce: impl FnOnce(&dyn Fn(T) -> Result<()>) -> Result<()>,
    work: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    if workers == 1 {
        return produce(&work);
    }
    let (sender, receiver) = sync_channel(0);
    let (receiver, failure) = (Mutex::new(receiver), Mutex::new(None));
    let next = || receiver.lock().recv().ok();
    let produced = thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while let Some(item) = next() {
                    if let Err(error) = work(item) {
                        failure.lock().get_or_insert(error);
                    }
                }
            });
        }
        let failure = &failure;
        produce(&move |item| {
            ensure!(failure.lock().is_none() && sender.send(item).is_ok());
            Ok(())
        })
    });
    failure.into_inner().map_or(produced, Err)
}

/// As [`feed`], for the items of an iterator.
pub(crate) fn each<T: Send>(
    workers: usize,
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    feed(workers, |send| items.into_iter().try_for_each(send), work)
}

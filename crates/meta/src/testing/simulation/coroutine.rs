//! The threads of a simulation: coroutines that the host's runtime polls like any other task.
//!
//! Blocking code runs unchanged, and gives way where it waits. Dropping a coroutine unwinds its
//! stack, so a crash of its host releases what it holds.

#![expect(unsafe_code, reason = "a coroutine is suspended from any depth")]

use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::ptr::NonNull;
use std::task::{Context, Poll, Waker};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

/// The stack size of a real thread.
const STACK_BYTES: usize = 2 << 20;

/// The coroutine that is running, and the waker of its task.
type Running = (NonNull<Yielder<Waker, ()>>, Waker);

thread_local! {
    static RUNNING: Cell<Option<Running>> = const { Cell::new(None) };
    /// Stacks of finished coroutines. Mapping one costs more than most of them take to run.
    static STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
}

/// A coroutine as a future; `None` once it has returned.
struct Thread<T>(Option<Coroutine<Waker, (), T, DefaultStack>>);

// SAFETY: the value is created only in a simulation, whose runtimes all run on one thread.
unsafe impl<T: Send> Send for Thread<T> {}

impl<T> Unpin for Thread<T> {}

/// Runs `work` on a stack of its own, as far as it gets each time that the future is polled.
pub(crate) async fn thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    Thread::new(work).await
}

impl<T: 'static> Thread<T> {
    fn new(work: impl FnOnce() -> T + 'static) -> Self {
        let stack = STACKS.with_borrow_mut(Vec::pop);
        let stack = stack.unwrap_or_else(|| DefaultStack::new(STACK_BYTES).expect("a stack"));
        // A coroutine's closure may have at most 1 KiB.
        let work = Box::new(work);
        Self(Some(Coroutine::with_stack(stack, |yielder, waker| {
            RUNNING.set(Some((NonNull::from(yielder), waker)));
            work()
        })))
    }
}

/// Clears [`RUNNING`] when control leaves a coroutine, also by a panic.
struct Left;

impl Drop for Left {
    fn drop(&mut self) {
        RUNNING.set(None);
    }
}

impl<T> Future for Thread<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let _left = Left;
        let coroutine = self.0.as_mut().expect("the coroutine has not returned");
        match coroutine.resume(cx.waker().clone()) {
            CoroutineResult::Yield(()) => Poll::Pending,
            CoroutineResult::Return(output) => {
                let stack = self.0.take().map(Coroutine::into_stack);
                STACKS.with_borrow_mut(|stacks| stacks.extend(stack));
                Poll::Ready(output)
            }
        }
    }
}

/// Whether the caller runs on a simulated thread, as opposed to an async task.
pub fn may_block() -> bool {
    let running = RUNNING.take();
    let may = running.is_some();
    RUNNING.set(running);
    may
}

/// Suspends the running coroutine until the future is ready.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let running = RUNNING.take();
    let (yielder, mut waker) = running.expect("an async task blocks its runtime");
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            RUNNING.set(Some((yielder, waker)));
            return output;
        }
        // SAFETY: `RUNNING` is set only while its coroutine runs, so this is that coroutine's
        // stack, on which the yielder lives.
        waker = unsafe { yielder.as_ref() }.suspend(());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_thread_gives_way_where_it_waits_and_releases_everything_when_dropped() {
        let (sender, receiver) = oneshot::channel();
        let waiting = tokio::spawn(thread(move || (block_on(receiver), may_block())));
        let held = Arc::new(());
        let lent = Arc::clone(&held);
        let stuck = tokio::spawn(thread(move || {
            let _lent = lent;
            block_on(std::future::pending::<()>());
        }));
        tokio::task::yield_now().await;
        assert!(!may_block());
        sender.send(7).unwrap();
        assert_eq!(waiting.await.unwrap(), (Ok(7), true));
        stuck.abort();
        assert!(stuck.await.unwrap_err().is_cancelled());
        assert_eq!(Arc::strong_count(&held), 1);
    }
}

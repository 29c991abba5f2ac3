//! Waiting for a condition.

use std::fmt::Debug;
use std::panic::Location;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The sum of the pauses between polls after which a wait fails. A stall lengthens only one pause.
const PATIENCE: Duration = Duration::from_secs(240);
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A costly poll, such as a command, is followed by a longer pause, to leave its subject the CPU.
const COSTLY_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The result of one poll: `true` and `Ok` end the wait.
pub trait Observation {
    /// The result of a successful wait.
    type Found;
    /// The value that a failed wait reports.
    type Seen: Debug;

    /// Tells the two apart.
    ///
    /// # Errors
    /// If the wait goes on.
    fn into_result(self) -> Result<Self::Found, Self::Seen>;
}

impl Observation for bool {
    type Found = ();
    type Seen = Self;

    fn into_result(self) -> Result<(), Self> {
        self.then_some(()).ok_or(self)
    }
}

impl<T, E: Debug> Observation for Result<T, E> {
    type Found = T;
    type Seen = E;

    fn into_result(self) -> Self {
        self
    }
}

/// Makes an observation of a value, which a failed wait then reports.
///
/// # Errors
/// If the value is not as wanted.
pub fn check<T>(value: T, wanted: impl FnOnce(&T) -> bool) -> Result<T, T> {
    match wanted(&value) {
        true => Ok(value),
        false => Err(value),
    }
}

/// Polls until `poll` succeeds, and returns what it found.
///
/// # Panics
/// After hundreds of polls, or if one hangs; with `what`, the caller and the last value seen.
#[track_caller]
pub fn until<O: Observation>(
    what: &str,
    mut poll: impl AsyncFnMut() -> O,
) -> impl Future<Output = O::Found> {
    let caller = Location::caller();
    async move {
        let (began, mut paused) = (Instant::now(), Duration::ZERO);
        loop {
            let polled = Instant::now();
            let seen = tokio::select! {
                biased;
                observed = poll() => match observed.into_result() {
                    Ok(found) => return found,
                    Err(seen) => seen,
                },
                () = lose_patience() => panic!("{caller}: a poll hangs: {what}"),
            };
            assert!(
                paused < PATIENCE,
                "{caller}: gave up waiting: {what}; last seen: {seen:#?}"
            );
            // It may hold a connection or a lease that the condition depends on.
            drop(seen);
            let pause = (began.elapsed() / 16).clamp(PAUSE_MIN, PAUSE_MAX);
            let pause = pause.max((4 * polled.elapsed()).min(COSTLY_PAUSE_MAX));
            paused += pause;
            sleep(pause).await;
        }
    }
}

/// [`until`] for a condition that the calling line describes well enough.
#[track_caller]
pub fn eventually<O: Observation>(poll: impl AsyncFnMut() -> O) -> impl Future<Output = O::Found> {
    until("the condition on this line", poll)
}

/// Sleeps in short steps, of which a stall uses up only one.
async fn lose_patience() {
    for _ in 0..PATIENCE.as_millis() / PAUSE_MAX.as_millis() {
        sleep(PAUSE_MAX).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalls_do_not_use_up_the_patience() {
        let mut polls = 0;
        let found = eventually(async || {
            tokio::time::advance(2 * PATIENCE).await;
            polls += 1;
            check(polls, |polls| *polls == 100)
        });
        assert_eq!(found.await, 100);
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "gave up waiting: it is even; last seen: 7")]
    async fn a_failure_names_the_condition_and_the_last_value() {
        until("it is even", async || check(7, |n| n % 2 == 0)).await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "a poll hangs: it answers")]
    async fn a_poll_that_hangs_fails() {
        until("it answers", std::future::pending::<bool>).await;
    }
}

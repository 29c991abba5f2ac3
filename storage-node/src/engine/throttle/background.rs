//! How fast work behind the scenes may go: it gives way to requests.

use std::time::Duration;

use crate::engine::Engine;

/// Work that gives way does so for this long at a time, and looks so often: it still ends.
const WAY: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(50);

/// How moves go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Paced {
    /// In the time that they have beside clients.
    Moves,
    /// So many bytes a second at least whatever clients do, and without waiting for other moves.
    Repair(u64),
}

/// Bytes a second: while requests wait, and else. The default is without limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Throttle {
    /// While requests wait; none: not limited.
    pub(crate) busy: Option<u64>,
    /// Else.
    pub(crate) idle: Option<u64>,
    /// Whether it stops while requests wait, instead of going on at another rate.
    pub(crate) gives_way: bool,
}

impl Throttle {
    /// For how long to wait after so many bytes.
    pub(crate) fn pause(&self, bytes: u64, busy: bool) -> Duration {
        let rate = if busy { self.busy } else { self.idle };
        let Some(rate) = rate else {
            return Duration::ZERO;
        };
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(rate.max(1));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Waits after so many bytes.
    pub(crate) async fn spend(&self, engine: &Engine, bytes: u64) {
        let mut pause = self.pause(bytes, engine.is_busy());
        let clock = &engine.host().env.clock;
        if self.gives_way && engine.is_busy() {
            let begun = clock.now();
            while engine.is_busy() && clock.now().saturating_sub(begun) < WAY {
                clock.sleep(LOOK).await;
            }
            pause = self.pause(bytes, false);
        }
        if !pause.is_zero() {
            clock.sleep(pause).await;
        }
    }
}

impl Engine {
    /// Waits until so many bytes of moves may go onto or from this drive, but not longer than
    /// `most`, and not when the drive has failed. Returns whether they take of the time that moves
    /// have.
    pub(crate) async fn spend(&self, bytes: u64, paced: Paced, most: Duration) -> bool {
        let (clock, bounds) = (&self.host.env.clock, &self.host.pace);
        let begun = clock.now();
        let ticket = self.pacer.ask(begun, bytes, paced, bounds);
        loop {
            let now = clock.now();
            let (share, second) = self.host.share.wait();
            let share = share.filter(|_| !self.pacer.is_below(second, &ticket, bounds));
            let pause = self.pacer.wait(now, &ticket, bounds).max(share);
            let rest = most.saturating_sub(now.saturating_sub(begun));
            let Some(pause) = pause.filter(|_| !rest.is_zero()) else {
                return self.pacer.go(second, &ticket, bounds);
            };
            tokio::select! {
                () = clock.sleep(pause.min(rest)) => {}
                () = self.ended() => return false,
            }
        }
    }

    /// A client's request has been answered: what it took decides on the time that moves have.
    pub(crate) fn observe(&self, began: Duration, bytes: u64) {
        self.host.share.observe(began, bytes);
    }

    /// Bytes of moves that went onto or from this drive in the last second.
    pub(crate) fn pace(&self) -> u64 {
        self.pacer.rate(self.host.share.wait().1)
    }

    /// Whether requests wait for the drive, so that other work should give way.
    pub(crate) fn is_busy(&self) -> bool {
        let reads = self.reads.available_permits();
        let most = self.host.settings.drive_reads as usize;
        reads < most.div_ceil(2) || self.appends.is_loaded()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_follows_from_the_rate() {
        let throttle = Throttle {
            busy: Some(1000),
            idle: Some(10_000),
            gives_way: false,
        };
        assert_eq!(throttle.pause(500, true), Duration::from_millis(500));
        assert_eq!(throttle.pause(500, false), Duration::from_millis(50));
        assert_eq!(Throttle::default().pause(500, true), Duration::ZERO);
    }
}

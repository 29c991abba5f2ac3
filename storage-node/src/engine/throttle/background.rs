//! Rate limits that make background work yield to client requests.

use std::time::Duration;

use crate::engine::Engine;

/// Maximum time that work yields per step, so that it still finishes, and the polling interval.
const WAY: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(50);

/// The traffic class of a data transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrafficClass {
    /// Limited to the duty cycle of moves.
    Moves,
    /// Guaranteed this many bytes per second regardless of clients, and not queued behind moves.
    Repair(u64),
}

/// Rate limits in bytes per second. The default is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Throttle {
    /// The limit while client requests are waiting, if any.
    pub(crate) busy: Option<u64>,
    /// The limit otherwise, if any.
    pub(crate) idle: Option<u64>,
    /// Whether to pause while requests are waiting, instead of slowing down.
    pub(crate) gives_way: bool,
}

impl Throttle {
    /// Returns the delay owed for `bytes`.
    pub(crate) fn pause(&self, bytes: u64, busy: bool) -> Duration {
        let rate = if busy { self.busy } else { self.idle };
        let Some(rate) = rate else {
            return Duration::ZERO;
        };
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(rate.max(1));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Sleeps for the delay owed for `bytes`.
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
    /// Waits until `bytes` may move to or from this drive, for at most `most`, or until the drive
    /// fails. Returns whether the transfer counts against the duty cycle of moves.
    pub(crate) async fn spend(&self, bytes: u64, paced: TrafficClass, most: Duration) -> bool {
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

    /// Records a completed client request, which feeds the duty cycle of moves.
    pub(crate) fn observe(&self, began: Duration, bytes: u64) {
        self.host.share.observe(began, bytes);
    }

    /// Returns the bytes moved to or from this drive in the last second.
    pub(crate) fn pace(&self) -> u64 {
        self.pacer.rate(self.host.share.wait().1)
    }

    /// Whether client requests are waiting for the drive, so that background work should yield.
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

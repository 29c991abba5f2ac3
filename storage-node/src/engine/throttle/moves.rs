//! Per-drive rate limiting of moves. They stay below the configured ceiling and within their duty
//! cycle ([`super::duty_cycle`]), but may always proceed up to the floor.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_meta::api::tuning::Tuning;
use parking_lot::Mutex;

use super::background::TrafficClass;

/// Maximum single wait, so that changed settings take effect promptly.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Shorter waits are skipped.
const PAUSE_MIN: Duration = Duration::from_micros(100);
/// Cap on the backlog that cancelled steps can leave, in seconds at the ceiling rate.
const DEBT_SECONDS: f64 = 30.0;

/// The configured floor and ceiling, in bytes per second.
#[derive(Debug)]
pub(crate) struct PaceBounds {
    floor: AtomicU64,
    ceiling: AtomicU64,
}

impl Default for PaceBounds {
    fn default() -> Self {
        let tuning = Tuning::default();
        Self {
            floor: AtomicU64::new(tuning.pace_floor),
            ceiling: AtomicU64::new(tuning.pace_ceiling),
        }
    }
}

impl PaceBounds {
    /// Applies the operator's settings.
    pub(crate) fn set(&self, tuning: &Tuning) {
        self.floor.store(tuning.pace_floor, Ordering::Relaxed);
        self.ceiling.store(tuning.pace_ceiling, Ordering::Relaxed);
    }

    /// Returns the floor and ceiling of a traffic class. Repair has its own floor.
    fn get(&self, paced: TrafficClass) -> (u64, f64) {
        let floor = self.floor.load(Ordering::Relaxed).max(1);
        let floor = match paced {
            TrafficClass::Moves => floor,
            TrafficClass::Repair(least) => floor.max(least),
        };
        let ceiling = self.ceiling.load(Ordering::Relaxed).max(floor);
        (floor, ceiling as f64)
    }
}

/// The move rate limiter of one drive.
#[derive(Debug, Default)]
pub(crate) struct Pacer(Mutex<Pacing>);

#[derive(Debug, Default)]
struct Pacing {
    moves: Lane,
    repair: Lane,
    /// The current second, and the bytes moved in it and in the previous one.
    second: u64,
    went: u64,
    before: u64,
}

/// A FIFO leaky bucket.
#[derive(Debug, Default)]
struct Lane {
    /// Cumulative bytes requested, and cumulative bytes released as of time `at`.
    asked: f64,
    gone: f64,
    at: Duration,
    /// Bytes moved in the current second.
    went: u64,
    /// The first second whose floor is not used up by an earlier oversized step.
    even: u64,
}

impl Lane {
    /// Whether `bytes` fit in this second's floor. A larger step uses up the floor of as many
    /// seconds as it needs.
    const fn is_below(&self, second: u64, bytes: u64, floor: u64) -> bool {
        second >= self.even && (self.went == 0 || self.went.saturating_add(bytes) <= floor)
    }

    fn go_on(&mut self, now: Duration, rate: f64) {
        let time = now.saturating_sub(self.at).as_secs_f64();
        self.gone = (self.gone + time * rate).min(self.asked);
        self.at = self.at.max(now);
    }

    /// Queues `bytes` and returns their position in the lane.
    fn ask(&mut self, bytes: u64, rate: f64) -> f64 {
        self.gone = self.gone.max(self.asked - rate * DEBT_SECONDS);
        let begin = self.asked;
        self.asked += bytes as f64;
        begin
    }
}

/// A transfer's position in its lane.
#[derive(Debug)]
pub(crate) struct Ticket {
    begin: f64,
    bytes: u64,
    paced: TrafficClass,
}

impl Pacer {
    /// Queues a transfer. Moves share one lane per drive, and repair has another.
    pub(crate) fn ask(
        &self,
        now: Duration,
        bytes: u64,
        paced: TrafficClass,
        bounds: &PaceBounds,
    ) -> Ticket {
        let (_, ceiling) = bounds.get(paced);
        let mut pacing = self.0.lock();
        let lane = pacing.lane(paced);
        lane.go_on(now, ceiling);
        Ticket {
            begin: lane.ask(bytes, ceiling),
            bytes,
            paced,
        }
    }

    /// Returns the delay that the ceiling imposes before asking again, or `None` to proceed.
    pub(crate) fn wait(
        &self,
        now: Duration,
        ticket: &Ticket,
        bounds: &PaceBounds,
    ) -> Option<Duration> {
        let (_, ceiling) = bounds.get(ticket.paced);
        let mut pacing = self.0.lock();
        let lane = pacing.lane(ticket.paced);
        lane.go_on(now, ceiling);
        let left = (ticket.begin - lane.gone) / ceiling;
        let left = Duration::from_secs_f64(left.clamp(0.0, PAUSE_MAX.as_secs_f64()));
        (left >= PAUSE_MIN).then_some(left)
    }

    /// Whether a transfer fits in this second's floor, which exempts it from the duty cycle.
    pub(crate) fn is_below(&self, second: u64, ticket: &Ticket, bounds: &PaceBounds) -> bool {
        let (floor, _) = bounds.get(ticket.paced);
        let mut pacing = self.0.lock();
        pacing.turn_to(second);
        let lane = pacing.lane(ticket.paced);
        lane.is_below(second, ticket.bytes, floor)
    }

    /// Records a transfer. Returns whether it counts against the duty cycle, as everything does
    /// except repair within its floor.
    pub(crate) fn go(&self, second: u64, ticket: &Ticket, bounds: &PaceBounds) -> bool {
        let (floor, _) = bounds.get(ticket.paced);
        let mut pacing = self.0.lock();
        pacing.turn_to(second);
        let lane = pacing.lane(ticket.paced);
        let shares =
            ticket.paced == TrafficClass::Moves || !lane.is_below(second, ticket.bytes, floor);
        lane.went += ticket.bytes;
        if ticket.bytes > floor {
            lane.even = second.saturating_add(ticket.bytes.div_ceil(floor));
        }
        pacing.went += ticket.bytes;
        shares
    }

    /// Returns the bytes moved in the last full second.
    pub(crate) fn rate(&self, second: u64) -> u64 {
        let mut pacing = self.0.lock();
        pacing.turn_to(second);
        pacing.before
    }
}

impl Pacing {
    const fn lane(&mut self, paced: TrafficClass) -> &mut Lane {
        match paced {
            TrafficClass::Moves => &mut self.moves,
            TrafficClass::Repair(_) => &mut self.repair,
        }
    }

    fn turn_to(&mut self, second: u64) {
        if second == self.second {
            return;
        }
        if second < self.second {
            // The wall clock was set back.
            (self.moves.even, self.repair.even) = (0, 0);
        }
        let next = second == self.second.wrapping_add(1);
        self.before = if next { self.went } else { 0 };
        (self.second, self.went) = (second, 0);
        (self.moves.went, self.repair.went) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How long bytes that were asked for at a time wait in all, when nobody else comes.
    fn whole(pacer: &Pacer, bounds: &PaceBounds, ticket: &Ticket, asked: Duration) -> f64 {
        let mut now = asked;
        while let Some(wait) = pacer.wait(now, ticket, bounds) {
            now += wait;
        }
        (now - asked).as_secs_f64()
    }

    fn fixed(rate: u64) -> PaceBounds {
        let bounds = PaceBounds::default();
        bounds.set(&Tuning {
            pace_floor: rate,
            pace_ceiling: rate,
            ..Tuning::default()
        });
        bounds
    }

    #[test]
    fn bytes_of_all_moves_go_one_after_another_and_repair_waits_for_no_others() {
        let (pacer, bounds) = (Pacer::default(), fixed(8 << 20));
        let now = Duration::from_secs(100);
        let (moves, repair) = (TrafficClass::Moves, TrafficClass::Repair(64 << 20));
        let asked = [
            (8 << 20, moves, 0.0),
            (16 << 20, moves, 1.0),
            (8 << 20, repair, 0.0),
            (8 << 20, repair, 0.125),
            (8 << 20, moves, 3.0),
        ];
        let tickets = asked.map(|(bytes, paced, wait)| {
            let ticket = pacer.ask(now, bytes, paced, &bounds);
            (ticket, wait)
        });
        for (ticket, wait) in &tickets {
            let waited = whole(&pacer, &bounds, ticket, now);
            assert!((waited - wait).abs() < 0.01, "{ticket:?}: {waited}");
        }
    }

    #[test]
    fn what_was_given_up_at_a_tiny_rate_is_not_owed_for_ever() {
        let (pacer, bounds) = (Pacer::default(), fixed(100));
        let now = Duration::from_secs(100);
        for _ in 0..1000 {
            pacer.ask(now, 1 << 20, TrafficClass::Moves, &bounds);
        }
        bounds.set(&Tuning {
            pace_floor: 1 << 20,
            pace_ceiling: 1 << 20,
            ..Tuning::default()
        });
        let ticket = pacer.ask(now, 1 << 20, TrafficClass::Moves, &bounds);
        let wait = whole(&pacer, &bounds, &ticket, now);
        assert!((0.0..1.1).contains(&wait), "{wait}");
    }

    #[test]
    fn within_the_floor_of_each_second_bytes_wait_for_no_clients() {
        let (pacer, bounds) = (Pacer::default(), fixed(1 << 20));
        let now = Duration::from_secs(100);
        let ask = |paced| pacer.ask(now, 600 << 10, paced, &bounds);
        let first = ask(TrafficClass::Moves);
        assert!(pacer.is_below(7, &first, &bounds));
        pacer.go(7, &first, &bounds);
        assert!(!pacer.is_below(7, &ask(TrafficClass::Moves), &bounds));
        assert!(pacer.is_below(7, &ask(TrafficClass::Repair(64 << 20)), &bounds));
        assert!(pacer.is_below(8, &ask(TrafficClass::Moves), &bounds));
        assert_eq!((pacer.rate(8), pacer.rate(10)), (600 << 10, 0));
    }

    #[test]
    fn repair_beyond_its_floor_takes_of_the_time_that_moves_have() {
        let (pacer, bounds) = (Pacer::default(), fixed(1 << 20));
        let shares = |second, paced| {
            let ticket = pacer.ask(Duration::ZERO, 1 << 20, paced, &bounds);
            pacer.go(second, &ticket, &bounds)
        };
        let repairs = [7, 7, 7, 8].map(|second| shares(second, TrafficClass::Repair(2 << 20)));
        assert_eq!(repairs, [false, false, true, false]);
        assert!(shares(8, TrafficClass::Moves));
    }

    #[test]
    fn steps_larger_than_the_floor_have_it_too() {
        let (pacer, bounds) = (Pacer::default(), fixed(1 << 20));
        let ask = || {
            pacer.ask(
                Duration::from_secs(100),
                5 << 19,
                TrafficClass::Moves,
                &bounds,
            )
        };
        let go = |second| {
            let step = ask();
            let below = pacer.is_below(second, &step, &bounds);
            if below {
                pacer.go(second, &step, &bounds);
            }
            below
        };
        let went: Vec<u64> = (10..20).filter(|second| go(*second)).collect();
        assert_eq!(went, [10, 13, 16, 19]);
        assert!(go(2), "the clock was set back");
    }
}

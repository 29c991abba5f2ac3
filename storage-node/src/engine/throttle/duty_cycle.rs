//! The duty cycle of data moves while clients are active.
//!
//! Byte counts do not show what moves cost clients: the bottleneck may be the device, its syncs,
//! the CPU or the network. Each second therefore has two phases. In the active phase moves run at
//! full speed; in the quiet phase none starts. Comparing client progress in the two gives the
//! slowdown, whatever its cause. The active phase is then sized so that clients lose only the QoS
//! share of repair. By default they keep 80 % of their throughput, above the 70 % of promise P6.
//! Moves never starve: even if they stalled clients completely, they would get their share. They
//! get nearly all the time if clients barely notice them, and all of it without clients.
//!
//! Repair has its own rate floor, which comes at the expense of clients. Repair traffic above the
//! floor counts as a move.
//!
//! Periods follow the wall clock, so that nodes sharing a machine, device or client go quiet
//! together. Correctness does not depend on this: with clock skew, each node measures the cost of
//! its own moves.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_meta::api::qos::BuiltIn;
use enfilade_meta::env::Env;
use parking_lot::Mutex;

use crate::host::{Budget, Lease};

/// Length of both phases together.
const PERIOD: Duration = Duration::from_secs(1);
/// Maximum duty cycle while clients are active. Measurement needs a quiet phase.
const MOST: f64 = 0.9;
/// The prior for the client slowdown, and its weight in requests.
const ASSUMED: f64 = 2.5;
const ASSUMED_REQUESTS: f64 = 20.0;
/// Cap on the measured slowdown.
const SLOWEST: f64 = 20.0;
/// Cap on the overrun that later moves must pay back, in seconds.
const OVER_MAX: f64 = 3.0;
/// Decay factor per second. A ten-second-old sample has a third of its weight.
const FADES: f64 = 0.9;
/// The payload size whose cost roughly equals a request's fixed overhead.
const UNIT: f64 = 65_536.0;
/// Below `FEW` recent requests, clients count as idle. At most `MANY` count per second, so that
/// heavy load is forgotten as quickly as light load.
const FEW: f64 = 2.0;
const MANY: f64 = 8.0;
/// Client progress is measured for this long after a move step.
const MEASURED_FOR: Duration = Duration::from_secs(10);
/// Maximum periods that work without a byte count waits.
const TURNS: usize = 3;
/// Limit on the in-flight move bytes of every [`CROWD_DRIVES`] receiving drives while clients are
/// active. Started transfers spill into the quiet phase and must finish soon.
const CROWD: u64 = 1024 * 1024;
const CROWD_DRIVES: usize = 4;
/// A wait this long for the in-flight budget implies a hung drive. The budget is then bypassed for
/// `PASSED_BY`.
const HANGS: Duration = Duration::from_secs(30);
const PASSED_BY: Duration = Duration::from_secs(60);

/// Divides the time of a process between clients and moves.
pub(crate) struct DutyCycle {
    env: Env,
    seconds: Mutex<Schedule>,
    /// Requests bypass the schedule and its lock until this clock time, in microseconds.
    counted_until: AtomicU64,
    crowd: Budget,
    /// The multiple of [`CROWD`] that may be in flight.
    crowds: AtomicU64,
    /// The in-flight budget is bypassed until this time, because some steps are hung.
    passed_by: Mutex<Duration>,
}

/// A move step, in flight until dropped.
pub(crate) struct Step(Arc<DutyCycle>);

impl Drop for Step {
    fn drop(&mut self) {
        let now = self.0.env.clock.now();
        self.0.seconds.lock().end(now);
    }
}

impl DutyCycle {
    pub(crate) fn new(env: Env) -> Arc<Self> {
        Arc::new(Self {
            env,
            seconds: Mutex::default(),
            counted_until: AtomicU64::new(0),
            crowd: Budget::new(CROWD),
            crowds: AtomicU64::new(1),
            passed_by: Mutex::default(),
        })
    }

    /// Sets the percentage of their throughput that clients give up for moves.
    pub(crate) fn set_share(&self, percent: u8) {
        self.seconds.lock().share = f64::from(percent) / 100.0;
    }

    /// Sets the number of drives that receive moves.
    pub(crate) fn set_drives(&self, drives: usize) {
        let crowds = drives.div_ceil(CROWD_DRIVES).max(1) as u64;
        self.crowds.store(crowds, Ordering::Relaxed);
    }

    /// Records a completed client request.
    pub(crate) fn observe(&self, began: Duration, bytes: u64) {
        let clock = &self.env.clock;
        let now = clock.now();
        if now < Duration::from_micros(self.counted_until.load(Ordering::Relaxed)) {
            return;
        }
        let wall = clock.wall_ms();
        let mut seconds = self.seconds.lock();
        seconds.observe((now, wall), began, bytes);
        if let Some(until) = seconds.counted_until() {
            let until = u64::try_from(until.as_micros()).unwrap_or(0);
            self.counted_until.store(until, Ordering::Relaxed);
        }
    }

    /// Returns the delay before a step should ask again (`None` if it may start), and the current
    /// period number.
    pub(crate) fn wait(&self) -> (Option<Duration>, u64) {
        let clock = &self.env.clock;
        let (now, wall) = (clock.now(), clock.wall_ms());
        let mut seconds = self.seconds.lock();
        (seconds.wait(now, wall), seconds.number)
    }

    /// Reserves in-flight budget. Returns `None` if clients are idle or a hung drive holds the
    /// budget.
    pub(crate) async fn room(&self, bytes: u64) -> Option<Lease> {
        let clock = &self.env.clock;
        let alone = self.seconds.lock().part >= 1.0;
        if alone || clock.now() < *self.passed_by.lock() {
            return None;
        }
        let bytes = bytes.div_ceil(self.crowds.load(Ordering::Relaxed));
        tokio::select! {
            lease = self.crowd.lease(bytes) => Some(lease),
            () = clock.sleep(HANGS) => {
                *self.passed_by.lock() = clock.now() + PASSED_BY;
                None
            }
        }
    }

    /// Begins a step.
    pub(crate) fn begin(self: &Arc<Self>) -> Step {
        let clock = &self.env.clock;
        let (now, wall) = (clock.now(), clock.wall_ms());
        self.seconds.lock().begin(now, wall);
        Step(Arc::clone(self))
    }

    /// Waits for the active phase and begins a step, for work without a byte count.
    pub(crate) async fn turn(self: &Arc<Self>) -> Step {
        // Bound the wait: such work is short, and a request may depend on it.
        for _ in 0..TURNS {
            let Some(pause) = self.wait().0 else { break };
            self.env.clock.sleep(pause).await;
        }
        self.begin()
    }
}

/// Client progress in one phase.
#[derive(Debug, Default, Clone, Copy)]
struct PhaseStats {
    seconds: f64,
    /// Requests, weighted by size.
    units: f64,
    /// Requests that fell entirely within this phase, and their summed latency in seconds per unit.
    requests: f64,
    took: f64,
}

/// The active and the quiet phase.
type Parts = [PhaseStats; 2];

#[derive(Debug)]
struct Schedule {
    /// The current period's wall-clock number, and its start on the monotonic clock.
    number: u64,
    began: Duration,
    /// The duty cycle: the active fraction of the period.
    part: f64,
    /// The fraction of their throughput that clients give up.
    share: f64,
    /// Steps in flight, whether any ran in this period, and when the last one ended.
    steps: u32,
    moved: bool,
    ended: Duration,
    /// Whether this period records every request. Without recent moves, it only detects clients.
    measured: bool,
    /// Statistics of this period, and the decayed sum of earlier ones.
    now: Parts,
    past: Parts,
    /// Decayed count of recent requests.
    clients: f64,
    /// Seconds by which moves have overrun their active phase, since started steps run to
    /// completion.
    over: f64,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            number: 0,
            began: Duration::ZERO,
            part: 1.0,
            share: f64::from(BuiltIn::Repair.default_share()) / 100.0,
            steps: 0,
            moved: false,
            ended: Duration::ZERO,
            measured: true,
            now: Parts::default(),
            past: Parts::default(),
            clients: 0.0,
            over: 0.0,
        }
    }
}

impl Schedule {
    /// Returns the scheduled end of the active phase.
    fn first(&self) -> Duration {
        self.began + PERIOD.mul_f64(self.part)
    }

    /// Returns when the quiet phase began, or `None` while moves are active.
    fn still_since(&self, now: Duration) -> Option<Duration> {
        let since = self.first().max(self.ended);
        (self.steps == 0 && now >= since).then_some(since)
    }

    /// Returns when the last step ended in the period ending at `end`, or the period's start if
    /// there was no step.
    fn had(&self, end: Duration) -> Duration {
        match (self.moved, self.steps) {
            (false, _) => self.began,
            (true, 0) => self.ended.min(end),
            (true, _) => end,
        }
    }

    /// Starts a new period when the current one is over, even if the wall clock has stalled.
    fn look(&mut self, now: Duration, wall_ms: u64) {
        let period = u64::try_from(PERIOD.as_millis()).unwrap_or(1000);
        let number = wall_ms / period;
        if number == self.number && now < self.began + PERIOD * 2 {
            return;
        }
        let end = self.began + PERIOD;
        let passed = number.abs_diff(self.number).max(1);
        if self.moved && self.measured && passed == 1 {
            let still = self.still_since(end).unwrap_or(end).min(end);
            let first = still.saturating_sub(self.began).as_secs_f64();
            self.now[0].seconds = first;
            self.now[1].seconds = PERIOD.as_secs_f64() - first;
            for (past, now) in self.past.iter_mut().zip(self.now) {
                past.fade_into(now);
            }
        }
        let had = self.had(end).saturating_sub(self.began).as_secs_f64();
        self.over = (self.over + had - self.part).clamp(0.0, OVER_MAX);
        let fades = 0.5f64.powi(i32::try_from(passed).unwrap_or(i32::MAX));
        let requests = if passed == 1 {
            self.units().min(MANY)
        } else {
            0.0
        };
        self.clients = self.clients * fades + requests;
        self.now = Parts::default();
        self.moved = self.steps > 0;
        self.measured = self.moved || now < self.ended + MEASURED_FOR;
        self.number = number;
        self.began = now.saturating_sub(Duration::from_millis(wall_ms % period));
        self.part = self.wanted();
    }

    /// Returns the requests of this period, weighted by size.
    fn units(&self) -> f64 {
        self.now.iter().map(|done| done.units).sum()
    }

    /// Returns the end of this period if further requests in it would change nothing.
    fn counted_until(&self) -> Option<Duration> {
        (!self.measured && self.units() >= MANY).then(|| self.began + PERIOD)
    }

    /// Returns the target duty cycle.
    fn wanted(&self) -> f64 {
        if self.clients < FEW {
            return 1.0;
        }
        // Clients keep 1 - duty cycle * lost.
        let lost = 1.0 - 1.0 / self.slower();
        (self.share / lost.max(0.001)).min(MOST)
    }

    /// Estimates the factor by which moves slow clients down.
    fn slower(&self) -> f64 {
        let [beside, alone] = self.past;
        if alone.requests < 1.0 {
            return ASSUMED;
        }
        // NaN if no request fell entirely in the active phase; `max` then picks the other estimate.
        let took = (beside.took / beside.requests) / (alone.took / alone.requests);
        let done = (alone.units / alone.seconds) / (beside.units / beside.seconds);
        let slower = done.max(took).clamp(1.0, SLOWEST);
        (ASSUMED * ASSUMED_REQUESTS + slower * alone.requests) / (ASSUMED_REQUESTS + alone.requests)
    }

    fn observe(&mut self, (now, wall_ms): (Duration, u64), began: Duration, bytes: u64) {
        self.look(now, wall_ms);
        let units = 1.0 + bytes as f64 / UNIT;
        let still = self.still_since(now);
        let done = &mut self.now[usize::from(still.is_some())];
        done.units += units;
        if began >= still.unwrap_or(self.began) {
            done.requests += 1.0;
            done.took += now.saturating_sub(began).as_secs_f64() / units;
        }
    }

    fn wait(&mut self, now: Duration, wall_ms: u64) -> Option<Duration> {
        self.look(now, wall_ms);
        if self.part >= 1.0 {
            return None;
        }
        let part = PERIOD.as_secs_f64() * self.part;
        let last = self.began + Duration::from_secs_f64((part - self.over).max(0.0));
        let rest = (self.began + PERIOD).saturating_sub(now);
        (now >= last).then_some(rest.max(Duration::from_millis(1)))
    }

    fn begin(&mut self, now: Duration, wall_ms: u64) {
        self.look(now, wall_ms);
        self.steps += 1;
        self.moved = true;
    }

    fn end(&mut self, now: Duration) {
        self.steps = self.steps.saturating_sub(1);
        self.ended = now;
    }
}

impl PhaseStats {
    fn fade_into(&mut self, now: Self) {
        let add = |past: &mut f64, now: f64| *past = *past * FADES + now;
        add(&mut self.seconds, now.seconds);
        add(&mut self.units, now.units);
        add(&mut self.requests, now.requests);
        add(&mut self.took, now.took);
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::testing::TestClock;

    use super::*;

    /// What clients keep of their throughput, and the part of the time in which moves go, when
    /// moves make `clients`, who ask as soon as they are answered, so many times slower. Steps take
    /// `step` milliseconds.
    fn run(clients: usize, slower: f64, step: u64) -> (f64, f64) {
        run_with(Schedule::default(), clients, slower, step)
    }

    fn run_with(mut seconds: Schedule, clients: usize, slower: f64, step: u64) -> (f64, f64) {
        const ALONE: f64 = 8.0;
        let at = Duration::from_millis;
        let mut asked = vec![(0u64, ALONE); clients];
        let (mut answers, mut moving, mut ends) = (0u32, 0u32, None::<u64>);
        let (first, last) = (20_000, 80_000);
        for ms in 0..last {
            let (now, wall) = (at(ms), 1_700_000_000_000 + ms);
            if ends.is_some_and(|end| end <= ms) {
                seconds.end(now);
                ends = None;
            }
            if ends.is_none() && seconds.wait(now, wall).is_none() {
                seconds.begin(now, wall);
                ends = Some(ms + step);
            }
            let speed = if ends.is_some() { 1.0 / slower } else { 1.0 };
            for (began, left) in &mut asked {
                *left -= speed;
                if *left <= 0.0 {
                    seconds.observe((now, wall), at(*began), 4096);
                    answers += u32::from(ms >= first);
                    (*began, *left) = (ms, ALONE);
                }
            }
            moving += u32::from(ms >= first && ends.is_some());
        }
        let time = (last - first) as f64;
        let all = time / ALONE * clients as f64;
        (f64::from(answers) / all, f64::from(moving) / time)
    }

    #[test]
    fn clients_keep_more_than_seventy_percent_whatever_moves_cost_and_moves_get_the_rest() {
        for (slower, least) in [
            (1.1, 0.7),
            (1.5, 0.45),
            (2.0, 0.3),
            (4.0, 0.2),
            (100.0, 0.1),
        ] {
            for step in [5, 40] {
                let (kept, moving) = run(6, slower, step);
                assert!(kept > 0.74, "{slower} {step}: {kept} {moving}");
                assert!(moving > least, "{slower} {step}: {kept} {moving}");
            }
        }
    }

    #[test]
    fn the_share_of_repair_sets_what_clients_give_up() {
        for share in [0.05, 0.5] {
            let schedule = Schedule {
                share,
                ..Schedule::default()
            };
            let (kept, moving) = run_with(schedule, 6, 4.0, 5);
            assert!((1.0 - kept - share).abs() < share * 0.4, "{share}: {kept}");
            assert!(moving >= share, "{share}: {moving}");
        }
    }

    #[test]
    fn without_clients_moves_have_all_of_the_time() {
        let (_, moving) = run(0, 2.0, 5);
        assert!(moving > 0.99, "{moving}");
        // Also soon after the last one has gone.
        let (mut seconds, at) = (Schedule::default(), Duration::from_millis);
        for ms in 0..5000 {
            seconds.observe((at(ms), ms), at(ms), 0);
        }
        let mut last = |second: u64| {
            let ms = second * 1000 + 999;
            seconds.wait(at(ms), ms).is_none()
        };
        let alone: Vec<bool> = (5..10).map(&mut last).collect();
        assert!(!alone[0] && alone[4], "{alone:?}");
        assert!(last(25));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_take_the_lock_a_few_times_a_second_unless_data_moves() {
        let share = DutyCycle::new(TestClock::at(0).env(1));
        let recorded = async || {
            tokio::time::sleep(PERIOD).await;
            (0..1000).for_each(|_| share.observe(share.env.clock.now(), 0));
            share.seconds.lock().units()
        };
        tokio::time::sleep(MEASURED_FOR).await;
        assert_eq!([recorded().await, recorded().await], [MANY; 2]);
        assert!(share.seconds.lock().part < 1.0, "clients are noticed");
        drop(share.begin());
        assert_eq!(recorded().await, 1000.0);
        tokio::time::sleep(MEASURED_FOR).await;
        assert_eq!(recorded().await, MANY);
    }

    #[tokio::test(start_paused = true)]
    async fn a_drive_that_hangs_holds_up_the_steps_of_others_once() {
        let share = DutyCycle::new(TestClock::at(0).env(1));
        for _ in 0..3 {
            for _ in 0..20 {
                share.observe(share.env.clock.now(), 0);
            }
            tokio::time::sleep(PERIOD).await;
        }
        let hangs = share.room(CROWD).await;
        assert!(hangs.is_some());
        let began = share.env.clock.now();
        for _ in 0..100 {
            assert!(share.room(4096).await.is_none());
        }
        assert!(share.env.clock.now() - began < HANGS + PERIOD);
        drop(hangs);
        share.observe(share.env.clock.now(), 0);
        tokio::time::sleep(PASSED_BY).await;
        assert_eq!(share.crowd.leased(), 0);
    }

    #[test]
    fn a_clock_that_jumps_or_stands_still_holds_nobody_for_long() {
        let (mut seconds, at) = (Schedule::default(), Duration::from_millis);
        for ms in 0..3000 {
            seconds.observe((at(ms), 1_000_000 + ms), at(ms), 0);
        }
        for wall in [1_001_950, 1_000_500, 500, 7_000_950] {
            let wait = seconds.wait(at(3000), wall);
            assert!(wait.unwrap_or_default() <= PERIOD, "{wall}: {wait:?}");
        }
        let mut still = 3000..6000;
        assert!(still.any(|ms| seconds.wait(at(ms), 7_000_950).is_none()));
    }
}

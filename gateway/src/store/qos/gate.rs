//! A token bucket with a first-in, first-out queue, whose rate may change while callers wait.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

/// An idle gate saves up tokens for this many seconds.
const BURST_SECONDS: f64 = 0.25;

/// The bounds of one sleep. The longest bounds the delay with which a new rate takes effect.
const PAUSE_MIN: f64 = 0.001;
const PAUSE_MAX: f64 = 0.1;

/// One tenant's use of one resource on this gateway. Without a rate, it only measures.
#[derive(Debug, Default)]
pub(super) struct Gate(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    rate: Option<f64>,
    /// All tokens that callers have asked for, and all that were issued up to the time `at`.
    asked: f64,
    issued: f64,
    at: Duration,
    /// The tickets that have not passed.
    waiters: usize,
    /// The tokens of abandoned tickets, by the bits of their positions, which are not negative.
    /// They are skipped when their turn comes, so that earlier tickets gain nothing.
    gaps: BTreeMap<u64, f64>,
    usage: Usage,
}

/// The activity of a gate since it was last measured.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Usage {
    pub(super) tokens: f64,
    pub(super) is_held: bool,
}

/// A place in the queue. Dropping it before it has passed returns its tokens.
#[derive(Debug)]
pub(super) struct Ticket<'a> {
    gate: &'a Gate,
    /// The ticket passes once the tokens of all earlier tickets have been issued.
    position: f64,
    tokens: f64,
    has_passed: bool,
}

impl State {
    fn advance(&mut self, now: Duration) {
        let seconds = now.saturating_sub(self.at).as_secs_f64();
        self.at = self.at.max(now);
        self.issued += self.rate.map_or(f64::INFINITY, |rate| seconds * rate);
        while let Some(gap) = self.gaps.first_entry()
            && (self.waiters == 0 || f64::from_bits(*gap.key()) <= self.issued)
        {
            self.issued += gap.remove();
        }
        let burst = self.rate.unwrap_or_default() * BURST_SECONDS;
        self.issued = self.issued.min(self.asked + burst);
        if self.waiters == 0 {
            // Small totals keep their precision.
            (self.asked, self.issued) = (0.0, self.issued - self.asked);
        }
    }
}

impl Gate {
    /// Sets the tokens per second; `None` lets everything pass.
    pub(super) fn set_rate(&self, rate: Option<f64>, now: Duration) {
        let mut state = self.0.lock();
        state.advance(now);
        state.rate = rate;
    }

    /// The rate, if there is one, and the number of callers that wait.
    pub(super) fn load(&self) -> Option<(f64, usize)> {
        let state = self.0.lock();
        state.rate.map(|rate| (rate, state.waiters))
    }

    /// Joins the queue.
    pub(super) fn ask(&self, tokens: f64, now: Duration) -> Ticket<'_> {
        let mut state = self.0.lock();
        state.advance(now);
        let position = state.asked;
        state.asked += tokens;
        state.waiters += 1;
        Ticket {
            gate: self,
            position,
            tokens,
            has_passed: false,
        }
    }

    /// Returns tokens that were granted and not used.
    pub(super) fn refund(&self, tokens: f64) {
        let mut state = self.0.lock();
        state.issued += tokens;
        state.usage.tokens -= tokens;
    }

    /// Returns the activity since the last call.
    pub(super) fn take_usage(&self) -> Usage {
        let mut state = self.0.lock();
        let usage = std::mem::take(&mut state.usage);
        // A refund of earlier tokens offsets later ones.
        state.usage.tokens = usage.tokens.min(0.0);
        Usage {
            tokens: usage.tokens.max(0.0),
            ..usage
        }
    }
}

impl Ticket<'_> {
    /// Passes the gate, or returns how long to sleep before the next attempt.
    pub(super) fn try_pass(&mut self, now: Duration) -> Result<(), Duration> {
        let mut state = self.gate.0.lock();
        state.advance(now);
        let missing = self.position - state.issued;
        if let Some(rate) = state.rate.filter(|_| missing > 0.0) {
            state.usage.is_held = true;
            let seconds = (missing / rate).clamp(PAUSE_MIN, PAUSE_MAX);
            return Err(Duration::from_secs_f64(seconds));
        }
        state.usage.tokens += self.tokens;
        state.waiters -= 1;
        self.has_passed = true;
        Ok(())
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if !self.has_passed {
            let mut state = self.gate.0.lock();
            state.waiters -= 1;
            if self.position + self.tokens >= state.asked {
                state.asked = self.position;
            } else {
                state.gaps.insert(self.position.to_bits(), self.tokens);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abandoned_ticket_advances_only_those_behind_it() {
        let (gate, at) = (Gate::default(), Duration::from_secs);
        gate.set_rate(Some(1.0), at(0));
        let [mut first, mut second, third, mut fourth] = [(); 4].map(|()| gate.ask(1.0, at(0)));
        assert!(first.try_pass(at(0)).is_ok());
        drop(third);
        (0..100).for_each(|_| drop(gate.ask(1.0, at(0))));
        assert!(second.try_pass(at(0)).is_err());
        assert!(second.try_pass(at(1)).is_ok() && fourth.try_pass(at(1)).is_err());
        assert!(fourth.try_pass(at(2)).is_ok());
        assert!(gate.ask(1.0, at(2)).try_pass(at(2)).is_err());
        assert!(gate.ask(1.0, at(3)).try_pass(at(3)).is_ok());
        assert_eq!(gate.take_usage().tokens, 4.0);
    }
}

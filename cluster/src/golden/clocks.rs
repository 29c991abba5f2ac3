//! Pinned bytes of the readings of clocks (level 4).

use super::Lines;
use crate::api::clocks::ClockReading;
use crate::api::level::Level;
use crate::call::{Answer, Call};

#[test]
fn the_calls_about_clocks_stay_as_they_are() {
    let mut lines = Lines::default();
    for (name, call) in [("clock", Call::Clock), ("agreed-time", Call::AgreedTime)] {
        assert_eq!(call.since(), Level::FOURTH);
        lines.add(name, &call);
    }
    let reading = ClockReading {
        wall_ms: 2,
        trusted_ms: Some(1),
    };
    lines.add("clock-answer", &Answer::Clock(reading));
    lines.add("agreed-time-answer", &Answer::AgreedTime(3));
    lines.compare("level4-clocks.txt");
}

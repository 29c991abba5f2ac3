//! Pinned bytes of the readings of clocks (level 4), and of the trusted time (level 5).

use enfilade_meta::api::clocks::{ClockReading, TrustedTime, trusted_key};
use enfilade_meta::api::command::GroupTime;
use enfilade_meta::call::{Answer, Call};

use super::Lines;

#[test]
fn the_calls_about_clocks_stay_as_they_are() {
    let mut lines = Lines::default();
    for (name, call) in [("clock", Call::Clock), ("agreed-time", Call::AgreedTime)] {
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

#[test]
fn the_trusted_time_stays_as_it_is() {
    let mut lines = Lines::default();
    let time = TrustedTime {
        ms: 300,
        root_time: GroupTime(2),
        is_after_stop: true,
    };
    lines.add("key", &trusted_key());
    lines.add("trusted-time", &time);
    lines.compare("level5-clocks.txt");
}

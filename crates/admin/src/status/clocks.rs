//! Clocks that deviate from the time by which the cluster erases data (PROTOCOLS 3).

use enfilade_host::plural::duration;
use enfilade_meta::api::clocks::{DEVIATION_MAX, TrustedTime, agreed_ms, trusted_key};
use enfilade_meta::api::encoding::decode;
use enfilade_placement::PartitionId;

use super::verdict::enclosure_subject;
use super::{Facts, codes};
use crate::model::WrongClock;
use crate::model::health::Finding;

pub(super) fn wrong(facts: &Facts) -> Vec<WrongClock> {
    let voters = facts.view.replicas_of(PartitionId::ROOT);
    let Some(agreed_ms) = agreed_ms(&facts.clocks, voters) else {
        return Vec::new();
    };
    let all = facts.clocks.iter().map(|(id, reading)| WrongClock {
        enclosure: id.get(),
        ahead_seconds: reading.wall_ms.wrapping_sub(agreed_ms).cast_signed() / 1000,
        jumped: reading.has_jumped(),
    });
    all.filter(|clock| clock.ahead_seconds.unsigned_abs() > DEVIATION_MAX.as_secs())
        .collect()
}

/// Whether the jump that awaits confirmation was seen while the replica ran. Otherwise a long stop
/// may explain it. Below level 5, nothing tells the two apart.
fn has_jumped_running(facts: &Facts) -> bool {
    let document = facts.documents.get(&trusted_key());
    let time = document.and_then(|it| decode::<TrustedTime>(&it.body).ok());
    time.is_some_and(|time| !time.is_after_stop)
}

/// A date that a long stop explains is only a warning: the cluster has no fault, and erases late.
pub(super) fn finding(clock: &WrongClock, facts: &Facts) -> Finding {
    let id = clock.enclosure;
    let subject = enclosure_subject(id);
    let by = duration(clock.ahead_seconds.unsigned_abs());
    let side = match clock.ahead_seconds > 0 {
        true => "ahead of",
        false => "behind",
    };
    let confirm = "correct the clock, or run `enfilade cluster confirm-clock` if it is right";
    match clock.jumped {
        true if has_jumped_running(facts) => codes::WRONG_CLOCK.of(subject, format!(
            "the clock of enclosure {id} has jumped ahead by {by}, and expiry and retention do not \
             follow it: {confirm}"
        )),
        true => codes::CLOCK_UNCONFIRMED.of(subject, format!(
            "enclosure {id} has a date {by} after the last one that the cluster trusted, and \
             expiry and retention count no stop of over four days: {confirm}"
        )),
        false => codes::WRONG_CLOCK.of(subject, format!(
            "the clock of enclosure {id} is {by} {side} the time that most metadata replicas show: \
             run a time service on every host; see `enfilade doctor`"
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use enfilade_meta::api::clocks::ClockReading;
    use enfilade_meta::api::document::Document;
    use enfilade_meta::api::encoding::encode;
    use enfilade_placement::EnclosureId;

    use super::*;
    use crate::model::health::Severity;

    /// The reasons for clocks that are given as (shown, trusted) hours.
    fn reasons(voters: u32, clocks: &[(u64, u64)]) -> Vec<String> {
        let mut facts = Facts::default();
        facts.view.replicas.root = (1..=voters).map(EnclosureId::new).collect();
        for (id, (wall, trusted)) in (1..).zip(clocks) {
            let reading = ClockReading {
                wall_ms: wall * 3_600_000 + u64::from(id),
                trusted_ms: Some(trusted * 3_600_000 + u64::from(id)),
            };
            facts.clocks.insert(EnclosureId::new(id), reading);
        }
        let wrong = wrong(&facts);
        wrong
            .iter()
            .map(|clock| finding(clock, &facts).problem)
            .collect()
    }

    #[test]
    fn only_deviating_clocks_are_named_and_a_jump_asks_for_confirmation() {
        assert!(reasons(3, &[(9, 9); 3]).is_empty());
        let found = reasons(3, &[(9, 9), (60, 60), (9, 9), (1, 1)]);
        assert_eq!(found.len(), 2);
        assert!(
            found[0].contains("enclosure 2 is 2 d 2 h ahead of"),
            "{found:?}"
        );
        assert!(
            found[1].contains("enclosure 4 is 7 h 59 min behind"),
            "{found:?}"
        );
        assert!(reasons(1, &[(60, 9)])[0].contains("confirm-clock"));
    }

    #[test]
    fn a_long_stop_is_told_from_a_jump() {
        let clock = WrongClock {
            enclosure: 1,
            ahead_seconds: 5 * 86_400,
            jumped: true,
        };
        for (is_after_stop, code, severity) in [
            (Some(true), "clock_unconfirmed", Severity::Warning),
            (None, "clock_unconfirmed", Severity::Warning),
            (Some(false), "wrong_clock", Severity::Failure),
        ] {
            let documents = is_after_stop.map(|is_after_stop| {
                let time = TrustedTime {
                    is_after_stop,
                    ..TrustedTime::default()
                };
                let body = encode(&time).into();
                (trusted_key(), Document { revision: 1, body })
            });
            let facts = Facts {
                documents: Arc::new(documents.into_iter().collect()),
                ..Facts::default()
            };
            let found = finding(&clock, &facts);
            assert_eq!((found.code.as_str(), found.severity), (code, severity));
            assert!(found.problem.contains("`enfilade cluster confirm-clock`"));
        }
    }
}

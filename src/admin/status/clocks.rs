//! Clocks that deviate from the time by which the cluster erases data (PROTOCOLS 3).

use enfilade_core::api::clocks::{DEVIATION_MAX, agreed_ms};
use enfilade_placement::PartitionId;

use super::{Facts, duration};
use crate::model::WrongClock;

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

pub(super) fn reason(clock: &WrongClock) -> String {
    let id = clock.enclosure;
    let by = duration(clock.ahead_seconds.unsigned_abs());
    let side = match clock.ahead_seconds > 0 {
        true => "ahead of",
        false => "behind",
    };
    match clock.jumped {
        true => format!(
            "the clock of enclosure {id} has jumped ahead by {by}, and expiry and retention do not \
             follow it: correct the clock, or run `enfilade cluster confirm-clock` if it is right"
        ),
        false => format!(
            "the clock of enclosure {id} is {by} {side} the time that most metadata replicas show: \
             run a time service on every host; see `enfilade doctor`"
        ),
    }
}

#[cfg(test)]
mod tests {
    use enfilade_core::api::clocks::ClockReading;
    use enfilade_placement::EnclosureId;

    use super::*;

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
        wrong(&facts).iter().map(reason).collect()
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
}

//! Tells a drive that was moved here from a copy of one that another enclosure still serves
//! (PROTOCOLS 26). Their superblocks are the same, so only that enclosure's reports can decide.

use std::time::Duration;

use enfilade_meta::api::heartbeat::DriveReport;
use enfilade_placement::{DriveId, EnclosureId, EnclosureState, Generation};

use super::attach::AttachError;
use crate::agent::Context;

/// The number of probe intervals within which a node reports that a drive has left it, or attaches
/// its drives again after a start.
const PROBES_AWAITED: u32 = 3;

/// The wait for the enclosure that a drive is attached to. It lasts while the drive stays here.
#[derive(Debug, Clone, Copy)]
pub(super) struct Contest {
    since: Duration,
    /// Whether that enclosure has gone on serving the drive. Its silence then proves nothing.
    is_copy: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Moved,
    Undecided,
    Copy,
}

impl Contest {
    const fn new(since: Duration) -> Self {
        Self {
            since,
            is_copy: false,
        }
    }

    /// Judges by the other enclosure's latest `report` on the drive.
    fn judge(&mut self, report: Option<&DriveReport>, now: Duration, grace: Duration) -> Verdict {
        let waited = now.saturating_sub(self.since);
        let silence = match report {
            Some(report) if !report.beat.state.is_served() => return Verdict::Moved,
            Some(report) => report.age,
            None => waited,
        };
        self.is_copy |= waited >= silence + grace;
        if self.is_copy {
            Verdict::Copy
        } else if silence >= grace {
            Verdict::Moved
        } else {
            Verdict::Undecided
        }
    }
}

/// The other enclosure that would lose the drive if this node attached it. The root group refuses
/// any other generation by itself.
fn holder(context: &Context, drive: DriveId, generation: Generation) -> Option<EnclosureId> {
    let view = context.view();
    let known = view.topology.drives.get(&drive)?;
    let enclosure = view.topology.enclosures.get(&known.enclosure);
    let is_out = enclosure.is_some_and(|it| it.state == EnclosureState::Out);
    let is_elsewhere = known.enclosure != context.node.identity().enclosure;
    (is_elsewhere && known.generation == generation && !is_out).then_some(known.enclosure)
}

/// Succeeds if attaching the drive takes it from no enclosure that serves it. After an error, pass
/// the same `contest` again for as long as the drive stays.
pub(super) async fn check(
    context: &Context,
    drive: DriveId,
    generation: Generation,
    contest: &mut Option<Contest>,
) -> Result<(), AttachError> {
    let Some(holder) = holder(context, drive, generation) else {
        return Ok(());
    };
    let contest = contest.get_or_insert_with(|| Contest::new(context.now()));
    let reports = context.metadata.drive_reports().await?;
    let is_holders = |it: &&DriveReport| it.enclosure == holder && it.beat.drive == drive;
    let grace = context.node.host().settings.probe_interval * PROBES_AWAITED;
    match contest.judge(reports.iter().find(is_holders), context.now(), grace) {
        Verdict::Moved => Ok(()),
        Verdict::Undecided => Err(AttachError::Unreleased(holder)),
        Verdict::Copy => Err(AttachError::ServedElsewhere(holder)),
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::api::heartbeat::DriveHeartbeat;
    use enfilade_placement::DriveState::{self, Failing, Gone, Healthy};

    use super::Verdict::{Copy, Moved, Undecided};
    use super::*;

    /// The verdicts at some seconds, each after a report with a state and an age.
    fn verdicts(steps: &[(u64, Option<(DriveState, u64)>)]) -> Vec<Verdict> {
        let seconds = Duration::from_secs;
        let mut contest = Contest::new(Duration::ZERO);
        let report = |(state, age)| DriveReport {
            enclosure: EnclosureId::new(1),
            age: seconds(age),
            beat: DriveHeartbeat::new(DriveId::new(1), state, 0, 0),
        };
        let judge = |(now, heard): &(u64, Option<(DriveState, u64)>)| {
            contest.judge(heard.map(report).as_ref(), seconds(*now), seconds(15))
        };
        steps.iter().map(judge).collect()
    }

    #[test]
    fn a_drive_has_moved_once_its_enclosure_misses_it_or_is_silent() {
        for last in [(Gone, 0), (Failing, 0), (Healthy, 15)] {
            let steps = [(0, Some((Healthy, 0))), (15, Some(last))];
            assert_eq!(verdicts(&steps), [Undecided, Moved]);
        }
        assert_eq!(verdicts(&[(0, Some((Healthy, 600)))]), [Moved]);
        assert_eq!(verdicts(&[(14, None), (15, None)]), [Undecided, Moved]);
    }

    #[test]
    fn a_copy_stays_refused_through_an_election_or_an_outage_of_the_original() {
        let steps = [
            (14, Some((Healthy, 0))),
            (16, Some((Healthy, 1))),
            (20, None),
            (400, Some((Healthy, 300))),
        ];
        assert_eq!(verdicts(&steps), [Undecided, Copy, Copy, Copy]);
    }
}

//! How recently the metadata replicas have saved their changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_cluster::backup::Revisions;
use enfilade_host::transport::Transport;
use enfilade_meta::api::root::RootView;
use enfilade_placement::{EnclosureId, EnclosureState};
use enfilade_recovery::progress::{Changes, groups, local};

use super::report_of;

/// The progress of the whole cluster; `None` if no replica saves changes.
pub(super) async fn of_cluster(view: &RootView, transport: &Transport) -> Option<Changes> {
    let ask = async |id: EnclosureId| {
        if let Some(changes) = local(id) {
            return Some((id, changes));
        }
        let enclosure = view.topology.enclosures.get(&id);
        enclosure.filter(|one| one.state < EnclosureState::Down)?;
        Some((id, report_of(view, transport, id).await?.changes?))
    };
    let hosts = BTreeSet::from_iter(groups(view).flatten().copied());
    let answers = futures::future::join_all(hosts.into_iter().map(&ask)).await;
    combine(
        groups(view),
        &view.replicas.root,
        &answers.into_iter().flatten().collect(),
    )
}

/// Every majority of a group's replicas includes one that has each acknowledged change.
fn combine<'a>(
    groups: impl Iterator<Item = &'a [EnclosureId]>,
    root: &[EnclosureId],
    answers: &BTreeMap<EnclosureId, Changes>,
) -> Option<Changes> {
    let age = |hosts: &[EnclosureId]| {
        let mut ages = Vec::from_iter(hosts.iter().filter_map(|id| answers.get(id)?.age_ms));
        ages.sort_unstable();
        ages.get(hosts.len() / 2).copied()
    };
    let ages: Option<Vec<u64>> = groups.map(age).collect();
    let of_root = root.iter().filter_map(|id| answers.get(id));
    let mut saved = Vec::from_iter(of_root.map(|one| one.revisions.saved));
    saved.sort_unstable();
    let revisions = Revisions {
        needed: answers.values().map(|one| one.revisions.needed).max()?,
        saved: saved.into_iter().nth_back(root.len() / 2).unwrap_or(0),
    };
    Some(Changes {
        age_ms: ages.and_then(|ages| ages.into_iter().max()),
        revisions,
        overdue: answers.values().any(|one| one.overdue),
        tier_overdue: answers.values().any(|one| one.tier_overdue),
        // Each is a lower bound. A process that has just started knows of no earlier shortage.
        undo_seconds: answers.values().map(|one| one.undo_seconds).max()?,
    })
}

/// The newest saved state that a restore would use: the root group has saved its revision too.
#[derive(Default)]
pub(crate) struct Restorable {
    /// The progress that waits for the root group, and when it was requested.
    waiting: Option<(Changes, Duration)>,
    confirmed: Option<(Changes, Duration)>,
}

impl Restorable {
    /// Its age, given the progress that was requested at `asked` and has arrived by `now`.
    pub(super) fn age_ms(&mut self, new: Changes, asked: Duration, now: Duration) -> Option<u64> {
        let (age_ms, Revisions { needed, saved }) = (new.age_ms?, new.revisions);
        if needed <= saved {
            (self.waiting, self.confirmed) = (None, Some((new, asked)));
            return Some(age_ms);
        }
        let reached = self.waiting.take_if(|old| old.0.revisions.needed <= saved);
        self.confirmed = reached.or(self.confirmed);
        // An older revision stays, or a root state that keeps changing would confirm nothing.
        self.waiting.take_if(|old| old.0.revisions.needed >= needed);
        self.waiting.get_or_insert((new, asked));
        let (old, since) = self.confirmed?;
        let passed_ms = u64::try_from(now.saturating_sub(since).as_millis()).ok()?;
        old.age_ms?.checked_add(passed_ms + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_count_once_a_majority_of_root_has_saved_their_revision() {
        let (root, mut restorable) = ([1, 2, 3].map(EnclosureId::new), Restorable::default());
        for (second, needed, saved, expected) in [
            (0, 5, [5, 4, 4], None),
            (1, 6, [6, 4, 4], None),
            (2, 7, [6, 5, 4], Some(2101)),
            (3, 8, [8, 6, 6], Some(3101)),
            (4, 9, [8, 6, 7], Some(2101)),
            (5, 9, [9, 6, 9], Some(100)),
        ] {
            let answers = saved.map(|saved| Changes {
                age_ms: Some(100),
                revisions: Revisions { needed, saved },
                overdue: false,
                tier_overdue: false,
                undo_seconds: 0,
            });
            let answers = root.into_iter().zip(answers).collect();
            let all = combine([&root[..]].into_iter(), &root, &answers).unwrap();
            let now = Duration::from_secs(second);
            assert_eq!(restorable.age_ms(all, now, now), expected, "{second}");
        }
    }

    #[test]
    fn the_age_is_that_of_the_oldest_majority() {
        let groups = [[1, 2, 3], [3, 4, 5]].map(|hosts| hosts.map(EnclosureId::new));
        let age = |ages: &[(u32, u64)]| {
            let answer = |&(id, age_ms): &(u32, u64)| {
                let changes = Changes {
                    age_ms: Some(age_ms),
                    revisions: Revisions::default(),
                    overdue: false,
                    tier_overdue: false,
                    undo_seconds: 0,
                };
                (EnclosureId::new(id), changes)
            };
            let answers = ages.iter().map(answer).collect();
            combine(groups.iter().map(|hosts| &hosts[..]), &groups[0], &answers)?.age_ms
        };
        assert_eq!(age(&[(1, 1), (2, 900), (3, 3), (4, 5)]), Some(5));
        assert_eq!(age(&[(1, 1), (2, 900), (4, 5), (5, 2)]), Some(900));
        assert_eq!(age(&[(1, 1), (2, 1), (3, 1)]), None);
    }
}

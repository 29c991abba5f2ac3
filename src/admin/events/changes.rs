//! Derives events from the differences between two root states.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_core::api::moves::Subject;
use enfilade_core::api::root::RootView;
use enfilade_host::hardware::warnings;
use enfilade_placement::{Drive, DriveId, DriveState, Enclosure, EnclosureState};
use tokio::time::timeout;

use crate::api::routes::Admin;
use crate::hardware::Inventory;
use crate::model::events::EventSeverity::{Error, Info, Warning};
use crate::model::events::{Event, EventSeverity};
use crate::status::word;

/// The time for fetching the details of a change. Without them, it is still recorded.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(2);

/// The current conditions of a subject, by the text that is recorded when each ends.
type Conditions = BTreeMap<&'static str, (EventSeverity, String)>;

/// The end of the condition that every drive and enclosure has.
const REMOVED: &str = "was removed";

/// The cluster at one revision.
#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) view: Arc<RootView>,
    /// With the revision of its documents.
    pub(super) inventory: (u64, Arc<Inventory>),
    /// The causes that nodes give for the states of their drives.
    pub(super) reasons: BTreeMap<DriveId, String>,
}

impl Snapshot {
    pub(super) async fn take(admin: &Admin, view: Arc<RootView>, last: Option<&Self>) -> Self {
        let mut inventory = last.map(|it| it.inventory.clone()).unwrap_or_default();
        let mut reasons = BTreeMap::new();
        let details = async {
            let documents = admin.documents()?.refresh().await?;
            if documents.revision() != inventory.0 {
                inventory = (documents.revision(), Arc::new(Inventory::new(&documents)));
            }
            if last.is_some_and(|last| last.view.topology.drives != view.topology.drives) {
                let reports = admin.metadata()?.drive_reports().await?.into_iter();
                reasons.extend(reports.map(|one| (one.beat.drive, one.beat.reason)));
            }
            anyhow::Ok(())
        };
        let _ = timeout(DETAILS_TIMEOUT, details).await;
        Self {
            view,
            inventory,
            reasons,
        }
    }

    /// The events that lead from `old` to this snapshot.
    pub(super) fn changes(&self, old: &Self, time_ms: u64) -> Vec<Event> {
        let (mut before, mut events) = (old.conditions(), Vec::new());
        let mut record = |of: &Self, subject, severity, text: &str| {
            let (subject, name) = of.names(subject);
            let message = format!("{name} {text}");
            events.push(Event {
                time_ms,
                severity,
                subject,
                message,
            });
        };
        for (subject, conditions) in self.conditions() {
            let mut earlier = before.remove(&subject).unwrap_or_default();
            for (end, condition) in conditions {
                if earlier.remove(end).as_ref() != Some(&condition) {
                    let (severity, mut text) = condition;
                    if let Some(Subject::Drive(id)) = subject
                        && let Some(why) = self.reasons.get(&id).filter(|it| !it.is_empty())
                        && end == HEALTHY
                        && text != "is replaced"
                    {
                        text = format!("{text}: {why}");
                    }
                    record(self, subject, severity, &text);
                }
            }
            earlier
                .into_keys()
                .for_each(|end| record(self, subject, Info, end));
        }
        before
            .into_keys()
            .for_each(|subject| record(old, subject, Info, REMOVED));
        events
    }

    /// The subject of an event, and its name in the message.
    fn names(&self, subject: Option<Subject>) -> (String, String) {
        match subject {
            None => ("cluster".to_owned(), "the cluster".to_owned()),
            Some(Subject::Enclosure(id)) => {
                let host = self
                    .inventory
                    .1
                    .hosts
                    .get(&id)
                    .map(|it| format!(" on {it}"));
                (
                    format!("enclosure {id}"),
                    format!("enclosure {id}{}", host.unwrap_or_default()),
                )
            }
            Some(Subject::Drive(id)) => {
                let drive = self.view.topology.drives.get(&id);
                let name = drive.map(|drive| self.inventory.1.describe(drive));
                (format!("drive {id}"), name.unwrap_or_default())
            }
        }
    }

    /// The conditions of the cluster (`None`), and of each enclosure and drive.
    fn conditions(&self) -> BTreeMap<Option<Subject>, Conditions> {
        let (view, mut all) = (&self.view, BTreeMap::new());
        all.insert(None, of_cluster(view));
        for one in view.topology.enclosures.values() {
            all.insert(Some(Subject::Enclosure(one.id)), of_enclosure(view, one));
        }
        for one in view.topology.drives.values() {
            all.insert(
                Some(Subject::Drive(one.id)),
                of_drive(&self.inventory.1, one),
            );
        }
        for subject in &view.moves.drains {
            let drain = (Info, "is being drained".to_owned());
            all.entry(Some(*subject))
                .or_default()
                .insert("is no longer drained", drain);
        }
        all
    }
}

const HEALTHY: &str = "is healthy again";

/// Keeps the conditions that hold, given as (holds, severity, text, end).
fn holding<const N: usize>(all: [(bool, EventSeverity, &str, &'static str); N]) -> Conditions {
    let holding = all.into_iter().filter(|(holds, ..)| *holds);
    holding
        .map(|(_, severity, text, end)| (end, (severity, text.to_owned())))
        .collect()
}

fn of_cluster(view: &RootView) -> Conditions {
    let (moves, replicas) = (&view.moves, view.replicas.root.iter());
    let replicas = Vec::from_iter(replicas.map(ToString::to_string)).join(", ");
    let is_moving = moves.backlog_bytes() > 0;
    holding([
        (true, Info, &format!("is at level {}", view.level), "level"),
        (
            true,
            Info,
            &format!("has its root replicas in enclosures {replicas}"),
            "replicas",
        ),
        (
            is_moving,
            Info,
            "is moving or rebuilding shards",
            "has no more shards to move",
        ),
        (
            moves.paused,
            Warning,
            "has paused its moves",
            "has resumed its moves",
        ),
        (
            moves.plan.unplaced > 0,
            Warning,
            "has shards that fit on no drive",
            "has a drive for every shard",
        ),
        (
            view.ledger_rows > 0,
            Warning,
            "has missing or corrupt fragments",
            "has repaired all listed fragments",
        ),
        (
            view.tight,
            Warning,
            "is short of space for metadata",
            "has space for metadata again",
        ),
        (
            view.is_recovering(),
            Warning,
            "is read-only after a restore",
            "has ended its recovery",
        ),
    ])
}

fn of_enclosure(view: &RootView, enclosure: &Enclosure) -> Conditions {
    let Enclosure {
        id,
        chain,
        position,
        state,
        admin_address,
        ..
    } = enclosure;
    let is_planned = view.maintenance.contains_key(id);
    let place = format!("is at position {position} of chain {chain}, with address {admin_address}");
    holding([
        (true, Info, &place, REMOVED),
        (
            *state >= EnclosureState::Down,
            if is_planned { Info } else { Error },
            &format!("is {}", word(state)),
            "is up again",
        ),
        (
            is_planned,
            Info,
            "is in maintenance",
            "has left maintenance",
        ),
    ])
}

fn of_drive(inventory: &Inventory, drive: &Drive) -> Conditions {
    let is_failure = !drive.state.is_served() && drive.state != DriveState::Replaced;
    let words = warnings(inventory.critical_warning(drive)).join(", ");
    let (severity, verb) = match inventory.predicts_failure(drive) {
        true => (Error, "predicts its failure"),
        false => (Warning, "warns"),
    };
    holding([
        (
            true,
            Info,
            &format!("was added to enclosure {}", drive.enclosure),
            REMOVED,
        ),
        (
            drive.state != DriveState::Healthy,
            if is_failure { Error } else { Warning },
            &format!("is {}", word(drive.state)),
            HEALTHY,
        ),
        (
            !words.is_empty(),
            severity,
            &format!("{verb}: {words}"),
            "no longer warns",
        ),
    ])
}

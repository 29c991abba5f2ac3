//! Derives events from the differences between two root states.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_host::hardware::warnings;
use enfilade_meta::api::moves::Subject;
use enfilade_meta::api::root::RootView;
use enfilade_placement::{Drive, DriveId, DriveState, Enclosure, EnclosureState};
use tokio::time::timeout;

use super::ended;
use crate::api::routes::Admin;
use crate::hardware::Inventory;
use crate::model::events::EventSeverity::{Error, Info, Warning};
use crate::model::events::{Event, EventSeverity};
use crate::status::word;

/// The time for fetching the details of a change. Without them, it is still recorded.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(2);

/// Something that holds of a subject for a time.
#[derive(PartialEq)]
struct Condition {
    code: String,
    severity: EventSeverity,
    text: String,
    /// Whether the cause that the node gives is added to the text.
    has_reason: bool,
}

/// The current conditions of a subject, by the text that is recorded when each ends.
type Conditions = BTreeMap<&'static str, Condition>;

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
        let mut record = |of: &Self, subject, severity, code, text: &str| {
            let (subject, name) = of.names(subject);
            let message = format!("{name} {text}");
            events.push(Event {
                time_ms,
                severity,
                subject,
                message,
                code: Some(code),
            });
        };
        for (subject, conditions) in self.conditions() {
            let mut earlier = before.remove(&subject).unwrap_or_default();
            for (end, condition) in conditions {
                if earlier.remove(end).as_ref() != Some(&condition) {
                    let mut text = condition.text;
                    if let Some(Subject::Drive(id)) = subject
                        && let Some(why) = self.reasons.get(&id).filter(|it| !it.is_empty())
                        && condition.has_reason
                    {
                        text = format!("{text}: {why}");
                    }
                    record(self, subject, condition.severity, condition.code, &text);
                }
            }
            for (end, condition) in earlier {
                record(self, subject, Info, ended(&condition.code), end);
            }
        }
        for subject in before.into_keys() {
            record(old, subject, Info, "removed".to_owned(), REMOVED);
        }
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
            let drain = Condition::new("drain", Info, "is being drained");
            all.entry(Some(*subject))
                .or_default()
                .insert("is no longer drained", drain);
        }
        all
    }
}

impl Condition {
    fn new(code: &str, severity: EventSeverity, text: &str) -> Self {
        Self {
            code: code.to_owned(),
            severity,
            text: text.to_owned(),
            has_reason: false,
        }
    }
}

/// Keeps the conditions that hold, given as (holds, condition, end). Of two with the same end, the
/// later one counts.
fn holding<const N: usize>(all: [(bool, Condition, &'static str); N]) -> Conditions {
    let holding = all.into_iter().filter(|(holds, ..)| *holds);
    holding
        .map(|(_, condition, end)| (end, condition))
        .collect()
}

fn of_cluster(view: &RootView) -> Conditions {
    const PLACED: &str = "has a drive for every shard";
    let (moves, replicas) = (&view.moves, view.replicas.root.iter());
    let replicas = Vec::from_iter(replicas.map(ToString::to_string)).join(", ");
    let replicas = format!("has its root replicas in enclosures {replicas}");
    let level = format!("is at level {}", view.level);
    let info = |code, text| Condition::new(code, Info, text);
    let warning = |code, text| Condition::new(code, Warning, text);
    holding([
        (true, info("level", &level), "level"),
        (true, info("root_replicas", &replicas), "replicas"),
        (
            moves.backlog_bytes() > 0,
            info("moves", "is moving or rebuilding shards"),
            "has no more shards to move",
        ),
        (
            moves.paused,
            warning("moves_paused", "has paused its moves"),
            "has resumed its moves",
        ),
        // The planner seeks no drive for the shards of an unreadable volume.
        (
            moves.plan.unreadable > 0,
            warning(
                "shards_unrecoverable",
                "has shards that cannot be rebuilt now",
            ),
            PLACED,
        ),
        (
            moves.plan.unplaced > 0,
            warning("shards_unplaced", "has shards that fit on no drive"),
            PLACED,
        ),
        (
            view.ledger_rows > 0,
            warning("fragments_missing", "has missing or corrupt fragments"),
            "has repaired all listed fragments",
        ),
        (
            view.tight,
            warning("metadata_device_tight", "is short of space for metadata"),
            "has space for metadata again",
        ),
        (
            view.is_recovering(),
            warning("recovering", "is read-only after a restore"),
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
    let away = Condition::new(
        &format!("enclosure_{}", word(state)),
        if is_planned { Info } else { Error },
        &format!("is {}", word(state)),
    );
    let maintenance = Condition::new("maintenance", Info, "is in maintenance");
    holding([
        (
            true,
            Condition::new("enclosure_placed", Info, &place),
            REMOVED,
        ),
        (*state >= EnclosureState::Down, away, "is up again"),
        (is_planned, maintenance, "has left maintenance"),
    ])
}

fn of_drive(inventory: &Inventory, drive: &Drive) -> Conditions {
    let is_replaced = drive.state == DriveState::Replaced;
    let is_failure = !drive.state.is_served() && !is_replaced;
    let words = warnings(inventory.critical_warning(drive)).join(", ");
    let (code, severity, verb) = match inventory.predicts_failure(drive) {
        true => ("drive_predicts_failure", Error, "predicts its failure"),
        false => ("drive_warns", Warning, "warns"),
    };
    let warning = Condition::new(code, severity, &format!("{verb}: {words}"));
    let added = format!("was added to enclosure {}", drive.enclosure);
    let state = Condition {
        code: format!("drive_{}", word(drive.state)),
        severity: if is_failure { Error } else { Warning },
        text: format!("is {}", word(drive.state)),
        has_reason: !is_replaced,
    };
    holding([
        (true, Condition::new("drive_added", Info, &added), REMOVED),
        (
            drive.state != DriveState::Healthy,
            state,
            "is healthy again",
        ),
        (!words.is_empty(), warning, "no longer warns"),
    ])
}

//! Whether enclosures may stop without an outage.

use std::collections::BTreeSet;

use enfilade_host::plural::counted;
use enfilade_meta::api::damage;
use enfilade_meta::api::root::{LedgerRow, RootCommand, RootView};
use enfilade_placement::{EnclosureId, EnclosureState, Volume, VolumeState};

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::Read;
use crate::api::table::{Route, post};
use crate::model::service::{EnclosureList, StopVerdict};
use crate::model::states::Port;
use crate::model::{Group, Process};
use crate::status::{self, Facts, group_name};

type Enclosures = BTreeSet<EnclosureId>;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![post("/plan/stop", Read, plan_stop).about(
        "Checks that enclosures may stop (`enclosure ok-to-stop`). Those in maintenance count as \
         stopped.",
    )]
}

async fn plan_stop(cluster: Cluster, Json(request): Json<EnclosureList>) -> Reply<StopVerdict> {
    let asked: Enclosures = request
        .enclosures
        .into_iter()
        .map(EnclosureId::new)
        .collect();
    if asked.is_empty() {
        return Err(AdminError::bad_request("name at least one enclosure"));
    }
    Ok(Json(check(&cluster, &asked).await?.0))
}

/// Begins or extends maintenance, unless stopping the enclosure would then cause an outage.
pub(super) async fn maintain(
    cluster: &Cluster,
    id: EnclosureId,
    for_ms: u64,
) -> Result<(), AdminError> {
    let submit = |for_ms| cluster.submit_with_timeout(RootCommand::Maintain { id, for_ms });
    if cluster.view().await?.is_maintained(id) {
        return submit(for_ms).await.map(drop);
    }
    let (mut verdict, assumed) = check(cluster, &[id].into()).await?;
    if verdict.ok {
        submit(for_ms).await?;
        // Two requests at once may each be safe without the other.
        if !maintained(&*cluster.view().await?).is_subset(&assumed) {
            (verdict, _) = check(cluster, &[id].into()).await?;
        }
        if verdict.ok {
            return Ok(());
        }
        submit(0).await?;
    }
    Err(AdminError::conflict(format!(
        "cannot start maintenance of enclosure {id}: if it stops, {}. Wait until the others are \
         back and repaired, or use --force",
        verdict.reasons.join("; ")
    )))
}

fn maintained(view: &RootView) -> Enclosures {
    let ids = view.maintenance.keys().copied();
    ids.filter(|id| view.is_maintained(*id)).collect()
}

/// The verdict, and the enclosures that it assumes to be stopped.
async fn check(
    cluster: &Cluster,
    asked: &Enclosures,
) -> Result<(StopVerdict, Enclosures), AdminError> {
    let facts = cluster.planning_facts().await?;
    let known = &facts.view.topology.enclosures;
    if let Some(id) = asked.iter().find(|id| !known.contains_key(id)) {
        let text = format!("enclosure {id} does not exist; see `enfilade enclosure list`");
        return Err(AdminError::not_found(text));
    }
    let stopped = asked | &maintained(&facts.view);
    let volumes: Vec<&Volume> = facts.volumes.iter().collect();
    let ledger = damage::rows_of(cluster.metadata.as_ref(), &volumes).await?;
    let verdict = judge(facts, &cluster.admin.processes(), &ledger, &stopped);
    Ok((verdict, stopped))
}

/// Compares the cluster with and without some enclosures. What is lost already is no reason.
pub(crate) fn judge(
    mut facts: Facts,
    processes: &[Process],
    ledger: &[LedgerRow],
    stopped: &Enclosures,
) -> StopVerdict {
    let mut verdict = StopVerdict::default();
    facts.view = status::present_state(&facts.view, &facts.unreported, processes).into_owned();
    mark_silent(&mut facts);
    let (before, topology) = (
        status::build(&facts, processes),
        facts.view.topology.clone(),
    );
    for enclosure in facts.view.topology.enclosures.values_mut() {
        if stopped.contains(&enclosure.id) {
            enclosure.state = enclosure.state.max(EnclosureState::Down);
        }
    }
    let (mut unreadable, mut at_risk) = (0usize, 0usize);
    for volume in facts
        .volumes
        .iter()
        .filter(|one| one.state != VolumeState::Retired)
    {
        let left = damage::spare(&facts.view.topology, volume, ledger);
        let is_affected = left != damage::spare(&topology, volume, ledger);
        unreadable += usize::from(is_affected && left.is_none());
        at_risk += usize::from(is_affected && left == Some(0));
    }
    for (count, list, effect) in [
        (unreadable, &mut verdict.reasons, "would be unreadable"),
        (
            at_risk,
            &mut verdict.warnings,
            "would have no redundancy left",
        ),
    ] {
        list.extend(
            (count > 0).then(|| format!("{} {effect}", counted(count, "volume", "volumes"))),
        );
    }
    let after = status::build(&facts, processes);
    for (old, new) in before.classes.iter().zip(&after.classes) {
        let reason = || format!("class {} could not take writes", new.name);
        verdict
            .reasons
            .extend((old.writable && !new.writable).then(reason));
    }
    // The enclosures of a single process share its one replica.
    if topology
        .enclosures
        .values()
        .any(|one| !one.meta_address.is_empty())
    {
        let lost: Vec<_> = before
            .groups
            .iter()
            .filter(|one| !keeps_quorum(one, stopped))
            .collect();
        verdict
            .reasons
            .extend(lost.first().map(|first| match lost.len() {
                1 => format!(
                    "{} of the metadata would have no quorum",
                    group_name(first.id)
                ),
                count => format!("{count} metadata groups would have no quorum"),
            }));
    }
    verdict.ok = verdict.reasons.is_empty();
    verdict
}

/// Counts a node that has just stopped as down, which the cluster does only later.
fn mark_silent(facts: &mut Facts) {
    for enclosure in facts.view.topology.enclosures.values_mut() {
        let mut ports = facts.inspection.unreachable.iter();
        if enclosure.state == EnclosureState::Suspect
            || ports.any(|one| one.enclosure == enclosure.id.get() && one.port == Port::Data)
        {
            enclosure.state = enclosure.state.max(EnclosureState::Down);
        }
    }
}

/// During a change of its members, a group needs a majority of the old and of the new ones.
fn keeps_quorum(group: &Group, stopped: &Enclosures) -> bool {
    let votes = |id: &&u32| {
        let lags = group.silent.contains(id) || group.catching_up.contains(id);
        !lags && !stopped.contains(&EnclosureId::new(**id))
    };
    let has_majority = |members: &[u32]| 2 * members.iter().filter(votes).count() > members.len();
    has_majority(&group.voters) && (group.moving_to.is_empty() || has_majority(&group.moving_to))
}

//! Premigration, migration and recall on request.

use enfilade_gateway::jobs::{JobSpec, MoveAction};
use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_gateway::search;
use enfilade_host::parse;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::key::KEY_LEN_MAX;
use enfilade_meta::api::search::{Condition, Filter};
use enfilade_meta::env::{self, Env};

use crate::api::buckets::catalog::bucket_id;
use crate::api::cluster::jobs;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::Write;
use crate::api::table::{Route, post};
use crate::model::jobs::Job;
use crate::model::tier_moves::TierMoveRequest;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        post("/tier-moves", Write, start)
            .about("Moves versions once (`tier premigrate`, `migrate`, `recall`)."),
    ]
}

async fn start(cluster: Cluster, Json(request): Json<TierMoveRequest>) -> Reply<Job> {
    let is_recall = request.action == MoveAction::Recall;
    if request.drop_remote && !is_recall {
        return Err(AdminError::bad_request(
            "only a recall can drop remote copies",
        ));
    }
    let prefix = parse::prefix(&request.prefix).map_err(AdminError::bad_request)?;
    if prefix.len() > KEY_LEN_MAX {
        let text = format!("the prefix is longer than {KEY_LEN_MAX} bytes");
        return Err(AdminError::bad_request(text));
    }
    let (view, documents) = (cluster.view().await?, cluster.documents().await?);
    let bucket = bucket_id(&view, &request.bucket)?;
    let tier = match request.tier.as_deref() {
        None if is_recall => None,
        name => Some(find_tier(&documents, name)?),
    };
    if let Some(Remote { name, owner, .. }) = tier.as_ref().filter(|_| !is_recall)
        && *owner != remotes::identity(&view, &documents)
    {
        return Err(AdminError::conflict(format!(
            "tier {name} is read-only, because it belongs to {owner}; take it over with `enfilade \
             tier claim {name}`"
        )));
    }
    let condition = match &request.expression {
        Some(expression) => Some(condition(&documents, expression).await?),
        None => None,
    };
    let spec = JobSpec::Move {
        bucket,
        prefix,
        condition,
        action: request.action,
        tier: tier.map(|tier| tier.id),
        drop_remote: request.drop_remote,
        dry_run: request.dry_run,
    };
    Ok(Json(
        jobs::start_within(&cluster, spec, request.budget_micros).await?,
    ))
}

/// Validates the expression of a job. A blank one, as from an unset variable, would move all.
async fn condition(documents: &Documents, expression: &str) -> Result<Condition, AdminError> {
    if expression.trim().is_empty() {
        let text = "the search expression is empty; omit it to move every object";
        return Err(AdminError::bad_request(text));
    }
    let typed = search::condition(documents, expression, Env::real().clock.wall_ms());
    let checked = env::spawn_blocking(move || Filter::of_typed(&typed)).await;
    let (_, condition) = checked
        .map_err(AdminError::internal)?
        .map_err(AdminError::bad_request)?;
    Ok(condition)
}

/// The tier with this name, or the only one.
pub(super) fn find_tier(documents: &Documents, name: Option<&str>) -> Result<Remote, AdminError> {
    let mut tiers = remotes::all(documents);
    tiers.retain(|tier| tier.kind == RemoteKind::Tier && !tier.removing);
    let names: Vec<_> = tiers.iter().map(|tier| tier.name.as_str()).collect();
    let names = names.join(", ");
    match (name, &tiers[..]) {
        (_, []) => Err(AdminError::not_found(
            "the cluster has no tier; add one with `enfilade tier add`",
        )),
        (None, [only]) => Ok(only.clone()),
        (None, _) => Err(AdminError::bad_request(format!(
            "the cluster has several tiers; choose one of {names} with --to"
        ))),
        (Some(name), _) => {
            let found = tiers.into_iter().find(|tier| tier.name == name);
            let text = format!("there is no tier {name:?}; the tiers are {names}");
            found.ok_or_else(|| AdminError::not_found(text))
        }
    }
}

//! Tiering rules, pins, allowances and watermarks.

use std::future::ready;

use enfilade_gateway::LIFECYCLE_KIND;
use enfilade_gateway::jobs::{self, JobSpec};
use enfilade_gateway::remotes::{self, RemoteKind};
use enfilade_gateway::tiering::rules::{Allowance, Fill, Policy, Rule, Shortage, Watermarks};
use enfilade_host::parse;
use enfilade_meta::api::class::{BucketStorage, ClassCatalog, STANDARD};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::env::Env;
use enfilade_placement::BucketId;
use tokio::time::timeout;

use crate::api::buckets::catalog::bucket_id;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::health::FACTS_TIMEOUT;
use crate::model::jobs::Job;
use crate::model::states::SpillState;
use crate::model::tiering::{self as model, Change, LOCAL};

/// Above this high watermark, little space is left for the writes that arrive during spilling.
const HIGH_ADVISED_MAX: u8 = 85;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/tiering/rules", Read, list).about("Lists the rules and pins (`tier rule list`)."),
        post("/tiering/rules", Write, change)
            .about("Changes a rule or a pin (`tier rule set`, `remove`, `tier pin`, `unpin`)."),
        get("/tiering/allowances/{tier}", Read, allowance)
            .about("Returns the accepted risks of a tier (`tier allow`)."),
        post("/tiering/allowances/{tier}", Write, allow)
            .about("Changes the accepted risks of a tier (`tier allow`)."),
        get("/tiering/watermarks", Read, watermarks)
            .about("Returns the watermarks (`tier watermarks`)."),
        post("/tiering/watermarks", Write, set_watermarks)
            .about("Sets the watermarks (`tier watermarks`)."),
        post("/tiering/watermarks/preview", Write, preview_watermarks)
            .about("Counts the data that would spill (`tier watermarks --dry-run`)."),
        post("/tiering/watermarks/remove", Write, remove_watermarks)
            .about("Removes the watermarks."),
    ]
}

async fn list(cluster: Cluster) -> Reply<model::Rules> {
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let documents = cluster.documents().await?;
    let mut all = model::Rules::default();
    for (name, bucket) in &view.buckets {
        let shown = show_policy(&documents, name, &policy(&documents, name, bucket.id)?);
        all.rules.extend(shown.rules);
        all.pins.extend(shown.pins);
    }
    Ok(Json(all))
}

async fn change(
    cluster: Cluster,
    Json(mut request): Json<model::ChangeRules>,
) -> Reply<model::RulesChanged> {
    match &mut request.change {
        Change::Set(model::Rule { prefix, .. }) | Change::Pin(model::Prefix { prefix, .. }) => {
            *prefix = parse::prefix(prefix).map_err(AdminError::bad_request)?;
        }
        Change::Remove(old) | Change::Unpin(old) => old.prefix = parse::unescape(&old.prefix),
    }
    let (name, prefix) = request.change.target();
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let (bucket, profile) = (bucket_id(&view, name)?, view.profile);
    let changed = |documents: &Documents| {
        let mut policy = policy(documents, name, bucket)?;
        let catalog = profile.map(|profile| ClassCatalog::new(documents, profile));
        apply(&mut policy, &request.change, documents, catalog.as_ref())?;
        Ok::<_, AdminError>(policy)
    };
    let spec = |rules| JobSpec::Rules {
        bucket,
        prefix: prefix.to_owned(),
        rules,
        dry_run: request.dry_run,
    };
    let documents = cluster.documents().await?;
    let policy = changed(&documents)?;
    let job = if request.dry_run {
        Some(crate::api::cluster::jobs::start(&cluster, spec(Some(policy.to_json()))).await?)
    } else if request.start_job {
        if matches!(request.change, Change::Pin(_)) {
            crate::api::metadata::recovery::settle(&cluster, bucket, prefix).await?;
        }
        // One command, so that the standing job never sees the rule without this job.
        let edit = policy.edit(bucket);
        let revision = documents.get(&edit.key).map_or(0, |old| old.revision);
        let (env, edits) = (Env::real(), vec![edit.expecting(revision)]);
        let submitted = jobs::submit_with(&*cluster.metadata, &env, spec(None), edits);
        let id = timeout(FACTS_TIMEOUT, submitted).await??;
        Some(crate::api::cluster::jobs::describe(&cluster, id).await?)
    } else {
        store(&cluster, |now| Ok(vec![changed(now)?.edit(bucket)])).await?;
        None
    };
    Ok(Json(model::RulesChanged {
        bucket: show_policy(&documents, name, &policy),
        warnings: warnings(&documents, bucket, &policy, &request.change),
        job,
    }))
}

fn apply(
    policy: &mut Policy,
    change: &Change,
    documents: &Documents,
    catalog: Option<&ClassCatalog>,
) -> Result<(), AdminError> {
    let (bucket, prefix) = change.target();
    let absent = |kind| {
        AdminError::not_found(format!(
            "bucket {bucket} has no {kind} for the prefix {prefix:?}: see `enfilade tier rule list`"
        ))
    };
    let outcome = match change {
        Change::Set(rule) => policy.set_rule(prefix, resolve(documents, catalog, rule)?),
        Change::Pin(_) => policy.pin(prefix),
        Change::Remove(_) if policy.rules.remove(prefix).is_none() => return Err(absent("rule")),
        Change::Unpin(_) if !policy.pins.remove(prefix) => return Err(absent("pin")),
        Change::Remove(_) | Change::Unpin(_) => Ok(()),
    };
    outcome.map_err(|cause| AdminError::bad_request(format!("invalid rule: {cause}")))
}

fn warnings(documents: &Documents, id: BucketId, policy: &Policy, change: &Change) -> Vec<String> {
    let (bucket, prefix) = change.target();
    let (rule, pin) = (policy.rule_for(prefix), policy.pin_for(prefix));
    let mut warnings = Vec::new();
    let is_set = matches!(change, Change::Set(_));
    let frees = is_set && rule.is_some_and(Rule::moves) || matches!(change, Change::Unpin(_));
    if let Some(pin) = pin.filter(|_| frees) {
        let pin = format!("{bucket}/{pin}");
        warnings.push(format!(
            "the pin on {pin:?} keeps this data local, and in its class"
        ));
    }
    let Some(rule) = rule.filter(|_| is_set) else {
        return warnings;
    };
    if let Some(class) = &rule.class {
        if BucketStorage::of(documents, id).is_ok_and(|it| it.class_name() == class) {
            warnings.push(format!(
                "{class} is the class of bucket {bucket}, so only objects in other classes move"
            ));
        }
        if documents
            .get(&DocumentKey::bucket(id, LIFECYCLE_KIND))
            .is_some()
        {
            let text = "lifecycle transitions to storage classes skip the keys under this rule";
            warnings.push(text.to_owned());
        }
    }
    warnings.extend(offline_warning(documents, rule.tier));
    if rule.spill && Watermarks::load(documents) == Ok(None) {
        warnings.push("nothing spills until `enfilade tier watermarks` is set".to_owned());
    }
    let mut shorter = policy.rules.range(..prefix.to_owned()).rev();
    if let Some((outer, other)) = shorter.find(|(outer, _)| prefix.starts_with(*outer))
        && (other.local && !rule.local || other.copies.iter().any(|c| !rule.copies.contains(c)))
    {
        let outer = format!("{bucket}/{outer}");
        warnings.push(format!(
            "the copies of the rule for {outer:?} are not required under this prefix; repeat them \
             in --copies to keep them"
        ));
    }
    warnings
}

fn offline_warning(documents: &Documents, tier: Option<RemoteId>) -> Option<String> {
    remotes::by_id(documents, tier?)?.offline_warning()
}

/// Replaces the tier names in a rule by ids. A rule that migrates and names no tier uses its first
/// required copy, or else the only tier.
fn resolve(
    documents: &Documents,
    catalog: Option<&ClassCatalog>,
    rule: &model::Rule,
) -> Result<Rule, AdminError> {
    let (destination, class) = match rule.to.as_deref() {
        Some(name) if remotes::by_name(documents, name)?.is_some() => {
            (Some(tier(documents, name)?), None)
        }
        Some(name) => (None, Some(class(catalog, name)?)),
        None => (None, None),
    };
    let is_local = |name: &&String| name.eq_ignore_ascii_case(LOCAL);
    let names = rule.copies.iter().filter(|name| !is_local(name));
    let mut resolved = Rule {
        local: rule.copies.iter().any(|name| is_local(&name)),
        copies: (names.map(|name| tier(documents, name))).collect::<Result<_, _>>()?,
        tier: destination,
        class,
        after_seconds: rule.after_seconds,
        idle_seconds: rule.idle_seconds,
        min_size: rule.min_size,
        spill: rule.spill,
        recall_on_read: rule.recall_on_read,
    };
    if resolved.migrates() && resolved.tier.is_none() {
        let mut tiers = remotes::all(documents);
        tiers.retain(|remote| remote.kind == RemoteKind::Tier);
        resolved.tier = match (resolved.copies.first(), tiers.as_slice()) {
            (Some(first), _) => Some(*first),
            (None, [only]) => Some(tier(documents, &only.name)?),
            (None, _) => None,
        };
    }
    Ok(resolved)
}

/// Checks that a name that no tier has is that of a class to which a rule can move objects.
fn class(catalog: Option<&ClassCatalog>, name: &str) -> Result<String, AdminError> {
    if name == STANDARD {
        return Err(AdminError::bad_request(
            "invalid rule: STANDARD stands for the bucket's own class; name a class or a tier",
        ));
    }
    match catalog.and_then(|catalog| catalog.get(name)) {
        Some(class) => Ok(class.name.clone()),
        None => Err(AdminError::not_found(format!(
            "storage class or tier {name:?} does not exist: see `enfilade class list` and \
             `enfilade tier list`"
        ))),
    }
}

/// Looks up a tier that accepts new copies.
fn tier(documents: &Documents, name: &str) -> Result<RemoteId, AdminError> {
    match remotes::by_name(documents, name)?.filter(|remote| remote.kind == RemoteKind::Tier) {
        Some(tier) if tier.removing => Err(AdminError::conflict(format!(
            "tier {name} is being removed: choose another"
        ))),
        Some(tier) => Ok(tier.id),
        None => Err(AdminError::not_found(format!(
            "tier {name:?} does not exist: see `enfilade tier list`"
        ))),
    }
}

/// Derives edits from the documents and stores them, starting over after a concurrent change.
async fn store(
    cluster: &Cluster,
    edits: impl Fn(&Documents) -> Result<Vec<DocumentEdit>, AdminError> + Send + Sync,
) -> Result<(), AdminError> {
    let decide = |documents: &Documents| Ok((edits(documents)?, ()));
    cluster.update(|documents| ready(decide(&documents))).await
}

/// Reads a bucket's rules and pins.
pub(super) fn policy(
    documents: &Documents,
    name: &str,
    id: BucketId,
) -> Result<Policy, AdminError> {
    Policy::load(documents, id).map_err(|cause| {
        AdminError::internal(format!(
            "failed to parse the tiering rules of bucket {name}: {cause}"
        ))
    })
}

/// The name of a remote, or its id if it was removed.
pub(super) fn remote_name(documents: &Documents, id: RemoteId) -> String {
    remotes::by_id(documents, id).map_or_else(|| id.to_string(), |remote| remote.name)
}

fn show_policy(documents: &Documents, bucket: &str, policy: &Policy) -> model::Rules {
    let rule = |(prefix, rule): (&String, _)| show_rule(documents, bucket, prefix, rule);
    let pin = |prefix: &String| model::Prefix {
        bucket: bucket.to_owned(),
        prefix: prefix.clone(),
    };
    model::Rules {
        rules: policy.rules.iter().map(rule).collect(),
        pins: policy.pins.iter().map(pin).collect(),
    }
}

/// A rule with its tiers by name.
pub(super) fn show_rule(
    documents: &Documents,
    bucket: &str,
    prefix: &str,
    rule: &Rule,
) -> model::Rule {
    let local = rule.local.then(|| LOCAL.to_owned());
    let tiers = rule.copies.iter().map(|id| remote_name(documents, *id));
    model::Rule {
        bucket: bucket.to_owned(),
        prefix: prefix.to_owned(),
        copies: local.into_iter().chain(tiers).collect(),
        to: (rule.tier.map(|id| remote_name(documents, id))).or_else(|| rule.class.clone()),
        after_seconds: rule.after_seconds,
        idle_seconds: rule.idle_seconds,
        min_size: rule.min_size,
        spill: rule.spill,
        recall_on_read: rule.recall_on_read,
    }
}

async fn allowance(Param(name): Param<String>, cluster: Cluster) -> Reply<Allowance> {
    let documents = cluster.documents().await?;
    Ok(Json(Allowance::load(&documents, tier(&documents, &name)?)?))
}

async fn allow(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<model::SetAllowance>,
) -> Reply<Allowance> {
    let edits = |now: &Documents| {
        let id = tier(now, &name)?;
        let mut allowance = Allowance::load(now, id)?;
        allowance.locked = request.locked.unwrap_or(allowance.locked);
        allowance.expiry = request.expiry.unwrap_or(allowance.expiry);
        Ok(vec![allowance.edit(id)])
    };
    store(&cluster, edits).await?;
    allowance(Param(name), cluster).await
}

async fn watermarks(cluster: Cluster) -> Reply<model::Watermarks> {
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let reports = timeout(FACTS_TIMEOUT, cluster.metadata.drive_reports()).await??;
    let documents = cluster.documents().await?;
    let marks = Watermarks::load(&documents)?;
    let state = match (marks, Shortage::load(&documents)) {
        (None, _) => SpillState::Off,
        (_, None) => SpillState::Idle,
        (_, Some(shortage)) if shortage.blocked => SpillState::Blocked,
        _ => SpillState::Spilling,
    };
    let may_spill = |id| {
        let policy = Policy::load(&documents, id);
        policy.is_ok_and(|policy| policy.rules.values().any(|rule| rule.spill))
    };
    let mut warnings = Vec::new();
    if marks.is_some_and(|marks| marks.tier.is_none())
        && !view.buckets.values().any(|bucket| may_spill(bucket.id))
    {
        let text = "no data is allowed to spill yet: add --to TIER for all buckets, or run \
                    `enfilade tier rule set BUCKET --spill`";
        warnings.push(text.to_owned());
    }
    if marks.is_some_and(|marks| marks.high > HIGH_ADVISED_MAX) {
        let text = "writes wait for space at 90 %; a lower high watermark avoids that";
        warnings.push(text.to_owned());
    }
    warnings.extend(Shortage::problem(&documents));
    let tier = marks.and_then(|marks| marks.tier);
    warnings.extend(offline_warning(&documents, tier));
    Ok(Json(model::Watermarks {
        high: marks.map(|marks| marks.high),
        low: marks.map(|marks| marks.low),
        to: tier.map(|id| remote_name(&documents, id)),
        fill_percent: Fill::of(&view, &reports).map(Fill::percent),
        state,
        warnings,
    }))
}

fn resolve_watermarks(
    documents: &Documents,
    request: &model::SetWatermarks,
) -> Result<Watermarks, AdminError> {
    let marks = Watermarks {
        high: request.high,
        low: request.low,
        tier: (request.to.as_ref().map(|name| tier(documents, name))).transpose()?,
    };
    marks.validate().map_err(AdminError::bad_request)?;
    Ok(marks)
}

async fn set_watermarks(
    cluster: Cluster,
    Json(request): Json<model::SetWatermarks>,
) -> Reply<model::Watermarks> {
    let edits = |now: &Documents| Ok(Watermarks::edits(Some(resolve_watermarks(now, &request)?)));
    store(&cluster, edits).await?;
    watermarks(cluster).await
}

async fn preview_watermarks(
    cluster: Cluster,
    Json(request): Json<model::SetWatermarks>,
) -> Reply<Job> {
    let documents = cluster.documents().await?;
    let Watermarks { high, low, tier } = resolve_watermarks(&documents, &request)?;
    let spec = JobSpec::SpillPreview { high, low, tier };
    Ok(Json(
        crate::api::cluster::jobs::start(&cluster, spec).await?,
    ))
}

async fn remove_watermarks(cluster: Cluster) -> Reply<model::Watermarks> {
    store(&cluster, |_| Ok(Watermarks::edits(None))).await?;
    watermarks(cluster).await
}

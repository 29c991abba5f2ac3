//! Replaces the default class by a wider one, and converts the buckets that follow it.

use std::collections::BTreeSet;
use std::sync::Arc;

use enfilade_gateway::jobs::{self, JobSpec, Replacement};
use enfilade_meta::api::class::{BucketStorage, Class, STANDARD};
use enfilade_meta::api::document::{DocumentEdit, Documents};
use enfilade_meta::api::work::JobId;
use enfilade_meta::env::Env;
use enfilade_placement::Profile;
use tokio::time::timeout;

use super::classes::{check_vacancy, gather, review};
use crate::api::cluster::jobs::describe;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::remotes::check_storage_class_name;
use crate::health::FACTS_TIMEOUT;
use crate::model::classes::{WidenClass, Widening};
use crate::status::Facts;
use crate::status::classes::ClassReview;

/// Asking for the present default again resumes a conversion that was cancelled or has failed.
pub(super) async fn widen(cluster: Cluster, Json(request): Json<WidenClass>) -> Reply<Widening> {
    request
        .name
        .as_deref()
        .map(check_storage_class_name)
        .transpose()?;
    let profile = request.profile.as_deref().map(str::parse::<Profile>);
    let profile = profile.transpose().map_err(AdminError::bad_request)?;
    let decide = |documents| plan(&cluster, documents, &request, profile);
    let (mut widening, job, replacement) = cluster.update(decide).await?;
    cluster.finish(&replacement).await;
    if let Some(id) = job {
        widening.job = Some(describe(&cluster, id).await?);
    }
    Ok(Json(widening))
}

/// The edits of a widening, its effect and its job. A dry run has neither edits nor a job.
async fn plan(
    cluster: &Cluster,
    documents: Arc<Documents>,
    request: &WidenClass,
    profile: Option<Profile>,
) -> Result<(Vec<DocumentEdit>, (Widening, Option<JobId>, Replacement)), AdminError> {
    let mut facts = gather(cluster).await?;
    facts.documents = documents;
    if facts.view.is_recovering() {
        return Err(jobs::JobError::Interrupted.into());
    }
    let (buckets, rewrite_bytes) = followers(cluster, &facts).await?;
    let (class, widening) = {
        let review = review(cluster, &facts)?;
        let class = design(&facts, &review, request, profile).map_err(|cause| {
            AdminError::conflict(format!("cannot widen the default class: {cause}"))
        })?;
        let widening = Widening {
            before: review.outlook(review.catalog.default_class()),
            after: review.outlook(&class),
            buckets,
            rewrite_bytes,
            job: None,
        };
        (class, widening)
    };
    if request.dry_run {
        return Ok((Vec::new(), (widening, None, Replacement::default())));
    }
    let earlier = conversions(&facts);
    if let Some(&running) = earlier.first()
        && widening.before.class == class.name
    {
        return Ok((
            Vec::new(),
            (widening, Some(running), Replacement::default()),
        ));
    }
    let edits = vec![class.put(), class.make_default()];
    let specs = vec![JobSpec::Widen { class: class.name }];
    let (metadata, env) = (&*cluster.metadata, Env::real());
    let planned = Replacement::plan(metadata, &env, &facts.documents, earlier, specs, edits);
    let (edits, replacement) = planned.await?;
    let job = replacement.started.first().copied();
    Ok((edits, (widening, job, replacement)))
}

/// The next default class, which has the pool and the compression of the present one.
fn design(
    facts: &Facts,
    review: &ClassReview<'_>,
    request: &WidenClass,
    profile: Option<Profile>,
) -> Result<Class, String> {
    let old = review.catalog.default_class();
    let is_resumed = |profile: Profile| profile == old.profile && old.name != STANDARD;
    if review.is_degraded() && !profile.is_some_and(|it| is_resumed(it) || request.force) {
        let next = "retry once they are repaired, or back or removed; see `enfilade status`";
        return Err(format!("shards or enclosures are missing; {next}"));
    }
    let profile = profile.or_else(|| review.widest(old));
    let profile = profile.or(Some(old.profile).filter(|it| is_resumed(*it)));
    let profile = profile.ok_or_else(|| {
        format!(
            "no profile gives more usable space than {} with the same tolerance; see what more \
             enclosures would allow with `enfilade size`",
            old.profile
        )
    })?;
    if is_resumed(profile) {
        return Ok(old.clone());
    }
    let checked = review.resources(old.pool).check(profile, &old.intent);
    checked.map_err(|unmet| review.explain(unmet, &old.intent, old.pool))?;
    if let Some(objection) = review.objection(old, profile).filter(|_| !request.force) {
        return Err(format!("{objection}; choose another, or pass --force"));
    }
    let mut class = Class {
        profile,
        ..old.clone()
    };
    if !review.can_open(old, profile) {
        let next = "free space until `enfilade drive list` shows all below 90 %, or add drives";
        return Err(format!(
            "no volume of profile {profile} could be opened; {next}"
        ));
    }
    let is_alike = |other: &&Class| {
        other.kind() == class.kind()
            && (other.compression == class.compression || other.name == STANDARD)
    };
    let alike = review.catalog.classes().find(is_alike);
    if let Some(alike) =
        alike.filter(|it| request.name.as_ref().is_none_or(|name| *name == it.name))
    {
        return Ok(Class {
            compression: old.compression,
            ..alike.clone()
        });
    }
    class.name = (request.name.clone()).unwrap_or_else(|| review.taken_names().next_free());
    check_vacancy(facts, review, &class).map(|()| class)
}

/// The number of buckets that follow the default class, and the bytes of their versions.
async fn followers(cluster: &Cluster, facts: &Facts) -> Result<(usize, u64), AdminError> {
    let mut buckets = BTreeSet::from_iter(facts.view.buckets.values().map(|bucket| bucket.id));
    buckets
        .retain(|id| BucketStorage::of(&facts.documents, *id).is_ok_and(|it| it.class.is_none()));
    let usages = timeout(FACTS_TIMEOUT, cluster.metadata.usage_of(&buckets)).await??;
    let sizes = usages
        .values()
        .flat_map(|usage| [usage.bytes, usage.older_bytes]);
    let sizes = sizes.filter_map(|bytes| u64::try_from(bytes).ok());
    Ok((buckets.len(), sizes.fold(0, u64::saturating_add)))
}

/// The conversions to the default class that are running or paused.
fn conversions(facts: &Facts) -> Vec<JobId> {
    let mut all = jobs::unfinished(&facts.documents);
    all.retain(|(_, spec)| matches!(spec, JobSpec::Widen { .. }));
    all.into_iter().map(|(job, _)| job).collect()
}

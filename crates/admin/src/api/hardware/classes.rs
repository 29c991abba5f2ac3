//! Adds, lists, changes and removes storage classes.

use enfilade_gateway::class::rule_naming;
use enfilade_gateway::remotes;
use enfilade_host::plural::counted;
use enfilade_meta::api::class::{Class, STANDARD};
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::root::RootRefusal;
use enfilade_placement::intent::{ClassIntent, Unmet};
use enfilade_placement::{PoolId, Profile};

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::remotes::check_storage_class_name;
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::health::Sources;
use crate::model::classes::{AddClass, ClassInfo, ClassList, Intent, SetClass};
use crate::status::Facts;
use crate::status::classes::ClassReview;
use crate::status::gather::Volumes;

/// Each class keeps volumes open on all of its drives.
const CLASSES_MAX: usize = 16;

/// The limit on class names, including those of removed classes.
const NAMES_MAX: usize = 1024;

/// The overhead of profile 1+16.
const OVERHEAD_MAX: f64 = 17.0;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/classes", Read, list).about("Lists the storage classes and pools (`class list`)."),
        post("/classes", Write, add)
            .about("Adds a storage class (`class add`).")
            .fails(409, "The hardware cannot provide the class."),
        get("/classes/{name}", Read, show).about("Returns a storage class (`class show`)."),
        post("/classes/{name}", Write, set).about("Changes a storage class (`class set`)."),
        post("/classes/{name}/remove", Write, remove)
            .about("Stops new writes to a class (`class remove`)."),
        post("/widen", Write, super::widen::widen)
            .about("Widens the default class, and converts its buckets (`class widen`).")
            .fails(409, "No profile is better, or the given one is worse."),
    ]
}

async fn list(cluster: Cluster) -> Reply<ClassList> {
    let facts = gather(&cluster).await?;
    Ok(Json(review(&cluster, &facts)?.list()))
}

async fn show(Param(name): Param<String>, cluster: Cluster) -> Reply<ClassInfo> {
    let facts = gather(&cluster).await?;
    let review = review(&cluster, &facts)?;
    let class = review.catalog.get_with_removed(&name);
    Ok(Json(review.describe(class.ok_or_else(|| unknown(&name))?)))
}

async fn add(cluster: Cluster, Json(request): Json<AddClass>) -> Reply<ClassInfo> {
    check_storage_class_name(&request.name)?;
    let profile = request.profile.as_deref().map(str::parse::<Profile>);
    let profile = profile.transpose().map_err(AdminError::bad_request)?;
    let intent = Intent {
        survive_enclosures: request.survive_enclosures,
        nines: request.nines,
        max_overhead: request.max_overhead,
    };
    let intent = amend(ClassIntent::default(), intent)?;
    let decide = |facts: &Facts, review: ClassReview<'_>| {
        let class = design(&review, &request, profile, intent);
        let class = class.and_then(|class| check_vacancy(facts, &review, &class).map(|()| class));
        let class = class.map_err(|cause| {
            AdminError::conflict(format!("cannot add class {}: {cause}", request.name))
        })?;
        let edits = (!request.dry_run).then(|| class.put());
        Ok((edits.into_iter().collect(), review.describe(&class)))
    };
    edit(&cluster, decide).await
}

/// Chooses or checks the pool and the profile of a new class.
fn design(
    review: &ClassReview<'_>,
    request: &AddClass,
    profile: Option<Profile>,
    intent: ClassIntent,
) -> Result<Class, String> {
    let pool = match &request.pool {
        None => PoolId::ANY,
        Some(label) => review
            .catalog
            .pool_labelled(label)
            .map(|pool| pool.id)
            .ok_or_else(|| {
                format!("no drive has the label {label:?}; set it with `enfilade drive label`")
            })?,
    };
    let (resources, usual) = (review.resources(pool), review.catalog.standard().profile);
    let profile = match profile.or(intent.is_empty().then_some(usual)) {
        Some(profile) => resources.check(profile, &intent).map(|()| profile),
        None => resources.choose(&intent, usual.m()),
    };
    let profile = profile.map_err(|unmet| {
        let cause = review.explain(unmet, &intent, pool);
        match unmet {
            Unmet::Hardware(_) => format!("{cause}; add the hardware, or ask for less"),
            _ => cause,
        }
    })?;
    Ok(Class {
        intent,
        compression: request.compression.unwrap_or_default(),
        ..Class::new(&request.name, profile, pool)
    })
}

/// Checks that the name is free and that the cluster has room for another class.
pub(super) fn check_vacancy(
    facts: &Facts,
    review: &ClassReview<'_>,
    new: &Class,
) -> Result<(), String> {
    let is_namesake = |name: &str| name.eq_ignore_ascii_case(&new.name);
    let remotes = remotes::all(&facts.documents);
    if let Some(remote) = remotes.iter().find(|remote| is_namesake(&remote.name)) {
        let (kind, name) = (remote.kind, &remote.name);
        return Err(format!("{kind} {name} has that name; choose another"));
    }
    let catalog = &review.catalog;
    for old in catalog
        .classes_with_removed()
        .filter(|old| is_namesake(&old.name))
    {
        let (name, profile) = (&old.name, old.profile);
        if !old.removed {
            return Err(format!(
                "class {name} already exists; choose another name, or use `enfilade class set`"
            ));
        }
        if *name != new.name {
            return Err(format!(
                "the removed class {name} differs only in case; use that name"
            ));
        }
        if old.kind() != new.kind() && review.stored_bytes(old) > 0 {
            return Err(format!(
                "objects of the removed class {name} may still be stored with its profile \
                 {profile} and its pool; use the same profile and pool or another name, or retry \
                 in a few minutes if the class was empty"
            ));
        }
    }
    if catalog.classes().count() >= CLASSES_MAX {
        return Err(format!(
            "the cluster has {CLASSES_MAX} classes; remove one first"
        ));
    }
    let is_known = catalog.get_with_removed(&new.name).is_some();
    match is_known || catalog.classes_with_removed().count() < NAMES_MAX {
        true => Ok(()),
        false => Err(format!(
            "the cluster has used {NAMES_MAX} class names; reuse the name of a removed class"
        )),
    }
}

async fn set(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<SetClass>,
) -> Reply<ClassInfo> {
    let change = Intent {
        survive_enclosures: request.survive_enclosures,
        nines: request.nines,
        max_overhead: request.max_overhead,
    };
    let decide = |_: &Facts, review: ClassReview<'_>| {
        let old = review.catalog.get(&name).ok_or_else(|| unknown(&name))?;
        let kept = (!request.clear_intent).then_some(old.intent);
        let class = Class {
            intent: amend(kept.unwrap_or_default(), change)?,
            compression: request.compression.unwrap_or(old.compression),
            ..old.clone()
        };
        // A class that has lost hardware can still change its compression, or drop its intent.
        if class.intent != old.intent && !class.intent.is_empty() {
            let checked = review
                .resources(class.pool)
                .check(class.profile, &class.intent);
            checked.map_err(|unmet| {
                let cause = review.explain(unmet, &class.intent, class.pool);
                AdminError::conflict(format!("cannot change class {name}: {cause}"))
            })?;
        }
        let mut edits = vec![class.put()];
        // The objects that name this class are stored in the default class.
        if let Some(compression) = request
            .compression
            .filter(|_| review.catalog.is_superseded(old))
        {
            let default = review.catalog.default_class().clone();
            edits.push(
                Class {
                    compression,
                    ..default
                }
                .put(),
            );
        }
        Ok((edits, review.describe(&class)))
    };
    edit(&cluster, decide).await
}

/// Stops new writes to a class. The versions in it stay readable, and are repaired as before.
async fn remove(Param(name): Param<String>, cluster: Cluster) -> Reply<ClassInfo> {
    let refusal =
        |cause: String| AdminError::conflict(format!("cannot remove class {name}: {cause}"));
    let decide = |facts: &Facts, review: ClassReview<'_>| {
        let old = review.catalog.get(&name).ok_or_else(|| unknown(&name))?;
        if name == STANDARD {
            return Err(refusal("it is built in".to_owned()));
        }
        if name == review.catalog.default_class().name {
            let cause = "it is the default class; replace it with `enfilade class widen` first";
            return Err(refusal(cause.to_owned()));
        }
        let class = Class {
            removed: true,
            ..old.clone()
        };
        let info = review.describe(&class);
        if let Some(first) = info.buckets.first() {
            return Err(refusal(format!(
                "it is the class of {}; run `enfilade bucket set {first} --class {STANDARD}` first",
                counted(info.buckets.len(), "bucket", "buckets")
            )));
        }
        if let Some(rule) = rule_naming(&facts.documents, &name) {
            return Err(refusal(format!("{rule} names it; change that rule first")));
        }
        Ok((vec![class.put()], info))
    };
    edit(&cluster, decide).await
}

/// Replaces the parts of an intent that `change` gives.
fn amend(intent: ClassIntent, change: Intent) -> Result<ClassIntent, AdminError> {
    let is_valid = |max: f64| max > 1.0 && max <= OVERHEAD_MAX;
    if !change.max_overhead.is_none_or(is_valid) {
        return Err(AdminError::bad_request(format!(
            "the maximum overhead is the ratio of raw to stored bytes, above 1 and at most \
             {OVERHEAD_MAX}: 1.4 allows 40 % for parity"
        )));
    }
    if change.survive_enclosures == Some(0) || change.nines == Some(0) {
        return Err(AdminError::bad_request(
            "the enclosures to survive and the nines must be at least 1; omit them to demand none",
        ));
    }
    let permille = change.max_overhead.map(|max| (max * 1e3).round() as u32);
    Ok(ClassIntent {
        survive_enclosures: change.survive_enclosures.or(intent.survive_enclosures),
        nines: change.nines.or(intent.nines),
        max_overhead_permille: permille.or(intent.max_overhead_permille),
    })
}

pub(in crate::api) fn unknown(name: &str) -> AdminError {
    AdminError::not_found(format!(
        "class {name:?} does not exist; see `enfilade class list`"
    ))
}

pub(in crate::api) async fn gather(cluster: &Cluster) -> Result<Facts, AdminError> {
    cluster.facts_with(Volumes::Sums, Sources::Processes).await
}

pub(in crate::api) fn review<'a>(
    cluster: &Cluster,
    facts: &'a Facts,
) -> Result<ClassReview<'a>, AdminError> {
    ClassReview::new(facts, &cluster.admin.processes()).ok_or_else(|| RootRefusal::NotBorn.into())
}

/// Commits the edits that `decide` returns, on the condition that no document has changed since it
/// read them. Otherwise it decides again.
pub(super) async fn edit<T>(
    cluster: &Cluster,
    decide: impl Fn(&Facts, ClassReview<'_>) -> Result<(Vec<DocumentEdit>, T), AdminError>,
) -> Reply<T> {
    let decide = &decide;
    let change = |documents| async move {
        // Gathered after the documents, so that it has every bucket that they refer to.
        let mut facts = gather(cluster).await?;
        facts.documents = documents;
        facts.view.buckets = cluster.view().await?.buckets.clone();
        decide(&facts, review(cluster, &facts)?)
    };
    cluster.update(change).await.map(Json)
}

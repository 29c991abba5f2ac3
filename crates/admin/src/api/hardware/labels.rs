//! Labels drives. The drives with one label form a pool.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_meta::api::class::{ClassCatalog, Pool};
use enfilade_meta::api::document::DocumentEdit;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{DriveId, EnclosureId, PoolId, Topology};

use super::classes::edit;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::Write;
use crate::api::table::{Route, post};
use crate::model::classes::{LabelledDrives, SetLabel};
use crate::status::Facts;
use crate::status::classes::ClassReview;

const LABEL_MAX: usize = 32;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![post("/labels", Write, set).about("Sets or removes the label of drives (`drive label`).")]
}

async fn set(cluster: Cluster, Json(request): Json<SetLabel>) -> Reply<LabelledDrives> {
    let label = request.label.as_deref();
    label.map_or(Ok(()), check_label)?;
    let decide = |facts: &Facts, mut review: ClassReview<'_>| {
        let drives = selected(&facts.view.topology, &request)?;
        let (edits, catalog) = relabel(&review.catalog, label, &drives)?;
        let old = std::mem::replace(&mut review.catalog, catalog);
        let shrunk = old.pools().filter(|pool| {
            let mut drives = pool.drives.iter();
            drives.any(|drive| !review.catalog.admits(pool.id, *drive))
        });
        let (mut harms, mut moves) = (Vec::new(), Vec::new());
        for pool in shrunk {
            harms.extend(unmet_classes(&review, pool));
            let (bytes, label) = (review.misplaced_bytes(pool.id), &pool.label);
            let size = ByteSize::bytes(bytes);
            moves.extend((bytes > 0).then(|| {
                format!("up to {size} will move to the drives that keep the label {label}")
            }));
        }
        if !harms.is_empty() && !request.force {
            return Err(AdminError::conflict(format!(
                "cannot change the label: {}; label other drives first, or use --force",
                harms.join("; ")
            )));
        }
        let pool = label.and_then(|label| review.catalog.pool_labelled(label));
        let reply = LabelledDrives {
            label: pool.map(|pool| pool.label.clone()),
            drives: drives.into_iter().collect(),
            warnings: [harms, moves].concat(),
        };
        Ok((edits, reply))
    };
    edit(&cluster, decide).await
}

/// Gives a replacement the label of the drive that it replaces, unless it has one of its own.
pub(super) async fn inherit(
    cluster: &Cluster,
    old: DriveId,
    new: DriveId,
) -> Result<(), AdminError> {
    let (view, documents) = (cluster.view().await?, cluster.documents().await?);
    let catalog = view.profile.map(|one| ClassCatalog::new(&documents, one));
    if catalog.is_none_or(|catalog| catalog.pool_of(old).is_none()) {
        return Ok(());
    }
    let decide = |_: &Facts, review: ClassReview<'_>| {
        let catalog = &review.catalog;
        let edits = match (catalog.pool_of(old), catalog.pool_of(new)) {
            (Some(pool), None) => relabel(catalog, Some(&pool.label), &[new].into())?.0,
            _ => Vec::new(),
        };
        Ok((edits, ()))
    };
    edit(cluster, decide).await.map(drop)
}

/// Describes the classes of a pool that lack drives or do not meet their intent.
fn unmet_classes(review: &ClassReview<'_>, pool: &Pool) -> Vec<String> {
    let resources = review.resources(pool.id);
    let classes = review.catalog.classes().filter(|one| one.pool == pool.id);
    let unmet = classes.filter_map(|class| {
        let unmet = resources.check(class.profile, &class.intent).err()?;
        let cause = review.explain(unmet, &class.intent, pool.id);
        Some(format!(
            "class {} is left with too few drives ({cause})",
            class.name
        ))
    });
    unmet.collect()
}

fn check_label(label: &str) -> Result<(), AdminError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    let starts_well = label.starts_with(|c: char| c.is_ascii_alphanumeric());
    match starts_well && label.len() <= LABEL_MAX && label.chars().all(allowed) {
        true => Ok(()),
        false => Err(AdminError::bad_request(format!(
            "a label has 1 to {LABEL_MAX} letters, digits and ._-, and starts with a letter or \
             digit"
        ))),
    }
}

/// The drives that a request names, directly or by their enclosure.
fn selected(topology: &Topology, request: &SetLabel) -> Result<BTreeSet<DriveId>, AdminError> {
    let mut drives: BTreeSet<DriveId> = request.drives.iter().copied().collect();
    if let Some(id) = drives.iter().find(|id| !topology.drives.contains_key(id)) {
        let text = format!("drive {id} is not part of the cluster; see `enfilade drive list`");
        return Err(AdminError::not_found(text));
    }
    for id in request.enclosures.iter().copied().map(EnclosureId::new) {
        if !topology.enclosures.contains_key(&id) {
            let text = format!("enclosure {id} does not exist; see `enfilade enclosure list`");
            return Err(AdminError::not_found(text));
        }
        let inside = topology.drives.values().filter(|one| one.enclosure == id);
        drives.extend(inside.map(|drive| drive.id));
    }
    match drives.is_empty() {
        true => Err(AdminError::bad_request(
            "name at least one drive, or an enclosure that has one",
        )),
        false => Ok(drives),
    }
}

/// The edits that give `drives` the label, and the catalog after them.
fn relabel(
    catalog: &ClassCatalog,
    label: Option<&str>,
    drives: &BTreeSet<DriveId>,
) -> Result<(Vec<DocumentEdit>, ClassCatalog), AdminError> {
    let mut pools: BTreeMap<_, _> = catalog.pools().map(|one| (one.id, one.clone())).collect();
    for pool in pools.values_mut() {
        pool.drives.retain(|drive| !drives.contains(drive));
    }
    if let Some(label) = label {
        let last = pools.keys().next_back().copied().unwrap_or(PoolId::ANY);
        let id = catalog.pool_labelled(label).map(|pool| pool.id);
        let id = id.or(last.next()).ok_or_else(|| {
            AdminError::conflict(format!(
                "the cluster has used {last} labels; reuse one of them"
            ))
        })?;
        let pool = pools.entry(id).or_insert_with(|| Pool {
            id,
            label: label.to_owned(),
            drives: BTreeSet::new(),
        });
        pool.drives.extend(drives);
    }
    let changed = pools
        .values()
        .filter(|new| catalog.pool(new.id) != Some(new));
    let edits = changed.map(Pool::put).collect();
    Ok((edits, catalog.with_pools(pools)))
}

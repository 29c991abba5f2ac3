//! Drains the drives that predict their failure, within the limits of the brake (PROTOCOLS 23).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use enfilade_meta::api::document::from_json;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::moves::Subject;
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_meta::env::Env;
use enfilade_meta::typed_document;
use enfilade_placement::liveness::avalanche_limit;
use enfilade_placement::{Drive, DriveId};

use crate::api::error::AdminError;
use crate::api::extract::Cluster;
use crate::api::hardware::plans::{Change, dry_run};
use crate::api::routes::Admin;
use crate::hardware::Inventory;

/// The kind of the document that lists the drains.
const KIND: &str = "predicted-drains";

/// The pause between two looks at the records, and after a drain was not possible.
const PERIOD: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(60);

/// The period over which the brake counts.
const WINDOW_MS: u64 = 3_600_000;

/// The group time at which each drain began. A drive stays listed, so that an operator's `--undo`
/// holds.
type Drains = BTreeMap<DriveId, u64>;

/// Runs in every process, and acts in the one that leads the root group.
pub(crate) async fn run(admin: Weak<Admin>, env: Env) {
    loop {
        let pause = match admin.upgrade().filter(|admin| admin.exports_status()) {
            None => PERIOD,
            Some(admin) => drain_next(admin, &env).await.unwrap_or(RETRY),
        };
        env.clock.sleep(pause).await;
    }
}

/// Drains at most one drive, and returns the time until the next look.
async fn drain_next(admin: Arc<Admin>, env: &Env) -> Result<Duration, AdminError> {
    // The status keeps these documents current.
    let (view, documents) = (admin.monitor.view(), admin.documents()?.current());
    if candidates(&view, &documents)?.is_empty() {
        return Ok(PERIOD);
    }
    let metadata = Arc::clone(admin.metadata()?);
    let cluster = Cluster { admin, metadata };
    let facts = cluster.planning_facts().await?;
    let (view, (revision, mut drains)) = (&facts.view, drains(&facts.documents)?);
    for drive in candidates(view, &facts.documents)? {
        let subject = Subject::Drive(drive.id);
        let planned = dry_run(&facts, &Change::Drain(vec![subject])).await?;
        let name = facts.inventory.describe(drive);
        if let Some(cause) = planned.refusal() {
            tracing::warn!(
                drive = name,
                cause,
                "cannot drain a drive that predicts its failure"
            );
            continue;
        }
        cluster
            .submit(RootCommand::Drain { subject, on: true })
            .await?;
        tracing::warn!(drive = name, "draining a drive that predicts its failure");
        drains.retain(|id, _| view.topology.drives.contains_key(id));
        drains.insert(drive.id, view.time.0);
        let body = serde_json::to_vec(&Vec::from_iter(drains)).map_err(AdminError::internal)?;
        let edit = DocumentEdit::put(DocumentKey::cluster(KIND, ""), body).expecting(revision);
        cluster
            .admin
            .documents()?
            .edit(env, vec![edit], None)
            .await??;
        return Ok(PERIOD);
    }
    Ok(RETRY)
}

pub(crate) struct StoredDrains(Vec<(DriveId, u64)>);

typed_document!(StoredDrains, KIND, |body| from_json(body).map(StoredDrains));

/// The revision of the document, and its content.
fn drains(documents: &Documents) -> Result<(u64, Drains), AdminError> {
    let stored = documents.read("")?.map_or_default(|StoredDrains(all)| all);
    let revision = documents.revision_of(&DocumentKey::cluster(KIND, ""));
    Ok((revision, Drains::from_iter(stored)))
}

/// The drives that predict their failure, have never been drained for it, and pass the brake. A
/// firmware fault may make every drive of a batch raise the warning at once.
fn candidates<'a>(view: &'a RootView, documents: &Documents) -> Result<Vec<&'a Drive>, AdminError> {
    if view.is_recovering() {
        return Ok(Vec::new());
    }
    let (topology, (_, drains)) = (&view.topology, drains(documents)?);
    let recent = drains
        .iter()
        .filter(|(_, at)| at.saturating_add(WINDOW_MS) > view.time.0);
    let recent = recent.filter_map(|(id, _)| topology.drives.get(id));
    let allowed = avalanche_limit(topology).saturating_sub(recent.map(|it| it.capacity).sum());
    let inventory = Inventory::new(documents);
    let is_candidate = |drive: &&Drive| {
        inventory.predicts_failure(drive)
            && topology.is_present(drive.id)
            && !drains.contains_key(&drive.id)
            && drive.capacity <= allowed
    };
    Ok(topology.drives.values().filter(is_candidate).collect())
}

#[cfg(test)]
mod tests {
    use enfilade_host::hardware::Device;
    use enfilade_meta::api::command::GroupTime;
    use enfilade_meta::api::document::Document;
    use enfilade_placement::sample;

    use super::*;
    use crate::hardware::tests::documents;

    /// PROTOCOLS 23.
    #[test]
    fn an_hour_allows_one_enclosure_of_predicted_drains_and_each_drive_one() {
        let mut view = RootView {
            topology: sample::topology(&[&[6]]),
            level: 3,
            ..RootView::default()
        };
        let first = view.topology.drives.values().next().unwrap().enclosure;
        let drives = view.topology.drives.values();
        let drained: Vec<_> = drives
            .filter(|it| it.enclosure == first)
            .map(|it| (it.id, 0))
            .collect();
        let (all, body) = (
            view.topology.drives.len(),
            serde_json::to_vec(&drained).unwrap().into(),
        );
        let record = (
            DocumentKey::cluster(KIND, ""),
            Document { revision: 2, body },
        );
        let warned = |bits| documents(&view.topology, |_| (Device::default(), bits));
        let (hot, failing) = (warned(2), warned(4));
        let count = |view: &RootView, documents| candidates(view, documents).ok().unwrap().len();
        assert_eq!((count(&view, &hot), count(&view, &failing)), (0, all));
        let known = failing
            .iter()
            .map(|(key, document)| (key.clone(), document.clone()));
        let later: Documents = known.chain([record]).collect();
        assert_eq!(count(&view, &later), 0);
        view.time = GroupTime(WINDOW_MS);
        assert_eq!(count(&view, &later), all - drained.len());
        view.level = 2;
        assert_eq!(count(&view, &later), 0);
    }
}

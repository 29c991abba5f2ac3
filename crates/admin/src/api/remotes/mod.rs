//! The routes of tiers (`/tiers`), and of remote buckets and webhooks (`/remotes`).

mod claim;
mod copy;
mod options;
mod registration;
mod removal;
mod report;

use std::sync::Arc;

use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_meta::api::document::{DocumentEdit, Documents};
use enfilade_meta::api::root::RootRefusal;
use enfilade_meta::env::Env;

pub(super) use self::registration::check_storage_class_name;
pub(crate) use self::report::findings;
use super::error::AdminError;
use super::extract::{Cluster, Json, Param};
use super::table::Access::{Read, Write};
use super::table::{Route, get, post};

/// The remotes that a group of routes manages. Both groups share one set of names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Collection {
    Tiers,
    Others,
}

impl Collection {
    fn of(kind: RemoteKind) -> Self {
        match kind {
            RemoteKind::Tier => Self::Tiers,
            RemoteKind::Bucket | RemoteKind::Webhook => Self::Others,
        }
    }

    /// The noun in messages, which is also the command.
    fn noun(self) -> &'static str {
        match self {
            Self::Tiers => "tier",
            Self::Others => "remote",
        }
    }
}

pub(super) fn routes() -> Vec<Route> {
    use Collection::{Others, Tiers};

    let list = |of| move |cluster| report::list(of, cluster);
    let add = |of| move |cluster, Json(settings)| registration::add(of, cluster, settings);
    let show = |of| move |Param(name), cluster| report::show(of, cluster, name);
    let update =
        |of| move |Param(name), cluster, Json(new)| registration::update(of, cluster, name, new);
    let remove =
        |of| move |Param(name), cluster, Json(how)| removal::remove(of, cluster, name, how);
    vec![
        get("/tiers", Read, list(Tiers)).about("Lists the tiers (`tier list`)."),
        post("/tiers", Write, add(Tiers))
            .about("Adds a tier (`tier add`).")
            .fails(409, "The probe failed."),
        get("/tiers/{name}", Read, show(Tiers)).about("Returns a tier (`tier show`)."),
        post("/tiers/{name}", Write, update(Tiers))
            .about("Changes a tier (`tier update`).")
            .fails(409, "The probe failed."),
        post("/tiers/{name}/claim", Write, claim::claim)
            .about("Takes ownership of a tier (`tier claim`)."),
        post("/tiers/{name}/remove", Write, remove(Tiers)).about("Removes a tier (`tier remove`)."),
        get("/remotes", Write, list(Others)).about(
            "Lists the remote buckets and webhooks (`remote list`). It needs `admin:Write`, \
             because a webhook's URL may be a secret.",
        ),
        post("/remotes", Write, add(Others))
            .about("Adds a remote (`remote add`).")
            .fails(409, "The probe failed."),
        get("/remotes/{name}", Write, show(Others)).about("Returns a remote (`remote show`)."),
        post("/remotes/{name}", Write, update(Others))
            .about("Changes a remote (`remote update`).")
            .fails(409, "The probe failed."),
        post("/remotes/{name}/remove", Write, remove(Others))
            .about("Removes a remote (`remote remove`)."),
    ]
}

/// Returns a remote and the revision of its document.
fn find(documents: &Documents, of: Collection, name: &str) -> Result<(Remote, u64), AdminError> {
    let noun = of.noun();
    match remotes::by_name(documents, name)? {
        Some(remote) if Collection::of(remote.kind) == of => {
            let revision = documents.get(&remote.key()).map_or(0, |one| one.revision);
            Ok((remote, revision))
        }
        Some(other) => Err(AdminError::not_found(format!(
            "{name} is a {}; use `enfilade {}`",
            other.kind,
            Collection::of(other.kind).noun()
        ))),
        None => Err(AdminError::not_found(format!(
            "{noun} {name:?} does not exist; see `enfilade {noun} list`"
        ))),
    }
}

/// Stores a remote whose document has `revision`, 0 for a new one.
async fn store(
    cluster: &Cluster,
    remote: &Remote,
    revision: u64,
) -> Result<Arc<Documents>, AdminError> {
    let edit = DocumentEdit::put(remote.key(), remote.encode());
    commit(cluster, vec![edit.expecting(revision)]).await
}

async fn commit(cluster: &Cluster, edits: Vec<DocumentEdit>) -> Result<Arc<Documents>, AdminError> {
    let cache = cluster.admin.documents()?;
    match cache.edit(&Env::real(), edits, None).await? {
        Ok(documents) => Ok(documents),
        Err(RootRefusal::StaleDocument) => Err(AdminError::conflict(
            "another request changed the remote meanwhile; run the command again",
        )),
        Err(refusal) => Err(refusal.into()),
    }
}

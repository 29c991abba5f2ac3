//! The routes of tiers (`/tiers`), and of remote buckets and webhooks (`/remotes`).

mod claim;
mod copy;
mod registration;
mod removal;
mod report;

use std::sync::Arc;

use axum::routing::{get, post};
use enfilade_core::api::document::{DocumentEdit, Documents};
use enfilade_core::api::root::RootRefusal;
use enfilade_core::env::Env;
use enfilade_gateway::remotes::{self, Remote, RemoteKind};

pub(super) use self::registration::check_storage_class_name;
pub(crate) use self::report::warnings;
use super::error::AdminError;
use super::extract::{Cluster, Json, Param};
use super::routes::Routes;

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

pub(super) fn routes() -> Routes {
    let claim = post(claim::claim);
    let tiers = routes_of(Collection::Tiers).route("/tiers/{name}/claim", claim);
    tiers.merge(routes_of(Collection::Others))
}

fn routes_of(of: Collection) -> Routes {
    let list = move |cluster| report::list(of, cluster);
    let add = move |cluster, Json(settings)| registration::add(of, cluster, settings);
    let show = move |Param(name), cluster| report::show(of, cluster, name);
    let update =
        move |Param(name), cluster, Json(new)| registration::update(of, cluster, name, new);
    let remove = move |Param(name), cluster, Json(how)| removal::remove(of, cluster, name, how);
    let base = format!("/{}s", of.noun());
    Routes::new()
        .route(&base, get(list).post(add))
        .route(&format!("{base}/{{name}}"), get(show).post(update))
        .route(&format!("{base}/{{name}}/remove"), post(remove))
}

/// Returns a remote and the revision of its document.
fn find(documents: &Documents, of: Collection, name: &str) -> Result<(Remote, u64), AdminError> {
    let noun = of.noun();
    match remotes::by_name(documents, name) {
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

//! Adoption of an existing S3 bucket.

use enfilade_gateway::import::{self, ImportOptions};
use enfilade_gateway::jobs::{JobError, JobSpec};
use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_meta::api::document::Documents;
use enfilade_meta::env::Env;

use crate::api::cluster::jobs;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::model::import::ImportRequest;
use crate::model::jobs::Job;

pub(super) async fn start(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<ImportRequest>,
) -> Reply<Job> {
    import::check_bucket_name(&name).map_err(AdminError::bad_request)?;
    let source = source(&*cluster.documents().await?, &request.from)?.id;
    if request.dry_run {
        let spec = JobSpec::ImportPreview {
            source,
            skip_unreadable: request.skip_unreadable,
            accept_loss: request.accept_loss,
        };
        return Ok(Json(jobs::start(&cluster, spec).await?));
    }
    if cluster.view().await?.is_recovering() {
        return Err(JobError::Interrupted.into());
    }
    let options = ImportOptions {
        source,
        skip_unreadable: request.skip_unreadable,
        accept_loss: request.accept_loss,
    };
    let (metadata, documents) = (&*cluster.metadata, cluster.admin.documents()?);
    let env = Env::real();
    let id = import::start(metadata, &env, documents, &name, options).await?;
    Ok(Json(jobs::describe(&cluster, id).await?))
}

/// The remote bucket with this name.
pub(super) fn source(documents: &Documents, name: &str) -> Result<Remote, AdminError> {
    let remote = remotes::by_name(documents, name)?;
    let remote = remote.filter(|remote| remote.kind == RemoteKind::Bucket && !remote.removing);
    remote.ok_or_else(|| {
        AdminError::not_found(format!(
            "there is no remote bucket {name:?}; see `enfilade remote list`"
        ))
    })
}

//! Returns a versioned bucket to an earlier time.

use enfilade_gateway::jobs::{JobSpec, submitted_name, unfinished};
use enfilade_gateway::rollback::obstacle;
use enfilade_host::parse;
use enfilade_meta::api::key::KEY_LEN_MAX;
use enfilade_meta::env::Env;

use super::catalog::bucket_id;
use crate::api::cluster::jobs;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::model::bucket_settings::RollbackRequest;
use crate::model::jobs::Job;

pub(super) async fn start(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<RollbackRequest>,
) -> Reply<Job> {
    let RollbackRequest {
        to,
        prefix,
        dry_run,
    } = request;
    let view = cluster.view().await?;
    let documents = cluster.documents().await?;
    let bucket = bucket_id(&view, &name)?;
    let refusal = |cause: &str| format!("cannot roll back bucket {name}: {cause}");
    let to_ms = parse::time_ms(&to).map_err(|cause| AdminError::bad_request(refusal(&cause)))?;
    let prefix =
        parse::prefix(&prefix).map_err(|cause| AdminError::bad_request(refusal(&cause)))?;
    if prefix.len() > KEY_LEN_MAX {
        let cause = "the prefix is longer than any key";
        return Err(AdminError::bad_request(refusal(cause)));
    }
    let began_ms = Env::real().clock.wall_ms();
    if let Some(cause) = obstacle(&documents, (&view.buckets[&name], &prefix), to_ms, began_ms) {
        return Err(AdminError::conflict(refusal(&cause)));
    }
    for (id, spec) in unfinished(&documents) {
        if let JobSpec::Rollback {
            prefix: other,
            to_ms: other_ms,
            dry_run: false,
            ..
        } = &spec
            && spec.bucket() == Some(bucket)
            && (other.starts_with(&prefix) || prefix.starts_with(other))
            && !dry_run
        {
            if (other, *other_ms) == (&prefix, to_ms) {
                return Ok(Json(jobs::describe(&cluster, id).await?));
            }
            let id = submitted_name(id);
            let cause = format!("job {id} is rolling these keys back; wait for it, or cancel it");
            return Err(AdminError::conflict(refusal(&cause)));
        }
    }
    let spec = JobSpec::Rollback {
        bucket,
        prefix,
        to_ms,
        began_ms,
        dry_run,
    };
    Ok(Json(jobs::start(&cluster, spec).await?))
}

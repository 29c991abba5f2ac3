//! The copies of an object. The answer comes from its record, and after a restore also from the
//! drives. No tier is contacted.

use std::time::{Duration, UNIX_EPOCH};

use enfilade_gateway::{bucket_account, remotes, tiering};
use enfilade_iam::{Caller, Request, decide};
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::key::{KEY_LEN_MAX, ObjectKey};
use enfilade_meta::api::record::{ObjectRecord, Place, VersionId, VersionKind};
use enfilade_meta::api::residency::{CopyState, ReplicationState, Restore};
use enfilade_meta::api::root::RootView;
use enfilade_placement::BucketId;
use http::StatusCode;
use http::request::Parts;
use tokio::time::timeout;

use super::tier_rules::{policy, remote_name, show_rule};
use crate::api::auth::condition_keys;
use crate::api::buckets::catalog::bucket_id;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::identity::bucket_policy;
use crate::api::table::Access::Read;
use crate::api::table::{Route, post};
use crate::health::FACTS_TIMEOUT;
use crate::model::states::{CopyKind, CopyStatus, ObjectState};
use crate::model::tiering::{FindObject, LOCAL, ObjectCopies, ObjectCopy};

/// The S3 version id of what was written while versioning was not enabled.
const NULL: &str = "null";

/// The last second that RFC 3339 can express.
const SECONDS_MAX: u64 = 253_402_300_799;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![post("/objects/where", Read, locate).about(
        "Lists the copies of a version (`object where`). The caller also needs access to \
             the object.",
    )]
}

async fn locate(
    cluster: Cluster,
    parts: Parts,
    Json(request): Json<FindObject>,
) -> Reply<ObjectCopies> {
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let id = bucket_id(&view, &request.bucket)?;
    let documents = cluster.documents().await?;
    authorize(&parts, &view, &documents, &request)?;
    let record = timeout(FACTS_TIMEOUT, find(&cluster, id, &request)).await??;
    let FindObject { bucket, key, .. } = request;
    let services = cluster.admin.services()?;
    let is_lost = enfilade_recovery::check::has_lost_local(&services, id, (&key, &record));
    let is_lost = timeout(FACTS_TIMEOUT, is_lost).await?;
    let is_lost = is_lost.map_err(AdminError::unavailable)?;
    let is_local = record.is_local() && !is_lost;
    let (policy, residency) = (policy(&documents, &bucket, id)?, record.residency());
    let rule = policy.entry_for(&key);
    let lacks_local = policy.keeps_local(&key) && !is_local;
    let required = rule.iter().flat_map(|(_, rule)| &rule.copies);
    let lacking = required.filter(|tier| residency.verified_on(**tier).is_none());
    let mut missing = Vec::from_iter(lacks_local.then(|| LOCAL.to_owned()));
    missing.extend(lacking.map(|tier| remote_name(&documents, *tier)));
    Ok(Json(ObjectCopies {
        version_id: match record.null_version {
            true => NULL.to_owned(),
            false => record.stamp.to_string(),
        },
        size: record.len,
        etag: record.etag.clone(),
        modified: time(record.modified_ms),
        accessed: (residency.accessed_ms > 0).then(|| time(residency.accessed_ms)),
        state: state(&record, is_local),
        restored_until: match residency.restore {
            Some(Restore::Until(end)) => Some(time(end)),
            _ => None,
        },
        offline: !is_local && is_archived(&documents, &record),
        copies: copies(&documents, &record, is_local),
        missing,
        rule: rule.map(|(prefix, rule)| show_rule(&documents, &bucket, prefix, rule)),
        pin: policy.pin_for(&key).map(str::to_owned),
        bucket,
        key,
    }))
}

/// Admits administrators, and operators whose policies let them read the object.
fn authorize(
    parts: &Parts,
    view: &RootView,
    documents: &Documents,
    wanted: &FindObject,
) -> Result<(), AdminError> {
    let context = &condition_keys(parts);
    let administer = Request {
        action: "admin:Write",
        resource: "arn:enfilade:admin:::objects",
        context,
    };
    let action = match wanted.version_id {
        Some(_) => "s3:GetObjectVersion",
        None => "s3:GetObject",
    };
    let resource = &format!("arn:aws:s3:::{}/{}", wanted.bucket, wanted.key);
    let read = Request {
        action,
        resource,
        context,
    };
    let bucket = view.buckets.get(wanted.bucket.as_str());
    if let (Some(caller), Some(bucket)) = (parts.extensions.get::<Caller>(), bucket) {
        if caller.evaluate(&administer).is_allowed() {
            return Ok(());
        }
        let (account, policy) = (bucket_account(bucket), bucket_policy(documents, bucket)?);
        if decide(Some(caller), &read, account, policy.as_ref(), false).is_allowed() {
            return Ok(());
        }
    }
    let message =
        format!("access denied: finding copies needs {action} on {resource:?}, or admin:Write");
    Err(AdminError::new(StatusCode::FORBIDDEN, message))
}

async fn find(
    cluster: &Cluster,
    id: BucketId,
    request: &FindObject,
) -> Result<ObjectRecord, AdminError> {
    let FindObject { bucket, key, .. } = request;
    if key.is_empty() || key.len() > KEY_LEN_MAX {
        return Err(AdminError::bad_request(format!(
            "invalid key: write BUCKET/KEY with a key of 1 to {KEY_LEN_MAX} bytes"
        )));
    }
    let version = request.version_id.as_deref().map(|text| match text {
        NULL => Ok(VersionId::Null),
        _ => (text.parse().map(VersionId::Stamp))
            .map_err(|_| AdminError::bad_request(format!("invalid version id {text:?}"))),
    });
    let (at, version) = (ObjectKey::new(id, key), version.transpose()?);
    let problem = match (cluster.metadata.object(&at, version).await?, version) {
        (Some(found), _) if found.record.kind == VersionKind::Object => return Ok(found.record),
        (Some(_), _) => "is a delete marker: select an older version with --version-id",
        (None, Some(_)) => "has no such version",
        (None, None) => "does not exist",
    };
    Err(AdminError::not_found(format!(
        "object {key:?} in bucket {bucket} {problem}"
    )))
}

fn state(record: &ObjectRecord, is_local: bool) -> ObjectState {
    let residency = record.residency();
    let has = |state| residency.in_state(state).next().is_some();
    match (is_local, residency.restore) {
        (false, _)
            if residency
                .copies
                .iter()
                .all(|copy| copy.state == CopyState::Pending) =>
        {
            ObjectState::Lost
        }
        (true, Some(Restore::Until(_))) => ObjectState::Restored,
        (true, _) if has(CopyState::Verified) => ObjectState::Premigrated,
        (true, _) => ObjectState::Resident,
        (false, Some(_)) => ObjectState::Restoring,
        (false, None) if residency.class.is_none() && has(CopyState::Source) => {
            ObjectState::Importing
        }
        (false, None) => ObjectState::Migrated,
    }
}

fn is_archived(documents: &Documents, record: &ObjectRecord) -> bool {
    let copies = record.residency().copies.iter();
    let mut readable = copies
        .filter(|copy| copy.state != CopyState::Pending)
        .peekable();
    let archives =
        |tier| enfilade_gateway::remotes::by_id(documents, tier).is_some_and(|it| it.archives());
    readable.peek().is_some() && readable.all(|copy| archives(copy.remote))
}

fn copies(documents: &Documents, record: &ObjectRecord, is_local: bool) -> Vec<ObjectCopy> {
    let url = |id| {
        let remote = remotes::by_id(documents, id);
        remote.map_or_else(String::new, |remote| remote.endpoint.location.to_string())
    };
    let local = is_local.then(|| ObjectCopy {
        place: LOCAL.to_owned(),
        kind: CopyKind::Local,
        state: CopyStatus::Stored,
        since: None,
        location: layout(record),
    });
    let remote = record.residency().copies.iter().map(|copy| {
        let (kind, state) = match copy.state {
            CopyState::Pending => (CopyKind::Tier, CopyStatus::Pending),
            CopyState::Verified => (CopyKind::Tier, CopyStatus::Verified),
            CopyState::Damaged => (CopyKind::Tier, CopyStatus::Damaged),
            CopyState::Source => (CopyKind::Source, CopyStatus::Stored),
        };
        let mut location = url(copy.remote);
        if copy.state != CopyState::Source {
            let manifest = tiering::manifest_path(&copy.name);
            location = format!("{}/{manifest}", location.trim_end_matches('/'));
        }
        ObjectCopy {
            place: remote_name(documents, copy.remote),
            kind,
            state,
            since: Some(time(copy.since_ms)),
            location,
        }
    });
    let replicas = record.residency().replication.iter().map(|(id, state)| {
        let state = match state {
            ReplicationState::Pending => CopyStatus::Pending,
            ReplicationState::Completed => CopyStatus::Completed,
            ReplicationState::Failed => CopyStatus::Failed,
        };
        ObjectCopy {
            place: remote_name(documents, *id),
            kind: CopyKind::Replica,
            state,
            since: None,
            location: url(*id),
        }
    });
    local.into_iter().chain(remote).chain(replicas).collect()
}

/// Describes how the local data is stored.
fn layout(record: &ObjectRecord) -> String {
    let Some(blobs) = record.content.in_record() else {
        return "erasure-coded; see `enfilade bucket extents`".to_owned();
    };
    let (mut code, mut volumes) = (None, Vec::new());
    for blob in blobs {
        if let Place::Striped {
            profile, extents, ..
        } = &blob.place
        {
            code = Some(profile);
            volumes.extend(extents.iter().map(|extent| extent.volume));
        }
    }
    volumes.sort_unstable();
    volumes.dedup();
    let plural = if volumes.len() == 1 { "" } else { "s" };
    let volumes: Vec<String> = volumes.iter().map(ToString::to_string).collect();
    match code {
        Some(code) => format!("{code} in volume{plural} {}", volumes.join(", ")),
        None => "inline, with the metadata".to_owned(),
    }
}

fn time(unix_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs((unix_ms / 1000).min(SECONDS_MAX));
    humantime::format_rfc3339_seconds(time).to_string()
}

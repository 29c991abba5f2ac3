//! Quotas of buckets and users.

use std::collections::BTreeSet;
use std::sync::Arc;

use enfilade_gateway::quota::{Amount, Owners, Quota};
use enfilade_gateway::subject::{QUOTA, Subject};
use enfilade_host::plural::counted;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::document::TypedDocument as _;
use enfilade_meta::api::root::RootView;
use enfilade_placement::units::ByteSize;
use http::Uri;
use tokio::time::timeout;

use super::subjects;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::routes::Admin;
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::health::FACTS_TIMEOUT;
use crate::model::quotas::{self as model, Limit, SetQuota};
use crate::model::subject::SubjectName;

/// The largest limit: the usage counters are signed.
const LIMIT_MAX: u64 = i64::MAX.unsigned_abs();

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/quotas", Read, list).about("Lists the quotas (`quota list`)."),
        post("/quotas", Write, set).about("Sets a quota (`quota set`)."),
        get("/quotas/show", Read, show)
            .about("Returns the quota of a bucket or a user (`quota show`).")
            .query("bucket", "The name of a bucket.")
            .query("user", "The name of a user, instead."),
        post("/quotas/remove", Write, remove).about("Removes a quota (`quota remove`)."),
    ]
}

/// The root state, and documents that are at least as new.
struct Snapshot<'a> {
    admin: &'a Admin,
    view: Arc<RootView>,
    documents: Arc<Documents>,
}

impl<'a> Snapshot<'a> {
    async fn read(cluster: &'a Cluster) -> Result<Self, AdminError> {
        Ok(Self {
            admin: &cluster.admin,
            view: timeout(FACTS_TIMEOUT, cluster.view()).await??,
            documents: cluster.documents().await?,
        })
    }

    /// The subject of a name, and the revision and content of its quota if it has one.
    fn find(&self, name: &SubjectName) -> Result<(Subject, Option<(u64, Quota)>), AdminError> {
        let subject = subjects::resolve(&self.view, &self.documents, name)?;
        let Some(document) = self.documents.get(&subject.key(QUOTA)) else {
            return Ok((subject, None));
        };
        // Gateways refuse all writes under an unreadable quota, so it is shown with limits of 0.
        let (bytes, objects) = (Some(0), Some(0));
        let quota = Quota::parse(&document.body).unwrap_or(Quota { bytes, objects });
        Ok((subject, Some((document.revision, quota))))
    }

    async fn all(&self) -> Result<Vec<model::Quota>, AdminError> {
        let buckets = self.view.buckets.values();
        let buckets = buckets.map(|one| (&one.name, Subject::Bucket(one.id)));
        let buckets = buckets.filter(|(_, one)| self.documents.get(&one.key(QUOTA)).is_some());
        let buckets = buckets.map(|(name, _)| SubjectName::Bucket(name.clone()));
        let users = self.documents.of_kind(QUOTA);
        let users = users.map(|(name, _)| SubjectName::User(name.to_owned()));
        let mut quotas = Vec::new();
        for name in buckets.chain(users) {
            if let Ok((subject, Some((_, quota)))) = self.find(&name) {
                quotas.push((name, subject, quota));
            }
        }
        self.measure(quotas).await
    }

    /// Adds the current usage to quotas.
    async fn measure(
        &self,
        quotas: Vec<(SubjectName, Subject, Quota)>,
    ) -> Result<Vec<model::Quota>, AdminError> {
        if quotas.is_empty() {
            return Ok(Vec::new());
        }
        let directory = self.admin.identities.directory(&self.documents);
        let owners = Owners::new(&self.view, &self.documents, &directory);
        let buckets = quotas.iter().flat_map(|(_, one, _)| owners.buckets(one));
        let buckets: BTreeSet<_> = buckets.collect();
        let usages = timeout(FACTS_TIMEOUT, self.admin.metadata()?.usage_of(&buckets)).await??;
        let describe = |(name, subject, quota): (SubjectName, Subject, Quota)| {
            let buckets = owners.buckets(&subject);
            let used = Amount::of(&buckets, &usages);
            model::Quota {
                subject: name,
                bytes: quota.bytes,
                objects: quota.objects,
                used_bytes: used.bytes,
                used_objects: used.objects,
                buckets: buckets.len() as u64,
            }
        };
        Ok(quotas.into_iter().map(describe).collect())
    }

    async fn measure_one(
        &self,
        quota: (SubjectName, Subject, Quota),
    ) -> Result<model::Quota, AdminError> {
        let measured = self.measure(vec![quota]).await?.pop();
        measured.ok_or_else(|| AdminError::internal("the usage of the quota is missing"))
    }
}

/// All quotas for `status` and the metrics; none if their usage cannot be read.
pub(crate) async fn report(
    admin: &Admin,
    view: &RootView,
    documents: Arc<Documents>,
) -> Vec<model::Quota> {
    if Subject::all(&documents, QUOTA).next().is_none() {
        return Vec::new();
    }
    let snapshot = Snapshot {
        admin,
        view: Arc::new(view.clone()),
        documents,
    };
    snapshot.all().await.unwrap_or_else(|error| {
        tracing::warn!(error = error.message, "failed to read the usage of quotas");
        Vec::new()
    })
}

async fn list(cluster: Cluster) -> Reply<Vec<model::Quota>> {
    Ok(Json(Snapshot::read(&cluster).await?.all().await?))
}

async fn show(uri: Uri, cluster: Cluster) -> Reply<model::Quota> {
    let name = subjects::of_query(&uri)?;
    let snapshot = Snapshot::read(&cluster).await?;
    let (subject, found) = snapshot.find(&name)?;
    let (_, quota) = found.ok_or_else(|| no_quota(&name))?;
    Ok(Json(snapshot.measure_one((name, subject, quota)).await?))
}

async fn set(cluster: Cluster, Json(request): Json<SetQuota>) -> Reply<model::Quota> {
    let name = request.subject.clone();
    let snapshot = Snapshot::read(&cluster).await?;
    let (subject, found) = snapshot.find(&name)?;
    let (revision, old) = found.unwrap_or_default();
    let quota = merge(old, &request)
        .map_err(|why| AdminError::bad_request(format!("cannot set the quota of {name}: {why}")))?;
    let measured = snapshot.measure_one((name, subject.clone(), quota)).await?;
    if let Some(why) = below_usage(&request, &measured).filter(|_| !request.force) {
        return Err(AdminError::conflict(format!(
            "cannot set the quota of {}: {why}; delete data first, or use --force to refuse \
             further growth",
            request.subject
        )));
    }
    let body = serde_json::to_vec(&quota).map_err(AdminError::internal)?;
    subjects::store(&cluster, &subject, QUOTA, Some(revision), Some(body)).await?;
    Ok(Json(measured))
}

/// Describes a limit of the request that is below the current usage.
fn below_usage(request: &SetQuota, now: &model::Quota) -> Option<String> {
    let below = |limit: Option<Limit>, used| limit?.0.filter(|limit| *limit < used);
    let size = |bytes| format!("{bytes} bytes ({})", ByteSize::bytes(bytes));
    let objects = |count| counted(count, "object", "objects");
    let (limit, used) = match below(request.bytes, now.used_bytes) {
        Some(limit) => (size(limit), size(now.used_bytes)),
        None => {
            let limit = below(request.objects, now.used_objects)?;
            (objects(limit), objects(now.used_objects))
        }
    };
    Some(format!(
        "a limit of {limit} is below the current usage of {used}"
    ))
}

/// Applies the limits of a request to the existing ones.
fn merge(old: Quota, request: &SetQuota) -> Result<Quota, String> {
    if request.bytes.is_none() && request.objects.is_none() {
        return Err("give a limit of bytes or of objects".to_owned());
    }
    let quota = Quota {
        bytes: request.bytes.map_or(old.bytes, |limit| limit.0),
        objects: request.objects.map_or(old.objects, |limit| limit.0),
    };
    match quota.bytes.max(quota.objects) {
        None => Err("no limit would remain; use `enfilade quota remove`".to_owned()),
        Some(limit) if limit > LIMIT_MAX => Err(format!("a limit must not exceed {LIMIT_MAX}")),
        Some(_) => Ok(quota),
    }
}

async fn remove(cluster: Cluster, Json(name): Json<SubjectName>) -> Reply<SubjectName> {
    let (subject, found) = Snapshot::read(&cluster).await?.find(&name)?;
    found.ok_or_else(|| no_quota(&name))?;
    subjects::store(&cluster, &subject, QUOTA, None, None).await?;
    Ok(Json(name))
}

fn no_quota(name: &SubjectName) -> AdminError {
    AdminError::not_found(format!("{name} has no quota"))
}

//! The limits and shares of tenants.

use std::sync::Arc;

use enfilade_gateway::subject::Subject;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::qos::QOS;
use enfilade_meta::api::qos::{POLICIES_MAX, QosPolicy};
use enfilade_meta::api::root::RootView;

use super::subjects;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::model::qos::{
    BuiltInName, PolicyChange, PolicyValues, TenantName, TenantPolicies, TenantPolicy,
};
use crate::model::subject::SubjectName;

/// The most shares that a refusal lists.
const LISTED_MAX: usize = 5;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/qos", Read, list).about("Lists the limits and shares (`qos list`, `show`)."),
        post("/qos", Write, set)
            .about("Changes the policy of a tenant (`qos set`).")
            .fails(400, "A value is out of range.")
            .fails(409, "The shares would exceed 100 %."),
        post("/qos/remove", Write, remove).about("Removes the policy of a tenant (`qos remove`)."),
    ]
}

async fn list(cluster: Cluster) -> Reply<TenantPolicies> {
    let (documents, view) = (cluster.documents().await?, cluster.view().await?);
    let policies = policies(&view, &documents)?;
    let shares = policies.iter().filter_map(|policy| policy.share);
    let shares = shares.map(u32::from).sum();
    Ok(Json(TenantPolicies { policies, shares }))
}

async fn set(cluster: Cluster, Json(change): Json<PolicyChange>) -> Reply<TenantPolicy> {
    let PolicyChange { tenant, values } = change;
    let context = format!("cannot set the QoS policy of {tenant}");
    let invalid = |reason: &str| AdminError::bad_request(format!("{context}: {reason}"));
    if values == PolicyValues::default() {
        return Err(invalid("give a bandwidth, a request rate or a share"));
    }
    edit(&cluster, &tenant, |old, all| {
        let policy = values.over(old.unwrap_or_default());
        let checked = policy.check();
        checked.map_err(|error| invalid(&error.to_string()))?;
        let has_limit = policy.bandwidth.or(policy.requests).is_some();
        if has_limit && tenant == TenantName::BuiltIn(BuiltInName::Repair) {
            return Err(invalid(
                "repair takes only a share; limit its rate per drive with `enfilade settings set \
                 --pace-ceiling`",
            ));
        }
        match obstacle(&tenant, policy, all) {
            Some(reason) => Err(AdminError::conflict(format!("{context}: {reason}"))),
            None => Ok(Some(policy)),
        }
    })
    .await
}

async fn remove(cluster: Cluster, Json(tenant): Json<TenantName>) -> Reply<TenantPolicy> {
    edit(&cluster, &tenant, |old, _| match old {
        Some(_) => Ok(None),
        None => Err(AdminError::not_found(format!(
            "{tenant} has no QoS policy; see `enfilade qos list`"
        ))),
    })
    .await
}

/// The reason why `policy` does not fit beside the policies of the other tenants.
fn obstacle(tenant: &TenantName, policy: QosPolicy, all: &[TenantPolicy]) -> Option<String> {
    let others = || all.iter().filter(|other| other.tenant != *tenant);
    if others().count() >= POLICIES_MAX + BuiltInName::ALL.len() {
        return Some(format!(
            "{POLICIES_MAX} buckets and users have a policy, which is the maximum; remove one"
        ));
    }
    let shares = others().filter_map(|other| Some((other.share?, &other.tenant)));
    let mut shares: Vec<_> = shares.collect();
    shares.sort_by_key(|(share, _)| std::cmp::Reverse(*share));
    let taken: u32 = shares.iter().map(|(share, _)| u32::from(*share)).sum();
    let total = taken + u32::from(policy.share?);
    let largest = shares.iter().take(LISTED_MAX);
    let largest = Vec::from_iter(largest.map(|(share, tenant)| format!("{tenant} {share} %")));
    (total > 100).then(|| {
        format!(
            "the shares would add up to {total} %, and only {} % is free; ask for less, or lower \
             another share ({})",
            100u32.saturating_sub(taken),
            largest.join(", ")
        )
    })
}

/// Replaces or removes a policy as `decide` says, given the old one and all policies. The edit
/// applies only if no document has changed since, so the shares cannot exceed 100 %, and a policy
/// cannot outlive its user.
async fn edit(
    cluster: &Cluster,
    tenant: &TenantName,
    decide: impl Fn(Option<QosPolicy>, &[TenantPolicy]) -> Result<Option<QosPolicy>, AdminError>,
) -> Reply<TenantPolicy> {
    let decide = &decide;
    let change = |documents: Arc<Documents>| async move {
        let view = cluster.view().await?;
        let key = key(&view, &documents, tenant)?;
        let new = decide(
            documents.read_at(key.clone())?,
            &policies(&view, &documents)?,
        )?;
        let edit = match new {
            Some(policy) => DocumentEdit::put(key, policy.body()),
            None => DocumentEdit::delete(key),
        };
        let policy = TenantPolicy::new(tenant.clone(), new.unwrap_or_default());
        Ok((vec![edit], Json(policy)))
    };
    cluster.update(change).await
}

fn key(
    view: &RootView,
    documents: &Documents,
    tenant: &TenantName,
) -> Result<DocumentKey, AdminError> {
    let subject = match tenant.clone() {
        TenantName::Bucket(name) => SubjectName::Bucket(name),
        TenantName::User(name) => SubjectName::User(name),
        TenantName::BuiltIn(name) => return Ok(name.tenant().key()),
    };
    Ok(subjects::resolve(view, documents, &subject)?.key(QOS))
}

fn policies(view: &RootView, documents: &Documents) -> Result<Vec<TenantPolicy>, Unreadable> {
    let named = Subject::all(documents, QOS).filter_map(|(subject, _)| {
        let name = subjects::name_of(view, &subject)?;
        Some((name.into(), subject.key(QOS)))
    });
    let built_in = BuiltInName::ALL.map(|name| (TenantName::BuiltIn(name), name.tenant().key()));
    let read = |(name, key)| {
        let policy = documents.read_at(key)?;
        Ok(TenantPolicy::new(name, policy.unwrap_or_default()))
    };
    named.chain(built_in).map(read).collect()
}

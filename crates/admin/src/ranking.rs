//! Merges the activity of all gateways for a query, so nothing crosses the network while nobody
//! watches.

use std::cmp::Reverse;

use enfilade_host::activity::Summary;
use enfilade_host::activity::model::{
    ROWS_MAX, Recent, RecentQuery, RecentRequest, Subject, Top, TopQuery,
};
use serde::{Deserialize, Serialize};

use crate::api::routes::{Admin, Starting};

/// The internal route that returns the [`Summary`] of one process.
pub(super) const LOCAL_TOP: &str = "activity/local/top";

/// The internal route that returns the recent requests of one process.
pub(super) const LOCAL_REQUESTS: &str = "activity/local/requests";

/// The most names that a process sends. A name may rank higher in the cluster than on a gateway.
const SENT_MAX: usize = 2 * ROWS_MAX;

/// The body of a request to [`LOCAL_TOP`].
#[derive(Serialize, Deserialize)]
pub(super) struct LocalTopQuery {
    pub(super) subject: Subject,
    pub(super) query: TopQuery,
}

/// Ranks the requests of all gateways.
///
/// # Errors
/// When this process has not learned the topology yet.
pub(super) async fn top(admin: &Admin, subject: Subject, query: TopQuery) -> Result<Top, Starting> {
    let local = LocalTopQuery { subject, query };
    let mut responses = admin.directory.ask_others(LOCAL_TOP, || &local).await?;
    responses.received.push(local_top(admin, &local));
    let (mut sum, mut gateways) = (Summary::default(), 0);
    for summary in responses.received.into_iter().flatten() {
        sum.merge(&summary);
        gateways += 1;
    }
    Ok(Top {
        gateways,
        silent: responses.silent,
        ..sum.report(local.query.by, local.query.limit)
    })
}

/// This process's part of a ranking, or `None` if it has no gateway.
pub(super) fn local_top(admin: &Admin, local: &LocalTopQuery) -> Option<Summary> {
    admin.s3.get()?;
    let mut summary = admin.activity.summary(local.subject, &local.query);
    summary.truncate(local.query.by, SENT_MAX);
    Some(summary)
}

/// Lists the most recent requests of all gateways.
///
/// # Errors
/// When this process has not learned the topology yet.
pub(super) async fn recent(admin: &Admin, query: &RecentQuery) -> Result<Recent, Starting> {
    let mut responses = admin.directory.ask_others(LOCAL_REQUESTS, || query).await?;
    responses.received.push(local_recent(admin, query));
    let gateways = responses.received.iter().flatten().count();
    let mut requests: Vec<_> = responses.received.into_iter().flatten().flatten().collect();
    requests.sort_by_key(|one| Reverse(one.time_ms.saturating_add(one.duration_ms as u64)));
    requests.truncate(query.limit);
    Ok(Recent {
        gateways,
        silent: responses.silent,
        requests,
    })
}

/// This process's most recent requests, or `None` if it has no gateway.
pub(super) fn local_recent(admin: &Admin, query: &RecentQuery) -> Option<Vec<RecentRequest>> {
    admin.s3.get()?;
    let address = admin.directory.own_address().unwrap_or_default();
    Some(admin.activity.recent(query, &address))
}

//! Search: pages of the objects that match an expression and that the caller may read.
//!
//! The partitions evaluate the expression, and know nothing of permissions. The gateway drops the
//! matches that the caller may not see, and keeps them out of everything else in the response: a
//! page ends only when it is full of visible objects, at its deadline, or at the end of the prefix.

mod ahead;
mod describe;
mod token;
mod viewer;

use enfilade_placement::BucketId;
use std::net::IpAddr;
use std::time::Duration;
use utoipa::ToSchema;

use enfilade_iam::Caller;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::key::{KEY_LEN_MAX, ObjectKey, RowPrefix};
use enfilade_meta::api::query::PAGE_MAX;
use enfilade_meta::api::search::{Condition, Filter, SearchQuery};
use enfilade_meta::env;
use http::{HeaderMap, StatusCode};
use s3s::{S3Error, S3Result};
use serde::{Deserialize, Serialize};

pub(crate) use self::ahead::Lookaheads;
use self::viewer::Viewer;
use crate::front::response::Lease;
use crate::front::s3::{Backend, errors};
use crate::store::remotes::{self, RemoteKind};

/// A page begins no further request to the partitions after this time.
const PAGE_TIME: Duration = Duration::from_secs(1);

/// A page is full once its objects take this many bytes.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// The memory of a search: its page, a partition's page of 1 MiB, and as much found ahead.
const SEARCH_BYTES: usize = PAGE_BYTES_MAX + (2 << 20);

/// A request for one page of a search.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SearchRequest {
    pub bucket: String,
    /// A condition in the SQL dialect of S3 Select. A blank one matches every object.
    #[serde(default)]
    pub expression: String,
    /// Examines only the keys that begin with this. A literal star is written `\*`.
    #[serde(default)]
    pub prefix: String,
    /// Examines only this key.
    #[serde(default)]
    pub key: Option<String>,
    /// The most objects of the page, from 1 to 1,000, which is the default.
    #[serde(default)]
    pub limit: Option<u32>,
    /// The `next` of the previous page, from any process.
    #[serde(default)]
    pub after: Option<String>,
}

/// An authenticated caller, and the properties of its request that policies can test.
pub struct Requester {
    /// The principal.
    pub caller: Caller,
    /// The address of the client.
    pub peer: Option<IpAddr>,
    /// Whether the connection uses TLS.
    pub secure: bool,
    /// The request's headers. Only `Referer` and `User-Agent` are used.
    pub headers: HeaderMap,
}

/// One page of a search.
#[derive(Debug)]
pub struct SearchResults {
    /// The fields of each object as a JSON object, in key order.
    pub objects: Vec<String>,
    /// The token of the next page; `None` at the end. An empty page can have a successor.
    pub next: Option<String>,
    /// As [`Filter::warnings`].
    pub warnings: Vec<String>,
    lease: Option<Lease>,
}

/// A search that was refused or has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SearchError {
    /// The HTTP status that describes the cause.
    pub status: StatusCode,
    /// The cause.
    pub message: String,
}

/// The condition of an expression at the Unix time `now_ms`, with the tiers in `documents`.
pub fn condition(documents: &Documents, expression: &str, now_ms: u64) -> Condition {
    let remotes = remotes::all(documents).into_iter();
    let tiers = remotes.filter(|remote| remote.kind == RemoteKind::Tier);
    Condition {
        expression: expression.to_owned(),
        now_ms,
        tiers: tiers.map(|tier| (tier.id, tier.name)).collect(),
    }
}

/// Returns the next page of a search.
pub(crate) async fn page(
    backend: &Backend,
    requester: Requester,
    request: &SearchRequest,
) -> Result<SearchResults, SearchError> {
    let results = collect(backend, requester, request).await;
    results.map_err(|error| failure(request, &error))
}

/// The JSON body for a page.
pub(crate) fn response(
    backend: &Backend,
    page: SearchResults,
    request: &SearchRequest,
) -> Result<s3s::Body, SearchError> {
    let objects = page.objects.join(",");
    let next = serde_json::Value::from(page.next);
    let warnings = serde_json::Value::from(page.warnings);
    let mut json = format!(r#"{{"objects":[{objects}],"next":{next},"warnings":{warnings}}}"#);
    json.shrink_to_fit();
    let body = backend.responses.send(json.into(), page.lease);
    body.map_err(|error| failure(request, &error))
}

fn failure(request: &SearchRequest, error: &S3Error) -> SearchError {
    SearchError {
        status: (error.status_code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        message: format!(
            "cannot search bucket {:?}: {}",
            request.bucket,
            error.message().unwrap_or(error.code().as_str())
        ),
    }
}

/// The query with which a page begins.
fn first_query(
    backend: &Backend,
    request: &SearchRequest,
    bucket: BucketId,
    limit: u32,
) -> S3Result<SearchQuery> {
    let after = request.after.as_ref().filter(|token| !token.is_empty());
    let from = match (after, &request.key) {
        (Some(token), _) => token::open(backend, bucket, token)?,
        (None, Some(key)) => ObjectKey::new(bucket, key).row_prefix(),
        (None, None) => RowPrefix::default(),
    };
    let (documents, now_ms) = (backend.view.documents(), backend.env.clock.wall_ms());
    Ok(SearchQuery {
        bucket,
        prefix: request.key.as_ref().unwrap_or(&request.prefix).clone(),
        from,
        condition: condition(&documents, &request.expression, now_ms),
        limit,
        scanned_max: 0,
    })
}

async fn collect(
    backend: &Backend,
    requester: Requester,
    request: &SearchRequest,
) -> S3Result<SearchResults> {
    let limit = check_limits(request)?;
    let viewer = Viewer::admit(backend, requester, request).await?;
    let estimate = if request.key.is_some() {
        0
    } else {
        SEARCH_BYTES
    };
    let lease = backend.responses.lease(viewer.caller(), estimate).await?;
    let (clock, bucket) = (&backend.env.clock, viewer.bucket().id);
    let deadline = clock.now() + PAGE_TIME;
    let mut query = first_query(backend, request, bucket, limit)?;
    let (filter, condition) = compile(query.condition).await?;
    query.condition = condition;
    let is_wanted = |key: &String| {
        key.starts_with(&request.prefix) && request.key.as_ref().is_none_or(|one| one == key)
    };
    let mut ahead = request
        .after
        .as_ref()
        .and_then(|token| (backend.lookaheads).take(&continuation(request, token), clock.now()));
    let (mut objects, mut bytes) = (Vec::new(), 0);
    let next = loop {
        query.scanned_max = match request.key {
            // The row of the key is the first, if it exists.
            Some(_) => 1,
            None => viewer.pass().paced_piece().unwrap_or(u64::MAX),
        };
        let (root, search) = (backend.view.root(), |query| {
            backend.metadata.work().search(query)
        });
        let found = ahead.get_or_insert_default().page(&root, &query, search);
        let found = found.await.map_err(errors::metadata)?;
        viewer.pass().charge(found.scanned).await;
        let mut last = None;
        for (key, record) in found.matches.iter().filter(|(key, _)| is_wanted(key)) {
            tokio::task::coop::consume_budget().await;
            let Some(sight) = viewer.sight(backend, key, record, &filter) else {
                continue;
            };
            let object = describe::json(key, record, sight, &query.condition.tiers);
            bytes += object.len();
            objects.push(object);
            if objects.len() >= limit as usize || bytes >= PAGE_BYTES_MAX {
                last = Some(ObjectKey::new(bucket, key));
                break;
            }
        }
        match (last, found.next) {
            _ if request.key.is_some() => break None,
            // A full page always has a successor, whether or not hidden matches follow.
            (Some(last), _) => break last.row_prefix().after().map(RowPrefix::from_bytes),
            (None, Some(next)) if clock.now() < deadline => query.from = next,
            (None, next) => break next,
        }
        // Most matches may be hidden.
        query.limit = PAGE_MAX;
        tokio::task::yield_now().await;
    };
    let next = next.map(|next| token::seal(backend, bucket, &next));
    let next = next.transpose()?;
    if let Some((token, ahead)) = next.as_ref().zip(ahead) {
        (backend.lookaheads).keep(continuation(request, token), clock.now(), ahead);
    }
    let warnings = filter.warnings();
    Ok(SearchResults {
        objects,
        next,
        warnings,
        lease,
    })
}

fn continuation(request: &SearchRequest, token: &str) -> ahead::Continuation {
    [token, &request.prefix, &request.expression].map(str::to_owned)
}

/// Returns the size of the page.
fn check_limits(request: &SearchRequest) -> S3Result<u32> {
    let key_len = request.key.as_ref().map_or(0, String::len);
    if request.prefix.len().max(key_len) > KEY_LEN_MAX {
        let text = format!("the prefix or key is longer than {KEY_LEN_MAX} bytes");
        return Err(errors::invalid_argument(text));
    }
    match request.limit.unwrap_or(PAGE_MAX) {
        limit @ 1..=PAGE_MAX => Ok(limit),
        _ => Err(errors::invalid_argument(format!(
            "the limit of a page must be from 1 to {PAGE_MAX}"
        ))),
    }
}

async fn compile(typed: Condition) -> S3Result<(Filter, Condition)> {
    let filter = env::spawn_blocking(move || Filter::of_typed(&typed)).await;
    let filter = filter.map_err(|error| errors::internal("the parser failed", error))?;
    filter.map_err(|error| errors::invalid_argument(error.to_string()))
}

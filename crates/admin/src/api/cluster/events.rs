//! The history of the cluster, merged from all processes.

use std::sync::Arc;

use axum::extract::State;
use http::{Method, Uri};

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Json, query_value};
use crate::api::routes::Admin;
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, internal};
use crate::events::merge;
use crate::model::events::{Event, EventList, EventQuery};

const LIMIT_DEFAULT: u64 = 100;
const LIMIT_MAX: u64 = 10_000;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/events", Read, list)
            .about("Returns the newest events (`events`). It needs no quorum.")
            .query("since_ms", "The earliest time, in Unix milliseconds.")
            .query(
                "limit",
                "The most events: by default 100, and at most 10000.",
            ),
        internal(Method::POST, "/local/events", Write, local)
            .about("Returns the events that this process has recorded.")
            .for_peers(),
    ]
}

async fn list(State(admin): State<Arc<Admin>>, uri: Uri) -> Reply<EventList> {
    let number = |name: &str, default: u64| {
        let value = query_value(&uri, name).map_or(Ok(default), |text| text.parse());
        value.map_err(|_| AdminError::bad_request(format!("{name} must be a whole number")))
    };
    let limit = number("limit", LIMIT_DEFAULT)?;
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(AdminError::bad_request(format!(
            "limit must be 1 to {LIMIT_MAX}"
        )));
    }
    let (since_ms, limit) = (number("since_ms", 0)?, usize::try_from(limit).unwrap_or(0));
    let query = EventQuery { since_ms, limit };
    let others = admin.directory.ask_others("local/events", || query);
    let (own, others) = tokio::join!(admin.events.read(query), others);
    let mut others = others?;
    others.received.push(own);
    Ok(Json(EventList {
        events: merge(others.received, limit),
        silent: others.silent,
    }))
}

async fn local(State(admin): State<Arc<Admin>>, Json(query): Json<EventQuery>) -> Json<Vec<Event>> {
    Json(admin.events.read(query).await)
}

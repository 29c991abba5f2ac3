//! Records whether a chain is cabled as a ring.

use enfilade_core::api::root::RootCommand;
use enfilade_placement::ChainId;

use crate::api::error::Reply;
use crate::api::extract::{Cluster, Json, Target};
use crate::api::table::Access::Write;
use crate::api::table::{Route, post};
use crate::model::{MoveRequest, MoveResponse};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        post("/chains/{id}/close", Write, close)
            .about("Records that a chain is a ring (`chain close`)."),
        post("/chains/{id}/open", Write, open)
            .about("Records that a chain is no ring (`chain open`)."),
    ]
}

async fn close(
    Target(id): Target<ChainId>,
    cluster: Cluster,
    _: Json<MoveRequest>,
) -> Reply<MoveResponse> {
    let command = RootCommand::SetChain { id, closed: true };
    cluster.submit_with_timeout(command).await?;
    Ok(Json(MoveResponse::default()))
}

async fn open(
    Target(id): Target<ChainId>,
    cluster: Cluster,
    _: Json<MoveRequest>,
) -> Reply<MoveResponse> {
    let command = RootCommand::SetChain { id, closed: false };
    cluster.submit_with_timeout(command).await?;
    Ok(Json(MoveResponse::default()))
}

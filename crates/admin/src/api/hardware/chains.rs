//! Records how a chain is cabled.

use enfilade_meta::api::root::RootCommand;
use enfilade_placement::{ChainId, EnclosureId};

use crate::api::error::Reply;
use crate::api::extract::{Cluster, Json, Target};
use crate::api::table::Access::Write;
use crate::api::table::{Route, post};
use crate::model::service::EnclosureList;
use crate::model::{MoveRequest, MoveResponse};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        post("/chains/{id}/close", Write, close)
            .about("Records that a chain is a ring (`chain close`)."),
        post("/chains/{id}/open", Write, open)
            .about("Records that a chain is no ring (`chain open`)."),
        post("/chains/{id}/order", Write, order)
            .about("Records all enclosures of a chain, from its head (`chain order`)."),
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

async fn order(
    Target(id): Target<ChainId>,
    cluster: Cluster,
    Json(request): Json<EnclosureList>,
) -> Reply<MoveResponse> {
    let enclosures = request
        .enclosures
        .into_iter()
        .map(EnclosureId::new)
        .collect();
    cluster
        .submit_with_timeout(RootCommand::OrderChain { id, enclosures })
        .await?;
    Ok(Json(MoveResponse::default()))
}

//! Records whether a chain is cabled as a ring.

use axum::routing::post;
use enfilade_core::api::root::RootCommand;
use enfilade_placement::ChainId;

use crate::api::error::Reply;
use crate::api::extract::{Cluster, Json, Target};
use crate::api::routes::Routes;
use crate::model::{MoveRequest, MoveResponse};

pub(in crate::api) fn routes() -> Routes {
    Routes::new()
        .route("/chains/{id}/close", post(close))
        .route("/chains/{id}/open", post(open))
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

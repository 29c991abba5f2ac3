//! Confirms a jump of the only metadata replica's clock (PROTOCOLS 3).

use enfilade_meta::api::clocks::jump_key;
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::root::RootCommand;
use serde_json::{Value, json};

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::Write;
use crate::api::table::{Route, post};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        post("/clock/confirm", Write, confirm)
            .about("Lets expiry follow a clock that has jumped ahead (`cluster confirm-clock`).")
            .fails(409, "No jump awaits confirmation."),
    ]
}

async fn confirm(cluster: Cluster) -> Reply<Value> {
    if cluster.documents().await?.get(&jump_key()).is_none() {
        return Err(AdminError::conflict(
            "cannot confirm the clock: no jump awaits confirmation; see `enfilade status`",
        ));
    }
    let command = RootCommand::EditDocuments {
        edits: vec![DocumentEdit::delete(jump_key())],
        expected: None,
    };
    cluster.submit(command).await?;
    Ok(Json(json!({})))
}

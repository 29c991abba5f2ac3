//! Volumes and the ledger of missing or corrupt fragments.

use enfilade_meta::api::root::{LedgerRange, LedgerRow};
use tokio::time::timeout;

use crate::api::error::Reply;
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::Read;
use crate::api::table::{Route, get};
use crate::health::{FACTS_TIMEOUT, Sources};
use crate::status::gather::Volumes;
use crate::{model, status};

/// The maximum number of ledger rows in a response: about 4 MiB.
const LEDGER_MAX: usize = 30_000;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/volumes", Read, list).about("Lists the volumes (`volume list`)."),
        get("/ledger", Read, ledger)
            .about("Lists the missing and corrupt fragments (`volume ledger`)."),
    ]
}

async fn list(cluster: Cluster) -> Reply<Vec<model::Volume>> {
    let facts = cluster.facts_with(Volumes::All, Sources::Metadata).await?;
    let volumes = facts.volumes.iter();
    Ok(Json(
        volumes
            .map(|volume| status::volume(&facts.view, volume))
            .collect(),
    ))
}

/// Lists the ledger rows, which the status only counts.
async fn ledger(cluster: Cluster) -> Reply<Vec<model::Fault>> {
    let rows = timeout(FACTS_TIMEOUT, cluster.metadata.ledger(LEDGER_MAX)).await??;
    Ok(Json(faults(&rows)))
}

fn faults(rows: &[LedgerRow]) -> Vec<model::Fault> {
    let rows = rows.iter();
    rows.map(|row| {
        let (blob, stripes) = match &row.what {
            LedgerRange::Whole => (None, None),
            LedgerRange::Stripes { blob, first, last } => {
                (Some(blob.to_string()), Some((*first, *last)))
            }
        };
        model::Fault {
            volume: row.volume.get(),
            member: row.member,
            blob,
            stripes,
        }
    })
    .collect()
}

//! Backups of the metadata, and what is to be done after a restore, in the admin API
//! (PROTOCOLS 9).

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use enfilade_cluster::api::encoding::{decode, encode};
use enfilade_cluster::api::restore::ExportQuery;
use enfilade_cluster::api::root::RootCommand;
use enfilade_cluster::api::{MetadataClient, Result as Answered};
use enfilade_placement::RequestId;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Response, StatusCode};
use tokio::time::timeout;

use super::inventory::Holdings;
use super::routes::{Admin, Answer, bytes_of, json, read};
use crate::admin::api::extents;
use crate::admin::model;
use crate::admin::model::recovery::{Finish, GonePage, NewerAsk};
use crate::admin::status::recovery;

/// A page asks drives for hundreds of blobs.
const PAGE_TIME: Duration = Duration::from_secs(60);

/// What was not done, with the status of the answer.
type Failure = (StatusCode, String);

fn away(error: impl ToString) -> Failure {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

fn wrong(error: &anyhow::Error) -> Failure {
    (StatusCode::BAD_REQUEST, format!("{error:#}"))
}

async fn in_time<T>(page: impl Future<Output = Answered<T>>) -> Result<T, Failure> {
    let page = timeout(PAGE_TIME, page).await;
    page.map_err(|_| away("no answer in time"))?.map_err(away)
}

impl Admin {
    fn service(&self) -> Result<&Arc<dyn MetadataClient>, Failure> {
        let metadata = self.metadata.get();
        metadata.ok_or_else(|| away("the process is starting"))
    }

    /// `POST /admin/v1/export`: the next part of a group's rows, encoded as it travels inside the
    /// cluster.
    pub(crate) async fn export(&self, body: Incoming) -> Result<Answer, Failure> {
        let body = bytes_of(body).await.map_err(|error| wrong(&error))?;
        let query: ExportQuery = decode(&body)
            .context("the question is not understood")
            .map_err(|error| wrong(&error))?;
        let part = in_time(self.service()?.export(query)).await?;
        Ok(Response::new(Full::new(Bytes::from(encode(&part)))))
    }

    /// `GET /admin/v1/restore`.
    pub(crate) async fn restored(&self) -> Result<Answer, Failure> {
        let view = self
            .service()?
            .watch(0, Duration::ZERO)
            .await
            .map_err(away)?;
        Ok(json(StatusCode::OK, &recovery(&view)))
    }

    /// `POST /admin/v1/restore/...`.
    pub(crate) async fn restore(&self, what: &str, body: Incoming) -> Result<Answer, Failure> {
        match what {
            "newer" => {
                let ask: NewerAsk = read(body).await.map_err(|error| wrong(&error))?;
                let holdings = self.holdings().await?;
                Ok(json(
                    StatusCode::OK,
                    &in_time(holdings.newer(ask.after)).await?,
                ))
            }
            "finish" => {
                let how: Finish = read(body).await.map_err(|error| wrong(&error))?;
                self.finish(how).await
            }
            _ => Err((StatusCode::NOT_FOUND, "there is no such path".to_owned())),
        }
    }

    /// `POST /admin/v1/buckets/NAME/gone`.
    pub(crate) async fn gone(&self, name: &str, body: Incoming) -> Result<Answer, Failure> {
        let ask: model::extents::Ask = read(body).await.map_err(|error| wrong(&error))?;
        let holdings = self.holdings().await?;
        let absent = || (StatusCode::NOT_FOUND, "there is no such bucket".to_owned());
        let bucket = holdings.view.buckets.get(name).ok_or_else(absent)?.id;
        let page = async {
            let named = extents::page(holdings.metadata.as_ref(), bucket, ask).await?;
            Ok(GonePage {
                blobs: holdings.gone(name, &named.blobs).await?,
                next: named.next,
            })
        };
        Ok(json(StatusCode::OK, &in_time(page).await?))
    }

    /// What drives hold, to be compared with what records name.
    async fn holdings(&self) -> Result<Holdings, Failure> {
        let metadata = Arc::clone(self.service()?);
        let nodes = self
            .nodes
            .get()
            .ok_or_else(|| away("the process is starting"))?;
        Ok(Holdings {
            view: metadata.watch(0, Duration::ZERO).await.map_err(away)?,
            metadata,
            nodes: Arc::clone(nodes),
        })
    }

    /// Has the cluster take writes again.
    async fn finish(&self, how: Finish) -> Result<Answer, Failure> {
        let metadata = self.service()?;
        let view = metadata.watch(0, Duration::ZERO).await.map_err(away)?;
        // Those that are there are waited for all the same.
        let without = match how.force {
            true => view.topology.drives.keys().copied().collect(),
            false => Vec::new(),
        };
        let request = RequestId::new(rand::random());
        let ended = metadata
            .root(request, RootCommand::EndRecovery { without })
            .await;
        let refused = |refusal: enfilade_cluster::api::root::RootRefusal| {
            (StatusCode::CONFLICT, refusal.to_string())
        };
        ended.map_err(away)?.map_err(refused)?;
        let view = metadata.watch(0, Duration::ZERO).await.map_err(away)?;
        Ok(json(StatusCode::OK, &recovery(&view)))
    }
}

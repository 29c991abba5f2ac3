//! Passes the console's S3 requests to this process's gateway.
//!
//! Each request gets an in-memory connection that carries the browser's address and use of TLS. A
//! loopback connection would bypass the policy conditions on both.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use axum::body::Body;
use enfilade_gateway::Gateway;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use tokio::sync::Semaphore;

use crate::admin::server::Client;

/// The most requests in flight, so that transfers leave most of the admin port's connections free.
const REQUESTS_MAX: usize = 64;

/// The capacity of a connection in each direction, and of its client's buffers.
const BUFFER_BYTES: usize = 128 << 10;

/// The most header fields of a response. Each entry of an object's metadata is one.
const HEADERS_MAX: usize = 2048;

/// A bounded, streaming client of the gateway.
pub(in crate::admin) struct Proxy {
    requests: Arc<Semaphore>,
}

impl Default for Proxy {
    fn default() -> Self {
        Self {
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
        }
    }
}

impl Proxy {
    /// Sends a signed request on behalf of `client`.
    ///
    /// # Errors
    /// When too many requests are in flight, or the exchange ends before a response.
    pub(in crate::admin) async fn send(
        &self,
        gateway: &Gateway,
        client: Client,
        request: Request<Body>,
    ) -> Result<Response<Body>> {
        let permit = Arc::clone(&self.requests).try_acquire_owned().ok();
        let permit = permit.context("the console is serving too many transfers; retry shortly")?;
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        // Both tasks end when the response is complete or dropped.
        tokio::spawn(gateway.serve_local(far, client.peer, client.secure));
        let (mut sender, connection) = hyper::client::conn::http1::Builder::new()
            .max_buf_size(BUFFER_BYTES)
            .max_headers(HEADERS_MAX)
            .handshake(TokioIo::new(near))
            .await?;
        tokio::spawn(connection);
        let response = sender.send_request(request).await?;
        Ok(response.map(|body| {
            Body::new(body.map_err(move |error| {
                let _held = &permit;
                error
            }))
        }))
    }
}

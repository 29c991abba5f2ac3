//! Passes the console's S3 requests to this process's gateway.
//!
//! Each request gets an in-memory connection that carries the browser's address and use of TLS. A
//! loopback connection would bypass the policy conditions on both.

use std::sync::{Arc, Weak};

use anyhow::{Result, ensure};
use axum::body::Body;
use enfilade_gateway::Gateway;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;

use crate::server::Client;

/// The most requests in flight, so that transfers leave most of the admin port's connections free.
const REQUESTS_MAX: usize = 64;

/// The most requests in flight for one user or role, so that its transfers do not block others.
const PER_PRINCIPAL_MAX: usize = 24;

/// The capacity of a connection in each direction, and of its client's buffers.
const BUFFER_BYTES: usize = 128 << 10;

/// The most header fields of a response. Each entry of an object's metadata is one.
const HEADERS_MAX: usize = 2048;

/// A bounded, streaming client of the gateway.
#[derive(Default)]
pub(crate) struct Proxy {
    /// The principal of each request. An entry counts until its permit is dropped.
    in_flight: Mutex<Vec<Weak<str>>>,
}

impl Proxy {
    /// Sends a signed request on behalf of `client`.
    ///
    /// # Errors
    /// When too many requests are in flight, or the exchange ends before a response.
    pub(crate) async fn send(
        &self,
        gateway: &Gateway,
        principal: &str,
        client: Client,
        request: Request<Body>,
    ) -> Result<Response<Body>> {
        let permit = self.admit(principal)?;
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

    /// Returns the permit for one request.
    fn admit(&self, principal: &str) -> Result<Arc<str>> {
        let mut in_flight = self.in_flight.lock();
        in_flight.retain(|permit| permit.strong_count() > 0);
        let holders = in_flight.iter().filter_map(Weak::upgrade);
        let own = holders.filter(|holder| **holder == *principal).count();
        ensure!(
            own < PER_PRINCIPAL_MAX && in_flight.len() < REQUESTS_MAX,
            "the console is serving too many transfers; retry shortly"
        );
        let permit = Arc::<str>::from(principal);
        in_flight.push(Arc::downgrade(&permit));
        Ok(permit)
    }
}

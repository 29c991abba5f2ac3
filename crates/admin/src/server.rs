//! The HTTP server of the admin API, metrics and health.
//!
//! One port serves plaintext, https for clients, mutual TLS for other processes, and TLS for
//! joining hosts. The last two are selected by their server names.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::Router;
use axum::response::{IntoResponse as _, Response};
use enfilade_crypto::tls::peer::SERVER_NAME;
use enfilade_gateway::throttle::Proof;
use enfilade_meta::connections::{Acceptor, Connection, Stream};
use enfilade_meta::descriptors::Port;
use enfilade_meta::env::Env;
use enfilade_net::Listener;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::service::{Service as _, service_fn};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use hyper_util::server::graceful::Watcher;
use hyper_util::service::TowerToHyperService;
use tokio_util::sync::CancellationToken;

use crate::api::routes::{Admin, router};
use crate::join::enrolment::{self, Authority};

/// The connection limit. A scraper and a few operators need a handful; each costs about 20 KiB.
const CONNECTIONS_MAX: usize = 256;

/// The listen backlog. The default of 128 overflows when a few hundred clients connect at once, and
/// a dropped SYN is retransmitted only after 1, 3 and 7 seconds.
const BACKLOG: u32 = 4096;

/// A connection that sends no request within this time is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum size of request headers, which are buffered before authentication.
const HEADER_BYTES_MAX: usize = 16 << 10;

/// The grace period for in-flight requests at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The client of a request, as a request extension: its connection, or a trusted proxy's word.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Client {
    /// The address of the other end.
    pub(crate) peer: Option<IpAddr>,
    /// Whether the connection uses TLS.
    pub(crate) secure: bool,
}

impl Client {
    pub(crate) fn of(request: &http::request::Parts) -> Self {
        request.extensions.get().copied().unwrap_or_default()
    }
}

/// The extension of a request that arrived over mutual TLS.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FromPeer;

/// A server that runs until it is stopped.
pub struct AdminServer {
    stop: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

/// Binds a listener. `what` names the service in the error message.
///
/// # Errors
/// When the address is in use or may not be bound.
pub async fn bind(what: &str, address: SocketAddr) -> Result<Listener> {
    #[cfg(feature = "test-util")]
    if let Some(simulated) = enfilade_net::simulated::bind(address).await {
        return Ok(simulated?);
    }
    let listener = enfilade_host::os::bind(address).and_then(|socket| socket.listen(BACKLOG));
    let listener = listener.map(Listener::from);
    listener.with_context(|| format!("cannot serve {what} on {address}"))
}

impl AdminServer {
    /// Starts serving on `listener`.
    pub fn start(listener: impl Into<Listener>, admin: Arc<Admin>) -> Self {
        let stop = CancellationToken::new();
        let clock = Env::real().clock;
        let acceptor = Acceptor::new(
            listener,
            Port::Admin,
            CONNECTIONS_MAX,
            HEADER_TIMEOUT,
            clock,
        );
        let router = router(Arc::clone(&admin));
        let handler = move |connection, watcher| {
            serve(connection, watcher, router.clone(), Arc::clone(&admin))
        };
        let task =
            tokio::spawn(acceptor.serve(stop.clone().cancelled_owned(), DRAIN_TIMEOUT, handler));
        Self { stop, task }
    }

    /// Stops accepting connections and waits briefly for in-flight requests.
    pub async fn stop(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the admin server task failed");
        }
    }
}

async fn serve(connection: Connection, watcher: Watcher, router: Router, admin: Arc<Admin>) {
    let (peer, local) = (connection.peer_ip(), connection.local_ip());
    let (transport, ingress) = (&admin.transport, admin.security.ingress.clone());
    let accepted = Stream::accept(connection, |name| match name {
        Some(SERVER_NAME) => Some(transport.tls().server_config()),
        Some(enrolment::SERVER_NAME) => Authority::of(&transport.token())
            .and_then(Authority::server_config)
            .ok(),
        _ => ingress.tls().config(name, local),
    });
    let connection = match accepted.await {
        Ok(stream) => stream,
        Err(error) => return tracing::debug!(?peer, %error, "an admin handshake failed"),
    };
    let (origin, secure) = (connection.origin(), connection.is_tls());
    let allowed = secure || !transport.requires_tls();
    let router = TowerToHyperService::new(router);
    let proof = Proof::default();
    let service = service_fn(move |mut request: Request<Incoming>| {
        let behind = ingress.forwarded((peer, secure), request.headers());
        let (peer, secure) = behind.unwrap_or((peer, secure));
        request.extensions_mut().insert(proof.clone());
        request.extensions_mut().insert(Client { peer, secure });
        if origin.certified {
            request.extensions_mut().insert(FromPeer);
        }
        let call = origin.activity.begin();
        request.extensions_mut().insert(call.clone());
        let response = allowed.then(|| router.call(request));
        async move {
            // Safe before authentication: until then, a body is read only with a deadline.
            call.protect();
            match response {
                Some(response) => response.await,
                None => Ok(https_required()),
            }
        }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .max_header_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(connection), service);
    if let Err(error) = watcher.watch(connection).await {
        tracing::debug!(%error, "an admin connection failed");
    }
}

fn https_required() -> Response {
    let body = r#"{"error":"this port accepts only TLS (tls.required): use an https:// URL"}"#;
    let headers = [(CONTENT_TYPE, "application/json")];
    (StatusCode::BAD_REQUEST, headers, body).into_response()
}

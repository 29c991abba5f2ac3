//! gRPC over the connections of the simulated network.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use enfilade_meta::wire::Dial;
use futures::Stream;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;
use tonic::transport::{Endpoint, Uri};
use turmoil::net::{TcpListener, TcpStream};

/// The port of every process.
pub(super) const PORT: u16 = 7000;

/// A simulated connection that does not deliver any more is noticed after this time: the network
/// sends nothing again. Short, as nobody else waits for it.
const SILENCE: Duration = Duration::from_secs(1);

/// Longer than any run takes: by the real clock, which must decide nothing.
const NEVER: Duration = Duration::from_secs(24 * 3600);

thread_local! {
    /// Connections whose process has ended with its power, until the simulation ends.
    static ENDED: RefCell<Vec<TcpStream>> = const { RefCell::new(Vec::new()) };
    /// Whether a process is just ending.
    static ENDING: Cell<bool> = const { Cell::new(false) };
}

/// Ends a process: its connections tell nobody. The other ends find out by themselves, as when a
/// machine has lost its power. Besides, tokio drops tasks in an order that depends on what else ran
/// in this program: farewells in that order would make each run another one.
pub(super) fn end_silently(end: impl FnOnce()) {
    ENDING.set(true);
    end();
    ENDING.set(false);
}

/// Drops what is left of ended processes, once their simulation is gone.
pub(super) fn forget_ended() {
    ENDING.set(false);
    drop(ENDED.take());
}

/// A simulated connection; none only while it is dropped.
pub(super) struct Connection(Option<TcpStream>);

impl Connection {
    fn stream(&mut self) -> Pin<&mut TcpStream> {
        Pin::new(self.0.as_mut().expect("it is not dropped yet"))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if ENDING.get() {
            ENDED.with_borrow_mut(|ended| ended.extend(self.0.take()));
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream().poll_read(context, into)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(context)
    }
}

impl Connected for Connection {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

/// The address of a host.
pub(super) fn address(host: &str) -> String {
    format!("{host}:{PORT}")
}

/// Channels over simulated connections.
pub(super) fn dial() -> Dial {
    Arc::new(|address| {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        let endpoint = endpoint
            .connect_timeout(SILENCE)
            .http2_keep_alive_interval(SILENCE)
            .keep_alive_timeout(SILENCE)
            .http2_reset_stream_duration(NEVER);
        let address = address.to_owned();
        let connect = tower::service_fn(move |_: Uri| {
            let address = address.clone();
            async move {
                let stream = TcpStream::connect(address).await?;
                Ok::<_, io::Error>(TokioIo::new(Connection(Some(stream))))
            }
        });
        Ok(endpoint.connect_with_connector_lazy(connect))
    })
}

/// The connections that come to a listener.
pub(super) fn incoming(
    listener: TcpListener,
) -> impl Stream<Item = io::Result<Connection>> + Send + 'static {
    futures::stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await;
        Some((
            accepted.map(|(stream, _)| Connection(Some(stream))),
            listener,
        ))
    })
}

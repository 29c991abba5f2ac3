//! One accepted connection, and the record of its activity that decides whether it may be closed.

use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use enfilade_net::Stream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Table;
use super::socket::Socket;
use crate::env::Clock;

/// Why a connection may be closed, in order of preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Idle {
    /// It has never authenticated.
    Anonymous,
    /// It waits for its next request.
    KeepAlive,
    /// Its client does not read the response.
    Stalled,
}

/// The request activity of a connection. Clones share their state.
#[derive(Clone)]
pub struct Activity(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Clock>,
    accepted: Duration,
    /// Shared by the connections of a port.
    slot_wanted: Arc<AtomicBool>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    authenticated: bool,
    /// Protected requests in flight.
    calls: usize,
    /// When the last request ended or, once authenticated, the last write succeeded.
    last_active: Duration,
    write_blocked: bool,
    evicted: bool,
    /// See [`Activity::linger`].
    lingers: bool,
    /// Present while the connection is open.
    socket: Option<Socket>,
    /// The bytes that were read.
    received: u64,
    /// Those of them after which the reader has come back for more.
    processed: u64,
    /// The tasks in [`Activity::input_processed`].
    behind_input: Vec<Waker>,
    /// The tasks that wait to read and to write.
    wakers: [Option<Waker>; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Read,
    Write,
}

impl Activity {
    pub(super) fn new(clock: Arc<dyn Clock>, slot_wanted: Arc<AtomicBool>) -> Self {
        let accepted = clock.now();
        let state = Mutex::new(State {
            last_active: accepted,
            ..State::default()
        });
        Self(Arc::new(Shared {
            clock,
            accepted,
            slot_wanted,
            state,
        }))
    }

    pub(super) fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.0.clock)
    }

    /// Records the start of a request, which ends when the last clone of the result is dropped.
    pub fn begin(&self) -> Call {
        Call(Arc::new(CallState {
            activity: self.clone(),
            protected: AtomicBool::new(false),
        }))
    }

    /// Whether the server must close this connection after its current response, so that a waiting
    /// one gets its slot. Each request for a slot is granted by one connection.
    pub fn gives_way(&self) -> bool {
        let wanted = &self.0.slot_wanted;
        wanted.load(Ordering::Relaxed) && wanted.swap(false, Ordering::Relaxed)
    }

    /// Marks the current response as the last. The shutdown then discards what the client still
    /// sends, because closing would reset the connection before the client reads the response. It
    /// ends when the client closes, or with an eviction, at the latest after the anonymous timeout.
    pub fn linger(&self) {
        self.0.state.lock().lingers = true;
    }

    /// Whether the client has closed the connection, or its sending direction. The kernel learns
    /// that only after it has received all data that the client sent.
    pub fn has_hung_up(&self) -> bool {
        // The lock keeps the socket open.
        let state = self.0.state.lock();
        state.socket.as_ref().is_none_or(Socket::is_closed_by_peer)
    }

    /// Waits until the task that reads the connection has processed all that has arrived by now.
    pub async fn input_processed(&self) {
        let arrived = {
            let state = self.0.state.lock();
            state.received + state.socket.as_ref().map_or(0, Socket::unread)
        };
        std::future::poll_fn(|cx| {
            let mut state = self.0.state.lock();
            if state.processed >= arrived || state.socket.is_none() {
                return Poll::Ready(());
            }
            state.behind_input.push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Records an attempt to read, which has returned `len` bytes.
    fn note_read(&self, len: usize) {
        let mut state = self.0.state.lock();
        state.processed = state.received;
        state.received += len as u64;
        let waiting = std::mem::take(&mut state.behind_input);
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }

    fn is_lingering(&self) -> bool {
        let state = self.0.state.lock();
        state.lingers && !state.evicted
    }

    /// Why the connection is idle, and since when. `None` if it is busy or about to close.
    pub(super) fn idle(&self) -> Option<(Idle, Duration)> {
        let state = self.0.state.lock();
        match (state.authenticated, state.write_blocked, state.calls) {
            _ if state.evicted => None,
            (false, _, 0) => Some((Idle::Anonymous, self.0.accepted)),
            (_, true, _) => Some((Idle::Stalled, state.last_active)),
            (true, false, 0) => Some((Idle::KeepAlive, state.last_active)),
            _ => None,
        }
    }

    /// A lingering connection counts as anonymous.
    pub(super) fn is_anonymous_for(&self, now: Duration, time: Duration) -> bool {
        let state = self.0.state.lock();
        let is_idle = state.calls == 0 && now.saturating_sub(state.last_active) >= time;
        is_idle && (!state.authenticated || state.lingers)
    }

    /// Makes the connection fail the next time that it waits for its client. Any progress before
    /// then cancels the eviction, so a request that has already arrived is not lost.
    pub(super) fn evict(&self) {
        let mut state = self.0.state.lock();
        state.evicted = true;
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }

    /// Records the outcome of a read or write, and turns a wait into an error after an eviction.
    fn observe<T>(
        &self,
        direction: Direction,
        cx: &Context<'_>,
        outcome: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut state = self.0.state.lock();
        if direction == Direction::Write {
            state.write_blocked = outcome.is_pending();
            if outcome.is_ready() && state.authenticated {
                state.last_active = self.0.clock.now();
            }
        }
        if outcome.is_ready() {
            state.evicted = false;
        } else if state.evicted {
            let error = io::Error::new(io::ErrorKind::TimedOut, "idle connection evicted");
            return Poll::Ready(Err(error));
        } else {
            state.wakers[direction as usize] = Some(cx.waker().clone());
        }
        outcome
    }
}

/// A request in flight. It does not keep its connection open until it is protected.
#[derive(Clone)]
pub struct Call(Arc<CallState>);

struct CallState {
    activity: Activity,
    protected: AtomicBool,
}

impl Call {
    /// The activity of this request's connection.
    pub fn activity(&self) -> Activity {
        self.0.activity.clone()
    }

    /// Keeps the connection open until this request ends. The request must not wait for data from
    /// an unauthenticated client afterwards.
    pub fn protect(&self) {
        if !self.0.protected.swap(true, Ordering::Relaxed) {
            let mut state = self.0.activity.0.state.lock();
            state.calls += 1;
            state.evicted = false;
        }
    }

    /// Protects this request, and records that the client has valid credentials.
    pub fn authenticated(&self) {
        self.protect();
        self.0.activity.0.state.lock().authenticated = true;
    }
}

impl Drop for CallState {
    fn drop(&mut self) {
        let mut state = self.activity.0.state.lock();
        state.calls -= usize::from(*self.protected.get_mut());
        state.last_active = self.activity.0.clock.now();
    }
}

/// A TCP connection that counts against the limit of its port until it is dropped.
pub struct Connection {
    stream: Stream,
    activity: Activity,
    entry: (Arc<Table>, u64),
    /// Whether the sending direction is closed.
    is_shut_down: bool,
}

impl Connection {
    pub(super) fn new(stream: Stream, activity: Activity, entry: (Arc<Table>, u64)) -> Self {
        activity.0.state.lock().socket = Socket::prepare(&stream);
        Self {
            stream,
            activity,
            entry,
            is_shut_down: false,
        }
    }

    /// The record in which the server tracks the requests of this connection.
    pub fn activity(&self) -> Activity {
        self.activity.clone()
    }

    /// The client's address, unless it has already disconnected.
    pub fn peer_ip(&self) -> Option<IpAddr> {
        Some(self.stream.peer_addr().ok()?.ip().to_canonical())
    }

    /// The address that the client has connected to.
    pub fn local_ip(&self) -> Option<IpAddr> {
        let address = enfilade_net::socket(&self.stream)?.local_addr().ok()?;
        Some(address.ip().to_canonical())
    }

    /// Waits for the next byte without consuming it. `None` at the end of the stream.
    pub(super) async fn peek(&mut self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        let len = std::future::poll_fn(|cx| {
            let outcome = self.stream.poll_peek(cx, &mut ReadBuf::new(&mut byte));
            self.activity.observe(Direction::Read, cx, outcome)
        });
        Ok((len.await? > 0).then_some(byte[0]))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.activity.0.state.lock().socket = None;
        // Wakes the tasks that wait for input.
        self.activity.note_read(0);
        self.entry.0.remove(self.entry.1);
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let outcome = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.activity.note_read(buffer.filled().len() - before);
        self.activity.observe(Direction::Read, cx, outcome)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.activity.observe(Direction::Write, cx, outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.activity.observe(Direction::Write, cx, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            self.is_shut_down = true;
        }
        let mut discarded = [0; 16 << 10];
        while self.activity.is_lingering() {
            let mut buffer = ReadBuf::new(&mut discarded);
            let read = ready!(self.as_mut().poll_read(cx, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

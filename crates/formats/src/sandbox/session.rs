//! The parent's side of the protocol. It trusts nothing that the child sends.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

use super::limits::Allowance;
use super::process::Process;
use super::wire::{self, Message, OUTPUT_MAX, READ_MAX, Task, Work};
use super::{Failure, Source};

/// The time for which a child that closed its socket may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of handling one message.
pub(super) enum Step {
    /// Output, which is empty if the message was a read.
    Output(Bytes),
    Done,
}

/// The conversation with one child.
pub(super) struct Session {
    socket: BufReader<UnixStream>,
    /// `None` for the in-process stand-in.
    pub(super) process: Option<Process>,
    allowance: Allowance,
    waited: Duration,
    pub(super) scanned: u64,
    pub(super) processed: u64,
}

impl Session {
    /// Waits until the child is ready, and gives it its work.
    pub(super) async fn open(
        socket: std::os::unix::net::UnixStream,
        process: Option<Process>,
        allowance: Allowance,
        size: u64,
        work: Work,
    ) -> Result<Self, Failure> {
        socket.set_nonblocking(true).map_err(Failure::unavailable)?;
        let socket = UnixStream::from_std(socket).map_err(Failure::unavailable)?;
        let mut session = Self {
            socket: BufReader::new(socket),
            process,
            allowance,
            waited: Duration::ZERO,
            scanned: 0,
            processed: 0,
        };
        let task = wire::frame(&Task { size, work }).map_err(Failure::unavailable)?;
        let greeted = async {
            match session.receive().await? {
                Message::Ready => session.send(&task).await,
                _ => Err(Failure::garbled("no greeting")),
            }
        };
        match greeted.await {
            Ok(()) => Ok(session),
            // The child has seen nothing of the file yet.
            Err(Failure::Fault(cause)) => Err(Failure::Unavailable(cause)),
            Err(failure) => Err(failure),
        }
    }

    /// Handles the child's next message.
    pub(super) async fn step(&mut self, source: &dyn Source) -> Result<Step, Failure> {
        match self.receive().await? {
            Message::Read { offset, len } => {
                let bytes = self.read(source, offset, len).await?;
                self.send(&bytes).await?;
                Ok(Step::Output(Bytes::new()))
            }
            Message::Output { len, processed } => {
                self.processed = processed;
                Ok(Step::Output(self.take(len).await?.into()))
            }
            Message::Done => Ok(Step::Done),
            Message::Fault(cause) => Err(Failure::fault(cause)),
            Message::Query(error) => Err(Failure::Query(error)),
            Message::Ready => Err(Failure::garbled("a second greeting")),
        }
    }

    async fn read(
        &mut self,
        source: &dyn Source,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, Failure> {
        let end = offset.checked_add(len as u64);
        let end = end.filter(|end| *end <= source.size() && (1..=READ_MAX).contains(&len));
        let end = end.ok_or_else(|| Failure::garbled("a range outside the object"))?;
        if self.scanned + len as u64 > self.allowance.read {
            let mib = self.allowance.read >> 20;
            return Err(Failure::fault(format_args!(
                "parsing needs to read more than {mib} MiB"
            )));
        }
        let bytes = source.read(offset..end).await.map_err(Failure::Read)?;
        if bytes.len() != len {
            let cause = format!("got {} of {len} bytes at offset {offset}", bytes.len());
            return Err(Failure::Read(cause.into()));
        }
        self.scanned += len as u64;
        Ok(bytes)
    }

    async fn receive(&mut self) -> Result<Message, Failure> {
        let (started, left) = self.time_left();
        let result = timeout(left, self.socket.read_u32_le()).await;
        let len = self.settle(started, result.ok()).await?;
        let frame = self.take(len as usize).await?;
        postcard::from_bytes(&frame).map_err(Failure::garbled)
    }

    async fn take(&mut self, len: usize) -> Result<Vec<u8>, Failure> {
        if len > OUTPUT_MAX {
            return Err(Failure::garbled("it is too long"));
        }
        let mut bytes = vec![0; len];
        let (started, left) = self.time_left();
        let result = timeout(left, self.socket.read_exact(&mut bytes)).await;
        self.settle(started, result.ok()).await?;
        Ok(bytes)
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let (started, left) = self.time_left();
        let result = timeout(left, self.socket.write_all(bytes)).await;
        self.settle(started, result.ok()).await
    }

    /// The current time, and the rest of the child's wall time.
    fn time_left(&self) -> (Instant, Duration) {
        let left = match self.process {
            Some(_) => self.allowance.wall.saturating_sub(self.waited),
            None => Duration::MAX,
        };
        (Instant::now(), left)
    }

    /// Charges a wait to the child, and explains a timeout (`None`) or a broken socket.
    async fn settle<T>(
        &mut self,
        started: Instant,
        result: Option<io::Result<T>>,
    ) -> Result<T, Failure> {
        self.waited += started.elapsed();
        let error = match result {
            Some(Ok(value)) => return Ok(value),
            Some(Err(error)) => error,
            // A parser waits for nothing but its parent, so it was stopped or starved of CPU.
            None => return Err(Failure::unavailable(self.allowance.overdue())),
        };
        let Some(process) = &mut self.process else {
            return Err(Failure::unavailable(error));
        };
        match timeout(EXIT_TIMEOUT, process.exit()).await {
            Ok(exit) => Err(exit?.failure(&self.allowance)),
            Err(_) => Err(Failure::unavailable(error)),
        }
    }
}

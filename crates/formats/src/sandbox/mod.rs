//! Runs parsers of untrusted files in child processes with limited memory and time.
//!
//! A child is this executable, started with the hidden subcommand `sandbox`. It has no access
//! to the object: it asks its parent for ranges of bytes, and sends its results back.

mod child;
mod confine;
mod failure;
mod fork;
mod isolate;
mod limits;
mod process;
mod range_file;
mod resident;
mod restrict;
mod session;
#[cfg(test)]
mod tests;
mod wire;

use std::ffi::OsString;
use std::fs::File;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_query::select::Request;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

pub(crate) use child::Results;
pub use failure::{Failure, SourceError};
pub use limits::Limits;
pub(crate) use range_file::RangeFile;
pub(crate) use resident::Resident;
pub use restrict::can_hide_files;

use crate::{External, Extracted};
use limits::Allowance;
use process::Process;
use session::{Session, Step};
use wire::Work;

/// The first argument of a child process.
const SUBCOMMAND: &str = "sandbox";

/// The parsers after which a forker is replaced. They share its address layout, and its own CPU
/// time must stay far below their limit.
const FORKS_MAX: u32 = 256;

/// The most that an external program may print.
const PRINTED_MAX: u64 = 1 << 20;

/// The bytes of one object.
#[async_trait]
pub trait Source: Send + Sync {
    /// The length of the object.
    fn size(&self) -> u64;

    /// Reads exactly `range`, which lies within the object and holds from 1 byte to 1 MiB.
    async fn read(&self, range: Range<u64>) -> Result<Bytes, SourceError>;
}

#[async_trait]
impl Source for Bytes {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, SourceError> {
        Ok(self.slice(usize::try_from(range.start)?..usize::try_from(range.end)?))
    }
}

/// Does the work of a child if the process was started as one, and returns its exit code.
///
/// An executable that uses [`Sandbox::new`] must call this first in `main`, before it opens a file
/// or starts a thread.
#[must_use]
pub fn run_if_child() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != SUBCOMMAND {
        return None;
    }
    Some(confine::main(&arguments.collect::<Vec<OsString>>()))
}

/// A bounded set of child processes. Clones share the bound, and a call waits for a free slot.
///
/// Dropping a call's future or its [`ParquetScan`] kills the child.
#[derive(Debug, Clone)]
pub struct Sandbox {
    limits: Limits,
    slots: Arc<Semaphore>,
    /// The process that forks the parsers of extractions, while it is idle.
    forker: Arc<Mutex<Option<Forker>>>,
    hidden: Hidden,
    #[cfg(any(test, feature = "test-util"))]
    in_process: bool,
}

/// Lists the files and folders that an external program must not reach.
#[derive(Clone)]
struct Hidden(Arc<dyn Fn() -> Vec<PathBuf> + Send + Sync>);

impl std::fmt::Debug for Hidden {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0().fmt(f)
    }
}

/// A process of [`fork`], its control socket, and the number of its parsers so far.
type Forker = (Process, UnixStream, u32);

impl Sandbox {
    /// A sandbox whose children are the running executable, which must call [`run_if_child`].
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            slots: Arc::new(Semaphore::new(limits.children)),
            forker: Arc::default(),
            hidden: Hidden(Arc::new(Vec::new)),
            #[cfg(any(test, feature = "test-util"))]
            in_process: false,
        }
    }

    /// Keeps external programs from the absolute paths that `list` gives at each of their starts.
    #[must_use]
    pub fn hiding(mut self, list: impl Fn() -> Vec<PathBuf> + Send + Sync + 'static) -> Self {
        self.hidden = Hidden(Arc::new(list));
        self
    }

    /// A stand-in for test executables. Threads speak the children's protocol, without the limits
    /// on memory and time.
    #[cfg(any(test, feature = "test-util"))]
    #[must_use]
    pub fn in_process(limits: Limits) -> Self {
        Self {
            in_process: true,
            ..Self::new(limits)
        }
    }

    /// Extracts the metadata of a file into `found`. The child reports the file's type first, so
    /// `found` keeps the type if the child then fails.
    ///
    /// # Errors
    /// When the parser crashes or exceeds a limit, or on a [transient](Failure::is_transient)
    /// failure. Damage that a parser recognises is part of the result.
    pub async fn extract(&self, source: &dyn Source, found: &mut Extracted) -> Result<(), Failure> {
        let (mut session, control) = self.fork(source.size()).await?;
        // A result is far smaller than the longest output, and replaces the previous one.
        while let Step::Output(bytes) = session.step(source).await? {
            if !bytes.is_empty() {
                let sent: Extracted = postcard::from_bytes(&bytes).map_err(Failure::garbled)?;
                *found = sent.bounded();
            }
        }
        if let (Some(mut process), Some((control, forks))) = (session.process, control)
            && forks < FORKS_MAX
        {
            let _slot = process.slot.take();
            *self.forker.lock().await = Some((process, control, forks));
        }
        Ok(())
    }

    /// Starts a query on a Parquet file. With a `range`, the query covers the row groups that
    /// start in it.
    ///
    /// # Errors
    /// When the child cannot be started.
    pub async fn select(
        &self,
        request: Request,
        range: Option<Range<u64>>,
        source: Arc<dyn Source>,
    ) -> Result<ParquetScan, Failure> {
        let work = Work::Select(Box::new(request), range);
        Ok(ParquetScan {
            session: Some(self.start(source.size(), work).await?),
            source,
            scanned: 0,
            processed: 0,
        })
    }

    /// Runs a program with `input` as its standard input and `memory` bytes of heap, and returns
    /// its standard output. The first argument is the program.
    ///
    /// # Errors
    /// [`Failure::Fault`] when the program fails or exceeds a limit, and [`Failure::Unavailable`]
    /// when it cannot be started.
    pub async fn run_program(
        &self,
        program: &External,
        input: File,
        memory: u64,
    ) -> Result<Vec<u8>, Failure> {
        let slot = self.slot().await?;
        let allowance = Allowance {
            memory,
            ..self.limits.allowance(0)
        };
        let mut command = self.program(&allowance, program)?;
        let (reader, writer) = std::io::pipe().map_err(Failure::unavailable)?;
        let reader = pipe::Receiver::from_owned_fd(reader.into()).map_err(Failure::unavailable)?;
        command.stdin(input).stdout(writer);
        let mut process = Process::start(command, slot).await?;
        let run = async {
            let mut printed = Vec::new();
            let mut reader = reader.take(PRINTED_MAX + 1);
            let read = reader.read_to_end(&mut printed).await;
            if read.map_err(Failure::unavailable)? as u64 > PRINTED_MAX {
                return Err(Failure::fault("the program printed more than 1 MiB"));
            }
            let exit = process.exit().await?;
            match exit.is_success() {
                true => Ok(printed),
                false => Err(exit.failure(&allowance)),
            }
        };
        let timed = tokio::time::timeout(allowance.wall, run).await;
        timed.map_err(|_| allowance.overdue())?
    }

    /// A sandbox of the same kind with slots of its own.
    pub(crate) fn with_limits(&self, limits: Limits) -> Self {
        let mut other = self.clone();
        other.limits = limits;
        other.slots = Arc::new(Semaphore::new(limits.children));
        other.forker = Arc::default();
        other
    }

    /// The command that starts an external program.
    fn program(&self, allowance: &Allowance, program: &External) -> Result<Command, Failure> {
        let arguments = &program.command;
        if arguments.is_empty() {
            return Err(Failure::unavailable("its argument list is empty"));
        }
        #[cfg(any(test, feature = "test-util"))]
        if self.in_process {
            let mut command = Command::new(&arguments[0]);
            command.args(&arguments[1..]).env_clear();
            command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
            return Ok(command);
        }
        let mut command = confine::command(allowance, arguments);
        restrict::describe(&mut command, &self.hidden.0(), program.network);
        Ok(command)
    }

    async fn slot(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let slot = Arc::clone(&self.slots).acquire_owned().await;
        slot.map_err(Failure::unavailable)
    }

    /// Starts an extraction. Returns the rest of the [`Forker`] with it.
    async fn fork(&self, size: u64) -> Result<(Session, Option<(UnixStream, u32)>), Failure> {
        let allowance = self.limits.allowance(size);
        // A forker imposes the same limits on all its parsers.
        let is_direct = !self.limits.cpu_per_mib.is_zero();
        #[cfg(any(test, feature = "test-util"))]
        let is_direct = is_direct || self.in_process;
        if is_direct {
            return Ok((self.start(size, Work::Extract).await?, None));
        }
        let slot = self.slot().await?;
        let (ours, theirs) = UnixStream::pair().map_err(Failure::unavailable)?;
        let idle = self.forker.lock().await.take();
        let idle = idle.filter(|(_, control, _)| fork::request(control, &theirs).is_ok());
        let (process, control, forks) = match idle {
            Some((mut process, control, forks)) => {
                process.slot = Some(slot);
                (process, control, forks)
            }
            None => {
                let (control, input) = UnixStream::pair().map_err(Failure::unavailable)?;
                fork::request(&control, &theirs).map_err(Failure::unavailable)?;
                let mut command = confine::command(&allowance, &[]);
                command.arg(fork::ARGUMENT);
                command.stdin(OwnedFd::from(input)).stdout(Stdio::null());
                (Process::start(command, slot).await?, control, 0)
            }
        };
        drop(theirs);
        let session = Session::open(ours, Some(process), allowance, size, Work::Extract).await?;
        Ok((session, Some((control, forks + 1))))
    }

    async fn start(&self, size: u64, work: Work) -> Result<Session, Failure> {
        let slot = self.slot().await?;
        let allowance = self.limits.allowance(size);
        let (ours, theirs) = UnixStream::pair().map_err(Failure::unavailable)?;
        #[cfg(any(test, feature = "test-util"))]
        if self.in_process {
            std::thread::spawn(move || (child::serve(theirs), slot));
            return Session::open(ours, None, allowance, size, work).await;
        }
        let mut command = confine::command(&allowance, &[]);
        command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null());
        let process = Process::start(command, slot).await?;
        Session::open(ours, Some(process), allowance, size, work).await
    }
}

/// A running query on a Parquet file.
pub struct ParquetScan {
    /// `None` once the query is complete, which frees the slot.
    session: Option<Session>,
    source: Arc<dyn Source>,
    scanned: u64,
    processed: u64,
}

impl ParquetScan {
    /// The next part of the output, which is empty if there is only progress to report, or `None`
    /// when the query is complete.
    ///
    /// The scan must be dropped if this future is dropped or returns an error.
    ///
    /// # Errors
    /// When the file is damaged, the query fails on a row, or the object cannot be read.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let Some(session) = &mut self.session else {
            return Ok(None);
        };
        let step = session.step(&*self.source).await;
        (self.scanned, self.processed) = (session.scanned, session.processed);
        match step? {
            Step::Output(bytes) => Ok(Some(bytes)),
            Step::Done => {
                self.session = None;
                Ok(None)
            }
        }
    }

    /// The bytes read from the object so far.
    #[must_use]
    pub fn scanned(&self) -> u64 {
        self.scanned
    }

    /// The uncompressed bytes of the column chunks that the query has opened so far.
    #[must_use]
    pub fn processed(&self) -> u64 {
        self.processed
    }
}

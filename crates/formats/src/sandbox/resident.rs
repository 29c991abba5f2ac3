//! An external program that stays alive between objects, so that it loads a model only once.
//!
//! It prints `ready`. Each request is a line of JSON followed by the object's bytes, and each
//! response is a line of JSON with the request's `id`. The hazards:
//!
//! - One object's fields must never go to another. A process is therefore kept only after a
//!   response with the right `id`; any failure, or a dropped future, kills it.
//! - A file must not be blamed for what earlier ones did, such as a leak. Only a failure in a new
//!   process counts.
//! - The kernel limits the CPU time of a whole process, so that of one object is polled.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep, timeout};

use super::limits::Allowance;
use super::process::Process;
use super::{Failure, PRINTED_MAX, Sandbox};
use crate::External;

/// The least time that a program has to become ready.
const START_TIME: Duration = Duration::from_secs(120);

/// The pause after a failed start. Loading costs seconds, and would fail for every object.
const START_PAUSE: Duration = Duration::from_secs(10);

const CPU_POLL: Duration = Duration::from_millis(200);
const PIECE: usize = 64 << 10;

/// A program that is started when it is first needed.
#[derive(Debug, Default)]
pub(crate) struct Resident {
    idle: Option<Running>,
    /// The time and the cause of the last failed start.
    failed: Option<(Instant, String)>,
    requests: u64,
}

#[derive(Debug)]
struct Running {
    process: Process,
    input: pipe::Sender,
    output: BufReader<pipe::Receiver>,
}

impl Resident {
    /// Sends an object with its type, and returns the response without its `id`.
    pub(crate) async fn ask(
        &mut self,
        sandbox: &Sandbox,
        program: &External,
        (object, kind): (&File, &str),
    ) -> Result<Value, Failure> {
        self.requests += 1;
        let size = object.metadata().map_err(Failure::unavailable)?.len();
        let request = Request {
            id: self.requests,
            kind,
            size,
            object,
        };
        let allowance = sandbox.limits.allowance(0);
        if let Some(mut used) = self.idle.take()
            && let Ok(response) = used.ask(&request, &allowance).await
        {
            self.idle = Some(used);
            return Ok(response);
        }
        if let Some((_, cause)) = (self.failed.as_ref()).filter(|it| it.0.elapsed() < START_PAUSE) {
            return Err(Failure::unavailable(cause));
        }
        let started = Running::start(sandbox, program, &allowance).await;
        let mut new = started.map_err(|failure| {
            let cause = match failure {
                Failure::Unavailable(cause) => cause,
                failure => format!("it failed before it printed `ready`: {failure}"),
            };
            Failure::unavailable(&self.failed.insert((Instant::now(), cause)).1)
        })?;
        let response = new.ask(&request, &allowance).await?;
        self.idle = Some(new);
        Ok(response)
    }
}

struct Request<'a> {
    id: u64,
    kind: &'a str,
    size: u64,
    object: &'a File,
}

impl Request<'_> {
    async fn write(&self, to: &mut pipe::Sender) -> io::Result<()> {
        let head = json!({ "id": self.id, "size": self.size, "type": self.kind });
        to.write_all(format!("{head}\n").as_bytes()).await?;
        let mut piece = vec![0; PIECE];
        for offset in (0..self.size).step_by(PIECE) {
            let piece = &mut piece[..(self.size - offset).min(PIECE as u64) as usize];
            // The file is in memory, so this does not block.
            self.object.read_exact_at(piece, offset)?;
            to.write_all(piece).await?;
        }
        Ok(())
    }
}

/// The limits that the kernel applies to the process.
const fn lifelong(allowance: &Allowance) -> Allowance {
    Allowance {
        cpu: Duration::MAX,
        ..*allowance
    }
}

impl Running {
    async fn start(
        sandbox: &Sandbox,
        program: &External,
        allowance: &Allowance,
    ) -> Result<Self, Failure> {
        let slot = sandbox.slot().await?;
        let mut command = sandbox.program(&lifelong(allowance), program)?;
        let (stdin, input) = io::pipe().map_err(Failure::unavailable)?;
        let (output, stdout) = io::pipe().map_err(Failure::unavailable)?;
        let input = pipe::Sender::from_owned_fd(input.into()).map_err(Failure::unavailable)?;
        let output = pipe::Receiver::from_owned_fd(output.into()).map_err(Failure::unavailable)?;
        command.stdin(stdin).stdout(stdout);
        let mut running = Self {
            process: Process::start(command, slot).await?,
            input,
            output: BufReader::new(output),
        };
        let greet = async {
            match read_line(&mut running.output).await {
                Ok(line) if line.trim_ascii() == b"ready" => Ok(()),
                Ok(line) => Err(Failure::fault(format_args!(
                    "it printed {:?}",
                    String::from_utf8_lossy(line.trim_ascii())
                ))),
                Err(error) => Err(running.explain(&error, allowance).await),
            }
        };
        let wall = allowance.wall.max(START_TIME);
        let overdue = |_| Allowance { wall, ..*allowance }.overdue();
        timeout(wall, greet).await.map_err(overdue)??;
        Ok(running)
    }

    async fn ask(
        &mut self,
        request: &Request<'_>,
        allowance: &Allowance,
    ) -> Result<Value, Failure> {
        let line = timeout(allowance.wall, self.exchange(request, allowance)).await;
        let line = line.map_err(|_| allowance.overdue())??;
        let mut response: Value = serde_json::from_slice(&line).map_err(Failure::garbled)?;
        let id = (response.as_object_mut()).and_then(|members| members.remove("id"));
        match id == Some(request.id.into()) {
            true => Ok(response),
            false => Err(Failure::garbled("it lacks the `id` of the request")),
        }
    }

    async fn exchange(
        &mut self,
        request: &Request<'_>,
        allowance: &Allowance,
    ) -> Result<Vec<u8>, Failure> {
        let (process, before) = (&self.process, self.process.cpu());
        let exhausted = async {
            while process.cpu().saturating_sub(before) <= allowance.cpu {
                sleep(CPU_POLL).await;
            }
        };
        // A program may print before it has read everything.
        let (write, read) = (request.write(&mut self.input), read_line(&mut self.output));
        let exchanged = tokio::select! {
            exchanged = async { tokio::try_join!(write, read) } => exchanged,
            () = exhausted => return Err(allowance.exhausted()),
        };
        match exchanged {
            Ok(((), line)) => Ok(line),
            Err(error) => Err(self.explain(&error, allowance).await),
        }
    }

    /// The failure behind an error of a pipe.
    async fn explain(&mut self, error: &io::Error, allowance: &Allowance) -> Failure {
        if error.kind() == io::ErrorKind::InvalidData {
            return Failure::fault(error);
        }
        match self.process.exit().await {
            Ok(exit) => exit.failure(&lifelong(allowance)),
            Err(failure) => failure,
        }
    }
}

async fn read_line(from: &mut BufReader<pipe::Receiver>) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let len = from.take(PRINTED_MAX).read_until(b'\n', &mut line).await?;
    match line.last() {
        Some(b'\n') => Ok(line),
        _ if len as u64 == PRINTED_MAX => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the program printed more than 1 MiB",
        )),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

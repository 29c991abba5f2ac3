//! The child's side of the protocol.

use std::any::Any;
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::wire::{self, Message, OUTPUT_MAX, READ_MAX, Task, Work};
use super::{Failure, RangeFile};
use crate::Extracted;

/// Does one task for the parent at the other end of `socket`.
pub(super) fn serve(socket: UnixStream) -> io::Result<()> {
    let parent = Arc::new(Parent { socket });
    parent.send(&Message::Ready)?;
    let task = parent.task()?;
    let last = match catch_unwind(AssertUnwindSafe(|| perform(task, &parent))) {
        Ok(Ok(())) => Message::Done,
        Ok(Err(Failure::Query(error))) => Message::Query(error),
        Ok(Err(failure)) => Message::Fault(failure.to_string()),
        Err(panic) => Message::Fault(describe_panic(&*panic).to_string()),
    };
    parent.send(&last)
}

fn perform(task: Task, parent: &Arc<Parent>) -> Result<(), Failure> {
    let reader = Arc::clone(parent);
    let mut file = RangeFile::new(task.size, move |offset, into| reader.read(offset, into));
    let results = Results { parent };
    match task.work {
        Work::Extract => {
            let send = |found: &Extracted| {
                results.send(&postcard::to_vec(found).map_err(Failure::fault)?, 0)
            };
            // If the parent has gone, the last message fails too.
            send(&crate::extract::extract(&mut file, &|typed| {
                drop(send(typed))
            }))
        }
        Work::Select(request, range) => crate::parquet::select(&file, *request, range, &results),
    }
}

fn describe_panic(panic: &(dyn Any + Send)) -> Failure {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    let text = text.unwrap_or("no message");
    Failure::fault(format_args!("the parser failed: {text}"))
}

/// The destination of a child's output.
pub(crate) struct Results<'a> {
    parent: &'a Parent,
}

impl Results<'_> {
    /// Sends `output`, which may be empty, and the number of bytes processed so far. Blocks while
    /// the parent is not reading.
    pub(crate) fn send(&self, mut output: &[u8], processed: u64) -> Result<(), Failure> {
        loop {
            let len = output.len().min(OUTPUT_MAX);
            let (part, rest) = output.split_at(len);
            let sent = self.parent.send(&Message::Output { len, processed });
            sent.and_then(|()| (&self.parent.socket).write_all(part))
                .map_err(Failure::unavailable)?;
            if rest.is_empty() {
                return Ok(());
            }
            output = rest;
        }
    }
}

struct Parent {
    socket: UnixStream,
}

impl Parent {
    fn send(&self, message: &Message) -> io::Result<()> {
        (&self.socket).write_all(&wire::frame(message)?)
    }

    fn task(&self) -> io::Result<Task> {
        let mut len = [0; 4];
        (&self.socket).read_exact(&mut len)?;
        let mut frame = vec![0; u32::from_le_bytes(len) as usize];
        (&self.socket).read_exact(&mut frame)?;
        postcard::from_bytes(&frame).map_err(io::Error::other)
    }

    fn read(&self, mut offset: u64, into: &mut [u8]) -> io::Result<()> {
        for part in into.chunks_mut(READ_MAX) {
            let len = part.len();
            self.send(&Message::Read { offset, len })?;
            (&self.socket).read_exact(part)?;
            offset += len as u64;
        }
        Ok(())
    }
}

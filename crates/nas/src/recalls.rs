//! The stubs that return in the background: pinned ones, those in repeated use, and those that
//! their owners ask for.

use std::collections::{HashSet, VecDeque};
use std::io;
use std::time::Duration;

use anyhow::Result;
use parking_lot::{Condvar, Mutex};
use rustix::io::Errno;

use crate::backing::Found;
use crate::filesystem::{FileId, Handle, unless_gone};
use crate::mark::Mark;
use crate::parallel;
use crate::usage::Usage;
use crate::volume::Volume;

/// A survey finds the pinned stubs again that a full queue has refused.
const QUEUE_MAX: usize = 500_000;

/// The longest expiring pin.
pub const PIN_MAX: Duration = Duration::from_secs(90 * 86_400);

/// A stub, and the time before which a file is cold enough to make way. A pinned one has none.
pub(crate) type Wish = (FileId, Option<u64>);

#[derive(Default)]
struct Queue {
    order: VecDeque<Wish>,
    /// The files that wait, or are under way.
    files: HashSet<FileId>,
}

#[derive(Default)]
pub(crate) struct Recalls {
    queue: Mutex<Queue>,
    added: Condvar,
}

impl Recalls {
    /// Returns `false` if the queue is full.
    pub(crate) fn add(&self, id: FileId, colder_than_ms: Option<u64>) -> bool {
        let mut queue = self.queue.lock();
        let has_room = queue.order.len() < QUEUE_MAX;
        if has_room && queue.files.insert(id) {
            queue.order.push_back((id, colder_than_ms));
            self.added.notify_one();
        }
        has_room
    }

    pub(crate) fn has(&self, id: FileId) -> bool {
        self.queue.lock().files.contains(&id)
    }

    #[cfg(test)]
    pub(crate) fn take_all(&self) -> Vec<Wish> {
        self.queue.lock().order.drain(..).collect()
    }

    fn take(&self) -> Wish {
        let mut queue = self.queue.lock();
        loop {
            match queue.order.pop_front() {
                Some(wish) => return wish,
                None => self.added.wait(&mut queue),
            }
        }
    }
}

impl Volume {
    /// Recalls the queued stubs, until the process ends.
    pub(crate) fn keep_recalling(&self) -> Result<()> {
        let wishes = std::iter::repeat_with(|| self.recalls.take());
        parallel::each(self.cluster.bucket.workers(), wishes, |wish| {
            let _ = (self.grant(wish)).inspect_err(|error| self.report("recall", error));
            Ok(())
        })
    }

    /// Recalls a stub that was taken from the queue, if there is room for it.
    pub(crate) fn grant(&self, (id, colder_than_ms): Wish) -> Result<()> {
        let result = match colder_than_ms {
            Some(ms) => self.recall_into_room(id, ms),
            None => self.recall(id),
        };
        self.recalls.queue.lock().files.remove(&id);
        result
    }

    fn recall_into_room(&self, id: FileId, colder_than_ms: u64) -> Result<()> {
        let Some(Found { file, .. }) = unless_gone(self.backing.find(id))? else {
            return Ok(());
        };
        let Some(Mark { object, .. }) = Mark::of_stub(&file)? else {
            return Ok(());
        };
        let bytes = self.sparse_size(&object)?.unwrap_or(object.size);
        match self.make_room(bytes, colder_than_ms)? {
            Some(_room) => self.recall(id),
            // A pin that cannot be kept must not seem to be.
            None => Ok(self.end_pin((id, &file))?),
        }
    }

    /// Makes a file warm for its owner, and queues its recall. `pin` replaces its expiring pin.
    pub(crate) fn request(
        &self,
        (id, file): (FileId, &Handle),
        pin: Option<Duration>,
    ) -> io::Result<()> {
        let active = self.files.get(id);
        let _open = active.state.lock();
        let now_ms = self.clock.now_ms();
        let is_stub = Mark::of_stub(file)?.is_some();
        Usage::update(file, |usage| {
            usage.warm_ms = now_ms;
            usage.pinned_ms = pin.map_or(usage.pinned_ms, |it| now_ms + it.as_millis() as u64);
        })?;
        match !is_stub || self.recalls.add(id, Some(now_ms)) {
            true => Ok(()),
            false => Err(Errno::AGAIN.into()),
        }
    }

    /// Ends a file's expiring pin.
    pub(crate) fn end_pin(&self, (id, file): (FileId, &Handle)) -> io::Result<()> {
        let active = self.files.get(id);
        let _open = active.state.lock();
        match Usage::read(file, &file.stat()?).pinned_ms {
            0 => Ok(()),
            _ => Usage::update(file, |usage| usage.pinned_ms = 0),
        }
    }
}

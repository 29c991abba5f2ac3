//! Applies a step to the files of a tree, in parallel and with progress.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;

use super::{Count, Event, Session};
use crate::backing::Place;
use crate::filesystem::FileId;
use crate::parallel;
use crate::upload::Busy;
use crate::walk::Visit;

/// The kernel reports a close a moment after the call has returned.
const BUSY_WAIT: Duration = Duration::from_secs(2);

/// A command ends after so many consecutive failures to reach the cluster.
const OUTAGE: u32 = 32;

/// The object of a command.
pub(super) enum Target {
    Tree(FileId),
    Entry(Place),
}

#[derive(Default)]
struct Tally {
    done: Count,
    sent: Option<Instant>,
    failed: HashSet<FileId>,
    in_a_row: u32,
}

impl Session<'_> {
    /// Visits the target's entries of any kind, without a tree's top.
    pub(super) fn visit(
        &self,
        target: &Target,
        visit: &mut dyn FnMut(Visit) -> Result<()>,
    ) -> Result<()> {
        let backing = &self.volume.backing;
        match target {
            Target::Tree(top) => backing.walk(*top, visit),
            Target::Entry(place) => visit(Visit {
                path: backing
                    .path_of(place.folder)
                    .unwrap_or_default()
                    .join(&place.name),
                found: backing.at(place)?,
                inherits_pin: backing.pinned_folder(place.folder)?.is_some(),
                place: place.clone(),
            }),
        }
    }

    /// Runs `step` for the regular files that are `wanted`. Returns those for which it has failed.
    pub(super) fn each_file(
        &self,
        (target, stage): (&Target, &str),
        wanted: &dyn Fn(&Visit) -> bool,
        step: &(dyn Fn(&Visit) -> Result<()> + Sync),
    ) -> Result<HashSet<FileId>> {
        let files = |take: &mut dyn FnMut(Visit) -> Result<()>| {
            self.visit(
                target,
                &mut |entry| match entry.found.meta.is_file() && wanted(&entry) {
                    true => take(entry),
                    false => Ok(()),
                },
            )
        };
        let (mut total, tally) = (Count::default(), Mutex::<Tally>::default());
        files(&mut |entry| {
            (total.files, total.bytes) = (total.files + 1, total.bytes + entry.found.meta.size);
            Ok(())
        })?;
        self.send(Event::Progress(stage.to_owned(), Count::default(), total))?;
        parallel::feed(
            self.volume.cluster.bucket.workers(),
            |send| files(&mut |entry| send(entry)),
            |entry: Visit| {
                let (began, mut result) = (Instant::now(), step(&entry));
                while result.as_ref().is_err_and(|it| it.is::<Busy>())
                    && began.elapsed() < BUSY_WAIT
                {
                    std::thread::sleep(BUSY_WAIT / 40);
                    result = step(&entry);
                }
                let mut tally = tally.lock();
                tally.done.files += 1;
                tally.done.bytes += entry.found.meta.size;
                tally.in_a_row = if result.is_ok() {
                    0
                } else {
                    tally.in_a_row + 1
                };
                if let Err(error) = result {
                    if tally.in_a_row > OUTAGE && self.volume.fault().is_some() {
                        return Err(error);
                    }
                    tally.failed.insert(entry.found.id);
                    self.count("failed", entry.found.meta.size);
                    let path = entry.path.to_string_lossy().into_owned();
                    self.send(Event::Problem(path, format!("{error:#}")))?;
                }
                if tally
                    .sent
                    .is_none_or(|sent| sent.elapsed() > Duration::from_millis(100))
                {
                    tally.sent = Some(Instant::now());
                    self.send(Event::Progress(stage.to_owned(), tally.done, total))?;
                }
                Ok(())
            },
        )?;
        Ok(tally.into_inner().failed)
    }
}

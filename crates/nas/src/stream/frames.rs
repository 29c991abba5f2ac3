//! Fetches the next frames while a client opens numbered stubs in order and reads them whole.
//!
//! The volume opens such a frame itself, so the client's open finds its stream under way. The data
//! stays in memory: a pass over a sequence recalls nothing.

use std::collections::{HashMap, VecDeque};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::{IDLE, Stream};
use crate::backing::Place;
use crate::cluster::routes::Routes;
use crate::file::Opened;
use crate::filesystem::FileId;
use crate::mark::Mark;
use crate::volume::Volume;

/// The most frames that are fetched ahead, and by which opens may overtake each other.
const DEPTH_MAX: u64 = 16;

const SEQUENCES_MAX: usize = 32;

/// A name without its last number, which has at least `width` digits.
#[derive(Debug, PartialEq, Eq)]
struct Pattern {
    before: Vec<u8>,
    width: usize,
    after: Vec<u8>,
}

impl Pattern {
    /// The digits of an extension, as in `.jp2`, are no frame number, unless it has only those.
    fn of(name: &OsStr) -> Option<(Self, u64)> {
        let name = name.as_bytes();
        let has_letters = |dot: &usize| name[*dot..].iter().any(u8::is_ascii_alphabetic);
        let dot = name.iter().rposition(|byte| *byte == b'.');
        let stem = &name[..dot.filter(has_letters).unwrap_or(name.len())];
        let end = stem.iter().rposition(u8::is_ascii_digit)? + 1;
        let others = stem[..end].iter().rposition(|byte| !byte.is_ascii_digit());
        let start = others.map_or(0, |index| index + 1);
        let number: u32 = str::from_utf8(&name[start..end]).ok()?.parse().ok()?;
        let pattern = Self {
            before: name[..start].to_vec(),
            width: end - start,
            after: name[end..].to_vec(),
        };
        Some((pattern, number.into()))
    }

    fn name(&self, number: u64) -> OsString {
        let digits = format!("{number:0width$}", width = self.width);
        OsString::from_vec([&self.before, digits.as_bytes(), &self.after].concat())
    }
}

/// One client's way through the frames of a folder.
struct Sequence {
    folder: FileId,
    pattern: Pattern,
    /// The lowest and the highest number that it has opened, and how many opens there were.
    first: u64,
    last: u64,
    opens: u64,
    /// The highest number that was fetched ahead.
    fetched: u64,
    recent: VecDeque<Arc<Stream>>,
}

impl Sequence {
    fn is_continued_by(&self, folder: FileId, pattern: &Pattern, number: u64) -> bool {
        let own = &self.pattern;
        (self.folder, &own.before, &own.after) == (folder, &pattern.before, &pattern.after)
            && number > self.first
            && number.abs_diff(self.last) <= DEPTH_MAX
    }

    /// The numbers to fetch. A client that takes every other frame, or only headers, gets none.
    fn ahead(&self) -> std::ops::Range<u64> {
        let is_dense = 4 * self.opens > 3 * (self.last - self.first + 1);
        let is_whole = self.recent.iter().any(|stream| stream.is_mostly_read());
        let is_playing = self.opens >= 3 && is_dense && is_whole;
        let depth = u64::from(is_playing) * DEPTH_MAX.min(2 * self.opens);
        self.fetched.max(self.last) + 1..self.last + depth + 1
    }
}

#[derive(Default)]
struct Table {
    /// The one in last use comes last.
    sequences: VecDeque<Sequence>,
    /// The frames that the volume holds open, each with the time since when.
    expected: HashMap<FileId, (Opened, Duration)>,
}

#[derive(Default)]
pub(crate) struct Frames(Mutex<Table>);

impl Volume {
    /// Ends the volume's own open of a frame.
    pub(crate) fn stop_expecting(&self, id: FileId) {
        let expected = self.frames.0.lock().expected.remove(&id);
        expected.inspect(|(opened, _)| self.close(opened));
    }

    /// Follows a client's open of a stub.
    pub(crate) fn follow_frames(&self, routes: &Arc<Routes>, id: FileId, stream: Arc<Stream>) {
        self.stop_expecting(id);
        let place = self.nodes.place(id);
        let frame = place.and_then(|it| Some((it.folder, Pattern::of(&it.name)?)));
        let Some((folder, (pattern, number))) = frame else {
            return;
        };
        let mut table = self.frames.0.lock();
        let mut all = table.sequences.iter();
        let known = all.rposition(|it| it.is_continued_by(folder, &pattern, number));
        let known = known.and_then(|index| table.sequences.remove(index));
        let sequence = known.unwrap_or(Sequence {
            folder,
            pattern,
            first: number,
            last: number,
            opens: 0,
            fetched: 0,
            recent: VecDeque::new(),
        });
        let sequence = self.advance(routes, (sequence, number, stream), &mut table);
        if table.sequences.len() >= SEQUENCES_MAX {
            table.sequences.pop_front();
        }
        table.sequences.push_back(sequence);
    }

    fn advance(
        &self,
        routes: &Arc<Routes>,
        (mut sequence, number, stream): (Sequence, u64, Arc<Stream>),
        table: &mut Table,
    ) -> Sequence {
        // Many programs open a frame twice, first for its header.
        sequence.opens += u64::from(sequence.opens == 0 || number != sequence.last);
        sequence.last = sequence.last.max(number);
        for next in sequence.ahead() {
            let place = Place::new(sequence.folder, sequence.pattern.name(next));
            if !self.expect_frame(routes, &place, table) {
                break;
            }
            sequence.fetched = next;
        }
        sequence.recent.truncate(DEPTH_MAX as usize);
        sequence.recent.push_front(stream);
        sequence
    }

    /// Returns `false` if the memory does not suffice.
    fn expect_frame(&self, routes: &Arc<Routes>, place: &Place, table: &mut Table) -> bool {
        let found = self.backing.at(place).ok();
        let stub = found.filter(|it| matches!(Mark::of_stub(&it.file), Ok(Some(_))));
        let new = stub.filter(|it| !table.expected.contains_key(&it.id));
        let Some(Ok(opened)) = new.map(|it| self.open(it.id, false, |_| None)) else {
            return true;
        };
        let open = opened.active.state.lock();
        let stream = open.stream.clone().filter(|_| open.opens == 1);
        drop(open);
        let is_expected = stream.map(|stream| stream.expect(routes));
        if is_expected == Some(true) {
            let since = self.clock.elapsed();
            table.expected.insert(opened.active.id, (opened, since));
        } else {
            self.close(&opened);
        }
        is_expected != Some(false)
    }

    /// Cancels the read-ahead that nobody has used for a while.
    pub(crate) fn end_idle_streams(&self) {
        let now = self.clock.elapsed();
        let mut table = self.frames.0.lock();
        let idle = table
            .expected
            .extract_if(|_, (_, since)| *since + IDLE < now);
        let idle = Vec::from_iter(idle);
        drop(table);
        idle.iter().for_each(|(_, (opened, _))| self.close(opened));
        let files = self.files.all().into_iter();
        let streams = files.filter_map(|file| file.state.try_lock()?.stream.clone());
        streams.for_each(|stream| stream.end_idle_readers());
    }
}

/// Parses a name, for the fuzzer.
pub(crate) fn fuzz(name: &OsStr) {
    if let Some((pattern, number)) = Pattern::of(name) {
        assert_eq!(pattern.name(number), name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_name_has_the_last_number_raised() {
        for (name, next) in [
            ("sh010_v2.0999.exr", Some("sh010_v2.1000.exr")),
            ("f9.jp2", Some("f10.jp2")),
            ("beauty.0007", Some("beauty.0008")),
            ("12", Some("13")),
            ("take.mp4", None),
            ("99999999999.dpx", None),
        ] {
            let found = Pattern::of(name.as_ref()).map(|(it, number)| it.name(number + 1));
            assert_eq!(found, next.map(OsString::from));
        }
    }
}

//! The duration of a fragmented MP4 file, from its first and its last fragments.

use std::io;
use std::ops::Range;

use re_mp4::{MehdBox, TfdtBox, TfhdBox, TrexBox, TrunBox};

use super::{Track, seconds};
use crate::extract::boxes::Atom;
use crate::extract::reader::{BLOCK, Reader, big, damaged};

/// The number of fragments that one walk reads.
const WALK_MAX: usize = 8;
/// The distance from the end within which a file without an index is searched for fragments.
const SEARCH_MAX: u64 = 8 * 1024 * 1024;
const RUN_SAMPLES_MAX: u32 = 1 << 20;

/// The progress of one track, in its ticks.
struct Clock<'a> {
    track: &'a mut Track,
    default_duration: u32,
    fragments: u64,
    start: Option<u64>,
    /// The end of the latest fragment. It is unknown after a jump, until a fragment states it.
    end: Option<u64>,
}

/// Sets the duration of the tracks. `extends` is the `mvex` box, and `rest` follows the movie box.
pub(super) fn measure(
    file: &mut Reader,
    extends: &Atom,
    movie_timescale: u32,
    rest: Range<u64>,
    tracks: &mut [Track],
) -> io::Result<()> {
    let mut clocks = Vec::new();
    for track in tracks {
        track.seconds = 0.0;
        clocks.push(Clock {
            default_duration: 0,
            fragments: 0,
            start: (track.samples > 0).then_some(0),
            end: Some(track.ticks),
            track,
        });
    }
    let mut declared = 0.0;
    let mut children = extends.body.clone();
    while let Some(child) = Atom::next(file, &mut children)? {
        if child.name == *b"trex" {
            let defaults: TrexBox = child.parse(file)?;
            if let Some(clock) = clock_of(&mut clocks, defaults.track_id) {
                clock.default_duration = defaults.default_sample_duration;
            }
        } else if child.name == *b"mehd" {
            let total = child.parse::<MehdBox>(file)?.fragment_duration;
            declared = seconds(total, movie_timescale);
        }
    }
    if !walk(file, rest.start, &mut clocks)? {
        walk_last(file, &mut clocks)?;
    }
    for clock in clocks.iter_mut().filter(|one| one.track.seconds == 0.0) {
        clock.track.seconds = declared;
    }
    Ok(())
}

fn clock_of<'a, 'b>(clocks: &'a mut [Clock<'b>], id: u32) -> Option<&'a mut Clock<'b>> {
    clocks.iter_mut().find(|clock| clock.track.id == id)
}

/// Reads fragments from `start` on. If they reach the end of the file, this sets the durations that
/// are known and returns `true`.
fn walk(file: &mut Reader, start: u64, clocks: &mut [Clock]) -> io::Result<bool> {
    let mut rest = start..file.size();
    let mut fragments = 0;
    while let Some(atom) = Atom::next(file, &mut rest)? {
        file.require(atom.body.end)?;
        if atom.name != *b"moof" {
            continue;
        }
        fragments += 1;
        if fragments > WALK_MAX {
            return Ok(false);
        }
        let mut children = atom.body;
        while let Some(child) = Atom::next(file, &mut children)? {
            if child.name == *b"traf" {
                advance(file, &child, clocks)?;
            }
        }
    }
    for clock in clocks {
        let ticks = clock.end.unwrap_or(0);
        let ticks = ticks.saturating_sub(clock.start.unwrap_or(0));
        if ticks > 0 {
            clock.track.seconds = seconds(ticks, clock.track.timescale);
        }
    }
    Ok(true)
}

/// Finds the last fragment of every track, through the index or else by searching backward.
fn walk_last(file: &mut Reader, clocks: &mut [Clock]) -> io::Result<()> {
    for entry in indexed(file, clocks)? {
        for clock in clocks.iter_mut() {
            clock.end = (clock.track.id == entry.track).then_some(entry.time);
        }
        walk(file, entry.start, clocks)?;
    }
    let mut before = file.size();
    while clocks.iter().any(|clock| clock.track.seconds == 0.0)
        && let Some(start) = previous(file, before)?
    {
        clocks.iter_mut().for_each(|clock| clock.end = None);
        if !walk(file, start, clocks)? {
            break;
        }
        before = start;
    }
    Ok(())
}

/// The last fragment that the index lists for one track.
struct IndexEntry {
    track: u32,
    time: u64,
    start: u64,
}

/// Reads the `mfra` box at the end of the file, if there is one.
fn indexed(file: &mut Reader, clocks: &mut [Clock]) -> io::Result<Vec<IndexEntry>> {
    let footer = file.tail(16)?;
    let mut entries = Vec::new();
    if footer.get(4..8) != Some(b"mfro") {
        return Ok(entries);
    }
    let mut rest = file.size().saturating_sub(big(&footer, 12, 4)?) + 8..file.size();
    while entries.len() < clocks.len()
        && let Some(table) = Atom::next(file, &mut rest)?.filter(|atom| atom.name == *b"tfra")
    {
        let header = file.array::<16>(table.body.start)?;
        let track = big(&header, 4, 4)? as u32;
        let word = if header[0] == 1 { 8 } else { 4 };
        let numbers = [0, 2, 4].map(|shift| usize::from((header[11] >> shift) & 3) + 1);
        let length = (2 * word + numbers.iter().sum::<usize>()) as u64;
        if let Some(last) = big(&header, 12, 4)?.checked_sub(1)
            && clock_of(clocks, track).is_some()
        {
            let offset = table.body.start + 16 + last * length;
            let entry = file.bytes(offset..table.body.end, length)?;
            entries.push(IndexEntry {
                track,
                time: big(&entry, 0, word)?,
                start: big(&entry, word, word)?,
            });
        }
    }
    Ok(entries)
}

/// Searches backward for a `moof` box, which always starts with an `mfhd` box of 16 bytes.
fn previous(file: &mut Reader, mut before: u64) -> io::Result<Option<u64>> {
    const PATTERN: &[u8] = b"moof\0\0\0\x10mfhd";
    while before > file.size().saturating_sub(SEARCH_MAX) {
        let start = before.saturating_sub(BLOCK);
        let bytes = file.bytes(start..before + 3 + PATTERN.len() as u64, 2 * BLOCK)?;
        let mut headers = bytes.windows(4 + PATTERN.len());
        if let Some(offset) = headers.rposition(|header| header.ends_with(PATTERN)) {
            return Ok(Some(start + offset as u64));
        }
        before = start;
    }
    Ok(None)
}

/// Adds the samples of one `traf` box to the clock of its track.
fn advance(file: &mut Reader, fragment: &Atom, clocks: &mut [Clock]) -> io::Result<()> {
    let header: TfhdBox = fragment.required(file, b"tfhd")?.parse(file)?;
    let Some(clock) = clock_of(clocks, header.track_id) else {
        return Ok(());
    };
    let default = header.default_sample_duration;
    let default = u64::from(default.unwrap_or(clock.default_duration));
    if let Some(time) = fragment.child(file, b"tfdt")? {
        clock.end = Some(time.parse::<TfdtBox>(file)?.base_media_decode_time);
    }
    clock.start = clock.start.or(clock.end);
    clock.fragments += 1;
    // Writers stretch the first frame to line up the tracks, which would distort the frame rate.
    if clock.fragments == 2 {
        (clock.track.samples, clock.track.ticks) = (0, 0);
    }
    let mut children = fragment.body.clone();
    while let Some(child) = Atom::next(file, &mut children)? {
        if child.name != *b"trun" {
            continue;
        }
        if u32::from_be_bytes(file.array(child.body.start + 4)?) > RUN_SAMPLES_MAX {
            return Err(damaged("a fragment declares too many samples"));
        }
        let run: TrunBox = child.parse(file)?;
        let ticks = match run.sample_durations.is_empty() {
            true => default * u64::from(run.sample_count),
            false => run.sample_durations.into_iter().map(u64::from).sum(),
        };
        clock.end = clock.end.map(|end| end.saturating_add(ticks));
        clock.track.samples += u64::from(run.sample_count);
        clock.track.ticks = clock.track.ticks.saturating_add(ticks);
    }
    Ok(())
}

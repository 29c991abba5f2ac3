//! MP4, MOV and M4A files. The sample tables, which grow with a recording, are never read.

mod fragments;
mod sample_entry;

use std::io;

use lofty::file::FileType;
use re_mp4::{MdhdBox, MvhdBox, TkhdBox};

use self::sample_entry::Stream;
use super::audio;
use super::boxes::Atom;
use super::kind::{Format, Kind};
use super::reader::{Reader, damaged};
use crate::fields::Extracted;

/// The first video track or the first audio track.
struct Track {
    id: u32,
    stream: Stream,
    /// Ticks per second.
    timescale: u32,
    /// The playing time in seconds, or zero if it is unknown.
    seconds: f64,
    /// The number of samples that were counted, and their duration in ticks.
    samples: u64,
    ticks: u64,
}

pub(super) fn describe(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let mut tracks = Vec::new();
    let outcome = read_movie(file, &mut tracks);
    for track in &mut tracks {
        match &mut track.stream {
            Stream::Video(video) => {
                video.seconds = track.seconds;
                video.frame_rate = track.samples as f64 / seconds(track.ticks, track.timescale);
                video.record(found);
            }
            Stream::Audio(audio) => {
                audio.seconds = track.seconds;
                audio.record(found);
            }
        }
    }
    if outcome.is_ok() && matches!(&tracks[..], [only] if !only.stream.is_video()) {
        if found.text("file.type") == Some("video/mp4") {
            Kind::new("audio/mp4", "m4a", Format::Mp4).record(found);
        }
        audio::describe_tags(file, FileType::Mp4, found);
    }
    outcome
}

fn read_movie(file: &mut Reader, tracks: &mut Vec<Track>) -> io::Result<()> {
    let mut rest = 0..file.size();
    let (mut has_movie, mut has_data) = (false, false);
    while !(has_movie && has_data) {
        let Some(atom) = Atom::next(file, &mut rest)? else {
            let missing = if has_movie { "mdat" } else { "moov" };
            return Err(damaged(format!(
                "it has no {missing} box, so the recording or the copy was not finished"
            )));
        };
        if atom.name == *b"moov" && !has_movie {
            let outcome = read_tracks(file, &atom, tracks);
            file.require(atom.body.end)?;
            let timescale = outcome?;
            if let Some(extends) = atom.child(file, b"mvex")? {
                return fragments::measure(file, &extends, timescale, rest, tracks);
            }
            has_movie = true;
        }
        file.require(atom.body.end)?;
        has_data |= atom.name == *b"mdat";
    }
    Ok(())
}

/// Adds the first track of each kind, and returns the movie's ticks per second.
fn read_tracks(file: &mut Reader, movie: &Atom, tracks: &mut Vec<Track>) -> io::Result<u32> {
    let header: MvhdBox = movie.required(file, b"mvhd")?.parse(file)?;
    let mut rest = movie.body.clone();
    while tracks.len() < 2
        && let Some(atom) = Atom::next(file, &mut rest)?
    {
        if atom.name != *b"trak" {
            continue;
        }
        let media = atom.required(file, b"mdia")?;
        let handler = media.required(file, b"hdlr")?;
        let is_video = match &file.array(handler.body.start + 8)? {
            b"vide" => true,
            b"soun" => false,
            _ => continue,
        };
        if tracks.iter().all(|old| old.stream.is_video() != is_video) {
            tracks.push(read_track(file, &atom, &media, is_video, header.timescale)?);
        }
    }
    Ok(header.timescale)
}

fn read_track(
    file: &mut Reader,
    track: &Atom,
    media: &Atom,
    is_video: bool,
    movie_timescale: u32,
) -> io::Result<Track> {
    let header: TkhdBox = track.required(file, b"tkhd")?.parse(file)?;
    let timing: MdhdBox = media.required(file, b"mdhd")?.parse(file)?;
    let tables = media.required(file, b"minf")?.required(file, b"stbl")?;
    let descriptions = tables.required(file, b"stsd")?;
    let stream = Stream::read(file, &descriptions, is_video, timing.timescale)?;
    let samples = match tables.child(file, b"stsz")? {
        Some(sizes) => u32::from_be_bytes(file.array(sizes.body.start + 8)?),
        None => 0,
    };
    let ticks = if samples == 0 { 0 } else { timing.duration };
    // The track header accounts for edits, such as a trim or the delay of an audio encoder.
    let edited = seconds(header.duration, movie_timescale);
    Ok(Track {
        id: header.track_id,
        stream,
        timescale: timing.timescale,
        seconds: match edited > 0.0 {
            true => edited,
            false => seconds(ticks, timing.timescale),
        },
        samples: samples.into(),
        ticks,
    })
}

/// Converts a duration. A duration with all bits set is unknown, and becomes zero.
fn seconds(ticks: u64, timescale: u32) -> f64 {
    if timescale == 0 || ticks == u64::MAX || ticks == u64::from(u32::MAX) {
        return 0.0;
    }
    ticks as f64 / f64::from(timescale)
}

//! WAV files, including RF64 for recordings of more than 4 GiB, which `lofty` does not read.

use std::io;

use lofty::file::FileType;

use super::audio;
use super::reader::{Reader, damaged, little};
use super::stream::{Audio, Sample, pcm};
use crate::fields::Extracted;

/// Stand-ins for the length of the data, in RF64 and in files whose writer could not go back.
const LENGTHS_UNKNOWN: [u64; 4] = [0, 0x7fff_f000, 0x7fff_ffff, 0xffff_ffff];
const EXTENSIBLE: u64 = 0xfffe;

pub(super) fn describe(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let mut offset = 12;
    let (mut format, mut long_length, mut samples) = (Vec::new(), None, None);
    let (start, length) = loop {
        let header = file.array::<8>(offset)?;
        let (start, length) = (offset + 8, little(&header, 4, 4)?);
        match &header[..4] {
            b"fmt " => format = file.bytes(start..start + length, 40)?,
            b"ds64" => long_length = Some(u64::from_le_bytes(file.array(start + 8)?)),
            b"fact" => samples = Some(u32::from_le_bytes(file.array(start)?)),
            b"data" if !LENGTHS_UNKNOWN.contains(&length) => break (start, length),
            b"data" => break (start, long_length.unwrap_or(file.size() - start)),
            name if !name.iter().all(|byte| (b' '..=b'~').contains(byte)) => {
                return Err(damaged(format!("byte {offset} does not start a chunk")));
            }
            _ => {}
        }
        offset = (start + length).next_multiple_of(2);
    };
    if format.is_empty() {
        return Err(damaged("it has no fmt chunk before its data"));
    }
    let codec = codec(&format)?;
    let sample_rate = little(&format, 4, 4)?;
    let seconds = match samples.filter(|_| !codec.starts_with("pcm_")) {
        Some(samples) => f64::from(samples) / sample_rate as f64,
        None => length as f64 / little(&format, 8, 4)? as f64,
    };
    let audio = Audio {
        codec,
        sample_rate,
        channels: little(&format, 2, 2)?,
        seconds,
    };
    audio.record(found);
    audio::describe_tags(file, FileType::Wav, found);
    file.require(start.saturating_add(length))
}

fn codec(format: &[u8]) -> io::Result<String> {
    let bits = little(format, 14, 2)?;
    let tag = match little(format, 0, 2)? {
        EXTENSIBLE => little(format, 24, 2)?,
        tag => tag,
    };
    Ok(match tag {
        1 if bits <= 8 => pcm(Sample::Unsigned, bits, true),
        1 => pcm(Sample::Signed, bits, true),
        2 => "adpcm_ms".to_owned(),
        3 => pcm(Sample::Float, bits, true),
        6 => "pcm_alaw".to_owned(),
        7 => "pcm_mulaw".to_owned(),
        0x11 => "adpcm_ima_wav".to_owned(),
        0x31 => "gsm_ms".to_owned(),
        0x50 => "mp2".to_owned(),
        0x55 => "mp3".to_owned(),
        other => format!("0x{other:04x}"),
    })
}

//! The `video.*` and `audio.*` fields, and the names that ffprobe gives to codecs.

use crate::fields::Extracted;

/// The first video stream of a file. Zero and the empty text stand for "unknown".
#[derive(Default)]
pub(super) struct Video {
    pub(super) codec: String,
    pub(super) width: u64,
    pub(super) height: u64,
    pub(super) seconds: f64,
    pub(super) frame_rate: f64,
}

impl Video {
    pub(super) fn record(&self, found: &mut Extracted) {
        found.set_text("video.codec", &self.codec);
        found.set_positive("video.width", self.width);
        found.set_positive("video.height", self.height);
        found.set_measure("video.duration", self.seconds);
        found.set_measure("video.frame_rate", self.frame_rate);
    }
}

/// The first audio stream of a file. Zero and the empty text stand for "unknown".
#[derive(Default)]
pub(super) struct Audio {
    pub(super) codec: String,
    pub(super) sample_rate: u64,
    pub(super) channels: u64,
    pub(super) seconds: f64,
}

impl Audio {
    pub(super) fn record(&self, found: &mut Extracted) {
        // Opus always decodes at 48 kHz; its headers hold the rate of the original recording.
        let is_opus = self.codec == "opus";
        let sample_rate = if is_opus { 48_000 } else { self.sample_rate };
        found.set_text("audio.codec", &self.codec);
        found.set_positive("audio.sample_rate", sample_rate);
        found.set_positive("audio.channels", self.channels);
        found.set_measure("audio.duration", self.seconds);
    }
}

/// The encoding of one uncompressed audio sample.
#[derive(Clone, Copy)]
pub(super) enum Sample {
    Signed,
    Unsigned,
    Float,
}

/// Names uncompressed audio, such as `pcm_s24le`.
pub(super) fn pcm(sample: Sample, bits: u64, little_endian: bool) -> String {
    let letter = match sample {
        Sample::Signed => 's',
        Sample::Unsigned => 'u',
        Sample::Float => 'f',
    };
    match (bits.div_ceil(8).saturating_mul(8), little_endian) {
        (8, _) => format!("pcm_{letter}8"),
        (bits, true) => format!("pcm_{letter}{bits}le"),
        (bits, false) => format!("pcm_{letter}{bits}be"),
    }
}

/// Names the codec with the given four-character code. An unknown code names itself.
pub(super) fn codec(code: &[u8]) -> String {
    let code = code.to_ascii_lowercase();
    let name = match code.as_slice() {
        b"avc1" | b"avc3" | b"dva1" | b"dvav" | b"aivx" => "h264",
        [b'a', b'i', b'1' | b'5', _] => "h264",
        b"hvc1" | b"hev1" | b"dvh1" | b"dvhe" => "hevc",
        b"vvc1" | b"vvi1" => "vvc",
        b"av01" => "av1",
        b"vp08" => "vp8",
        b"vp09" => "vp9",
        b"apch" | b"apcn" | b"apcs" | b"apco" | b"ap4h" | b"ap4x" => "prores",
        b"aprn" | b"aprh" => "prores_raw",
        b"avdn" | b"avdh" => "dnxhd",
        b"mp4v" | b"xvid" | b"divx" | b"dx50" | b"fmp4" => "mpeg4",
        b"m2v1" | [b'x', b'd', ..] | [b'h', b'd', b'v', _] | [b'm', b'x', ..] => "mpeg2video",
        [b'd', b'v', b'c' | b'p' | b'5' | b'h' | b's', _] => "dvvideo",
        b"jpeg" | b"mjpa" | b"mjpg" => "mjpeg",
        b"mjp2" => "jpeg2000",
        b"s263" => "h263",
        b"rle " => "qtrle",
        b"2vuy" | b"yuv2" | b"raw " => "rawvideo",
        b"mp4a" => "aac",
        b".mp3" => "mp3",
        b"ac-3" => "ac3",
        b"ec-3" => "eac3",
        b"dtsc" | b"dtsh" | b"dtsl" | b"dtse" => "dts",
        b"samr" => "amr_nb",
        b"sawb" => "amr_wb",
        b"alaw" => "pcm_alaw",
        b"ulaw" => "pcm_mulaw",
        b"ima4" => "adpcm_ima_qt",
        other => return other.trim_ascii().escape_ascii().to_string(),
    };
    name.to_owned()
}

//! External extractors: a program, such as ffprobe, that prints JSON about an object.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::report;
use super::stream::{Audio, Video};
use crate::fields::{Extracted, FieldValue};
use crate::{Failure, Sandbox, Source};

/// The program sees this many bytes from each end of an object, and zeros between them.
pub(super) const END_BYTES: u64 = 4 * 1024 * 1024;
const READ_BYTES: u64 = 1024 * 1024;
pub(super) const MEMORY: u64 = 256 * 1024 * 1024;
/// The number of values of the program's output that are considered for `external.*`.
const VALUES_MAX: usize = 512;

/// The external extractor, as the node's configuration file describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct External {
    /// The program and its arguments. The object is the program's standard input.
    pub command: Vec<String>,
    /// The values of `file.type` for which the program runs, such as `application/mxf` or
    /// `video/*`. If the list is empty, the program runs for every object.
    #[serde(default)]
    pub types: Vec<String>,
    /// Whether the program may use the network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub network: bool,
}

impl External {
    /// Checks the settings, and returns a message that names the one that is wrong.
    pub fn validate(&self) -> Result<(), String> {
        let Some(program) = self.command.first().filter(|program| !program.is_empty()) else {
            return Err("`command` names no program; list the program and its arguments".into());
        };
        // The program starts in the root folder, where such a path would name another file.
        if program.contains('/') && !program.starts_with('/') {
            return Err(format!(
                "`command` names the program by the relative path {program:?}; \
                 write its absolute path"
            ));
        }
        if self.command.iter().any(|word| word.contains('\0')) {
            return Err("`command` holds a NUL character; remove it".into());
        }
        let is_name = |name: &str| !name.is_empty() && !name.contains(['*', '/', ' ', ',']);
        let is_valid = |pattern: &&String| {
            let (group, name) = pattern.split_once('/').unwrap_or_default();
            is_name(group) && (name == "*" || is_name(name))
        };
        match self.types.iter().find(|pattern| !is_valid(pattern)) {
            Some(pattern) => Err(format!(
                "`types` holds {pattern:?}, which is not a media type; \
                 write one such as \"application/mxf\" or \"video/*\""
            )),
            None => Ok(()),
        }
    }

    /// Adds the program's fields to those of the built-in extractors, which take precedence.
    pub(super) async fn describe(
        &self,
        sandbox: &Sandbox,
        source: &dyn Source,
        found: &mut Extracted,
    ) -> Result<(), Failure> {
        if !self.applies_to(source, found) {
            return Ok(());
        }
        let input = copy(source, END_BYTES).await?;
        let output = sandbox.run_program(self, input, MEMORY).await;
        conclude("external", output.and_then(|output| parse(&output)), found)
    }

    pub(super) fn applies_to(&self, source: &dyn Source, found: &Extracted) -> bool {
        let kind = found.text("file.type").unwrap_or_default();
        let matches = |pattern: &String| {
            let pattern = pattern.to_ascii_lowercase();
            let group = pattern.strip_suffix('*');
            group.map_or(kind == pattern, |group| kind.starts_with(group))
        };
        source.size() > 0 && (self.types.is_empty() || self.types.iter().any(matches))
    }
}

/// Reads a program's output, which may be empty.
pub(super) fn parse(output: &[u8]) -> Result<Value, Failure> {
    if output.trim_ascii().is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(output)
        .map_err(|error| Failure::fault(format_args!("the program's output is not JSON: {error}")))
}

/// Adds a program's fields below `group`, or the cause of its failure unless that is transient.
pub(super) fn conclude(
    group: &str,
    output: Result<Value, Failure>,
    found: &mut Extracted,
) -> Result<(), Failure> {
    let kind = found.text("file.type").unwrap_or_default().to_owned();
    let is_recording =
        kind.starts_with("video/") || kind.starts_with("audio/") || kind == "application/mxf";
    match output {
        Err(failure) if failure.is_transient() => return Err(failure),
        // ffprobe reports pictures and text as video.
        Ok(output) => {
            let is_still = kind.starts_with("image/") || kind.starts_with("text/");
            record(group, output, !is_still, found);
        }
        // A program also fails on the formats that it does not know, which is not damage.
        Err(failure) => {
            found.set_text(&format!("{group}.error"), &failure.to_string());
            let codec = found.text("video.codec").or(found.text("audio.codec"));
            if is_recording && codec.is_none() {
                report(found, &failure.to_string());
            }
        }
    }
    Ok(())
}

/// Makes a read-only file in memory that has the size of the object, but only `end_bytes` of each
/// of its two ends.
pub(super) async fn copy(source: &dyn Source, end_bytes: u64) -> Result<File, Failure> {
    let unavailable = |error: io::Error| {
        Failure::Unavailable(format!(
            "cannot prepare the input of the external extractor: {error}"
        ))
    };
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let file = File::from(memfd_create("object", flags).map_err(|e| unavailable(e.into()))?);
    let size = source.size();
    file.set_len(size).map_err(unavailable)?;
    let head_end = size.min(end_bytes);
    let tail_start = size.saturating_sub(end_bytes).max(head_end);
    for (start, end) in [(0, head_end), (tail_start, size)] {
        for offset in (start..end).step_by(READ_BYTES as usize) {
            let range = offset..end.min(offset + READ_BYTES);
            let bytes = source.read(range).await.map_err(Failure::Read)?;
            file.write_all_at(&bytes, offset).map_err(unavailable)?;
        }
    }
    let seals = SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL;
    fcntl_add_seals(&file, seals).map_err(|error| unavailable(error.into()))?;
    Ok(file)
}

fn record(group: &str, output: Value, has_streams: bool, found: &mut Extracted) {
    // exiftool prints a list with one object for each file.
    let output = match output {
        Value::Array(files) => files.into_iter().next().unwrap_or_default(),
        other => other,
    };
    let stream = |kind: &str| {
        let mut streams = output["streams"].as_array()?.iter();
        streams.find(|one| one["codec_type"] == kind && one["disposition"]["attached_pic"] != 1)
    };
    let (video, audio) = (stream("video"), stream("audio"));
    let codec = |stream: &Value| stream["codec_name"].as_str().unwrap_or("").to_owned();
    let seconds = |stream: &Value| {
        let seconds = number(&stream["duration"]).or(number(&output["format"]["duration"]));
        seconds.unwrap_or(0.0)
    };
    let count = |value: &Value| number(value).unwrap_or(0.0) as u64;
    if let Some(stream) = video.filter(|_| has_streams) {
        let frame_rate = number(&stream["avg_frame_rate"]).or(number(&stream["r_frame_rate"]));
        let video = Video {
            codec: codec(stream),
            width: count(&stream["width"]),
            height: count(&stream["height"]),
            seconds: seconds(stream),
            frame_rate: frame_rate.unwrap_or(0.0),
        };
        video.record(found);
    }
    if let Some(stream) = audio.filter(|_| has_streams) {
        let audio = Audio {
            codec: codec(stream),
            sample_rate: count(&stream["sample_rate"]),
            channels: count(&stream["channels"]),
            seconds: seconds(stream),
        };
        audio.record(found);
    }
    let mut budget = VALUES_MAX;
    let parts = [
        ("", Some(&output).filter(|output| output.is_object())),
        (".video", video),
        (".audio", audio),
    ];
    for (part, value) in parts {
        let name = &format!("{group}{part}");
        flatten(name, value.unwrap_or(&Value::Null), &mut budget, found);
    }
}

/// Reads a number, which ffprobe may print as text or as a fraction.
fn number(value: &Value) -> Option<f64> {
    let Some(text) = value.as_str() else {
        return value.as_f64();
    };
    let (above, below) = text.split_once('/').unwrap_or((text, "1"));
    Some(above.parse::<f64>().ok()? / below.parse::<f64>().ok()?).filter(|n| n.is_finite())
}

fn flatten(name: &str, value: &Value, budget: &mut usize, found: &mut Extracted) {
    if *budget == 0 || name.len() > Extracted::NAME_BYTES_MAX {
        return;
    }
    *budget -= 1;
    let value = match value {
        Value::Null => return,
        Value::Bool(flag) => FieldValue::Bool(*flag),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => FieldValue::Integer(integer),
            None => FieldValue::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        Value::String(text) => FieldValue::Text(text.clone()),
        Value::Array(items) if items.iter().any(|one| one.is_object() || one.is_array()) => return,
        Value::Array(items) => {
            let text = |item: &Value| item.as_str().map_or_else(|| item.to_string(), String::from);
            FieldValue::List(items.iter().map(text).collect())
        }
        Value::Object(members) => {
            for (key, member) in members.iter().filter(|(key, _)| !key.is_empty()) {
                let key = key.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
                let name = format!("{name}.{}", key.to_ascii_lowercase());
                flatten(&name, member, budget, found);
            }
            return;
        }
    };
    found.set(name, value);
}

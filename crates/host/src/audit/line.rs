//! The JSON lines of the audit log. docs/operations/audit.md describes their fields.

use std::borrow::Cow;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use enfilade_gateway::access::{AccessRecord, Deletion};
use enfilade_iam::Caller;
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use serde_json::{Map, Value};

/// The start of every line.
pub(super) const PREFIX: &[u8] = br#"{"time":""#;

/// The length of a generated access key. Of a shorter text, even a few characters reveal too much.
const ACCESS_KEY_LEN: usize = 20;

/// The typical memory of a caller, which is built for each request.
const CALLER_BYTES: usize = 512;

/// The last millisecond of the year 9999, beyond which RFC 3339 has no notation.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// An item of the queue.
pub(super) enum Entry {
    /// A request to the gateway with this name.
    S3(Arc<str>, Arc<AccessRecord>),
    Admin(Box<AdminRecord>),
    /// Asks the writer to make the preceding lines durable.
    Sync,
}

/// A request to the admin port.
#[derive(Default)]
pub struct AdminRecord {
    /// The facts that it shares with S3 requests.
    pub access: AccessRecord,
    pub method: String,
    /// The path, without the query.
    pub path: String,
}

impl Entry {
    /// The approximate memory that the entry holds.
    pub(super) fn memory(&self) -> usize {
        let (record, own) = match self {
            Self::S3(_, record) => (&**record, 0),
            Self::Admin(admin) => (&admin.access, admin.method.len() + admin.path.len()),
            Self::Sync => return 1,
        };
        let len = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let texts = [
            &record.access_key,
            &record.bucket,
            &record.key,
            &record.version_id,
            &record.copy_source,
            &record.user_agent,
            &record.error,
            &record.role,
            &record.web_identity,
        ];
        let own = own + record.caller.as_ref().map_or(0, |_| CALLER_BYTES);
        let parameters = record.parameters.iter();
        let parameters = parameters.map(|(name, it)| 64 + name.len() + it.to_string().len());
        let own = own + parameters.sum::<usize>();
        let deletions = record.deletions.iter();
        let deletions =
            deletions.map(|one| size_of::<Deletion>() + one.key.len() + len(&one.version_id));
        size_of::<AdminRecord>() + own + texts.into_iter().map(len).chain(deletions).sum::<usize>()
    }
}

#[derive(Serialize)]
struct Line<'a, T> {
    time: String,
    #[serde(rename = "type")]
    kind: &'static str,
    host: &'a str,
    #[serde(flatten)]
    fields: T,
}

#[derive(Serialize)]
struct Gap {
    lines: u64,
}

#[derive(Serialize)]
struct Request<'a, T> {
    request_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<IpAddr>,
    tls: bool,
    user: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    arn: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    access_key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    claimed_key: Option<Cow<'a, str>>,
    #[serde(flatten)]
    fields: T,
    #[serde(skip_serializing_if = "Map::is_empty")]
    parameters: &'a Map<String, Value>,
    status: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    duration_ms: f64,
    cut_short: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_agent: Option<&'a str>,
}

#[derive(Serialize)]
struct S3Fields<'a> {
    gateway: &'a str,
    operation: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    copy_source: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    objects: Vec<Object<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    web_identity: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    issued_key: Option<&'a str>,
    bytes_in: u64,
    bytes_out: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_byte_ms: Option<f64>,
}

#[derive(Serialize)]
struct Object<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    version_id: Option<&'a str>,
    /// `deleted`, `unknown`, or an error code.
    result: &'a str,
}

#[derive(Serialize)]
struct AdminFields<'a> {
    method: &'a str,
    path: &'a str,
}

impl<'a, T> Request<'a, T> {
    fn new(record: &'a AccessRecord, fields: T) -> Self {
        let (key, is_verified) = (record.access_key.as_deref(), record.caller.is_some());
        Self {
            request_id: format!("{:016X}", record.request_id),
            client: record.client,
            tls: record.secure,
            user: record.user(),
            arn: record.caller.as_ref().map(Caller::arn),
            access_key: key.filter(|_| is_verified),
            claimed_key: key
                .filter(|_| !is_verified)
                .map(|key| match record.is_key_known {
                    true => key.into(),
                    false => abridged(key),
                }),
            fields,
            parameters: &record.parameters,
            status: record.status,
            error: record.error.as_deref(),
            duration_ms: milliseconds(record.duration),
            cut_short: record.is_cut_short,
            user_agent: record.user_agent.as_deref(),
        }
    }
}

impl<'a> S3Fields<'a> {
    fn new(gateway: &'a str, record: &'a AccessRecord) -> Self {
        let object = |deletion: &'a Deletion| Object {
            key: &deletion.key,
            version_id: deletion.version_id.as_deref(),
            result: match &deletion.outcome {
                Some(Ok(())) => "deleted",
                Some(Err(code)) => code,
                None => "unknown",
            },
        };
        let decoded =
            |text: &'a str| percent_encoding::percent_decode_str(text).decode_utf8_lossy();
        let source = record.copy_source.as_deref();
        Self {
            gateway,
            operation: record.operation,
            bucket: record.bucket.as_deref(),
            key: record.key.as_deref(),
            version_id: record.version_id.as_deref(),
            copy_source: source.map(|text| decoded(text.strip_prefix('/').unwrap_or(text))),
            objects: record.deletions.iter().map(object).collect(),
            role: record.role.as_deref(),
            web_identity: record.web_identity.as_deref(),
            issued_key: record.issued_key.as_deref(),
            bytes_in: record.received,
            bytes_out: record.sent,
            first_byte_ms: record.first_byte.map(milliseconds),
        }
    }
}

/// Shortens an unknown key, which could be a secret key in the wrong field.
fn abridged(key: &str) -> Cow<'_, str> {
    match key.len() >= ACCESS_KEY_LEN {
        true => format!("{}...", key.chars().take(4).collect::<String>()).into(),
        false => "(unknown)".into(),
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

/// Appends lines to a buffer.
pub(super) struct Encoder {
    host: String,
}

impl Encoder {
    pub(super) fn for_this_host() -> Self {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        Self {
            host: host.trim().to_owned(),
        }
    }

    /// Appends the line of an entry. Returns `false` if the entry has none.
    pub(super) fn entry(&self, out: &mut Vec<u8>, entry: &Entry) -> bool {
        match entry {
            Entry::S3(gateway, record) => {
                let request = Request::new(record, S3Fields::new(gateway, record));
                self.line(out, record.time_ms, "s3", request);
            }
            Entry::Admin(admin) => {
                let (method, path) = (admin.method.as_str(), admin.path.as_str());
                let request = Request::new(&admin.access, AdminFields { method, path });
                self.line(out, admin.access.time_ms, "admin", request);
            }
            Entry::Sync => return false,
        }
        true
    }

    /// Appends a line that stands for `lines` missing ones.
    pub(super) fn gap(&self, out: &mut Vec<u8>, time_ms: u64, lines: u64) {
        self.line(out, time_ms, "dropped", Gap { lines });
    }

    fn line(&self, out: &mut Vec<u8>, time_ms: u64, kind: &'static str, fields: impl Serialize) {
        let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(TIME_MS_MAX));
        let line = Line {
            time: humantime::format_rfc3339_millis(time).to_string(),
            kind,
            host: &self.host,
            fields,
        };
        let encoded = line.serialize(&mut Serializer::with_formatter(&mut *out, Printable));
        encoded.expect("a line has only strings and numbers, and a vector accepts every write");
        out.push(b'\n');
    }
}

/// Also escapes the characters that JSON allows, but that control a terminal, end a line in some
/// programs, or reorder the text around them.
struct Printable;

impl Formatter for Printable {
    fn write_string_fragment<W>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()>
    where
        W: ?Sized + io::Write,
    {
        if fragment.bytes().all(|byte| byte < 0x7f) {
            return writer.write_all(fragment.as_bytes());
        }
        fragment.chars().try_for_each(|one| match one {
            '\u{7f}'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                write!(writer, "\\u{:04x}", u32::from(one))
            }
            _ => writer.write_all(one.encode_utf8(&mut [0; 4]).as_bytes()),
        })
    }
}

//! The record of each request, for audit logs and traffic statistics.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use enfilade_iam::Caller;
use parking_lot::Mutex;

/// The most bytes of a key in a record. No valid key is longer.
pub(crate) const KEY_LEN_MAX: usize = 1024;

/// The most bytes of a copy source: a bucket, a percent-encoded key and a version ID.
pub(crate) const SOURCE_LEN_MAX: usize = 4096;

/// The most bytes of any other text that a client supplies.
pub(crate) const TEXT_LEN_MAX: usize = 255;

/// Receives the record of every request. See [`Gateway::observe`](crate::Gateway::observe).
pub trait AccessObserver: Send + Sync {
    /// Called once for each request, when it ends, on a thread of the runtime. Must not block.
    fn observe(&self, record: &Arc<AccessRecord>);
}

/// A request that has ended. Text from the client is bounded in length, but otherwise arbitrary:
/// the bucket and the key need not exist.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct AccessRecord {
    /// When the request's head arrived, in milliseconds of Unix time.
    pub time_ms: u64,
    /// The value of `x-amz-request-id`, which has the format `{:016X}`.
    pub request_id: u64,
    /// The value of `aws:SourceIp`.
    pub client: Option<IpAddr>,
    /// The value of `aws:SecureTransport`.
    pub secure: bool,
    /// The access key that the request names. It is only a claim unless `caller` is set.
    pub access_key: Option<String>,
    /// Whether a key that is only claimed is known to exist.
    pub is_key_known: bool,
    /// The signer, if the signature was verified.
    pub caller: Option<Caller>,
    /// Whether the request passed the authorization of its head. The operation may still deny it.
    pub is_admitted: bool,
    /// The S3 operation or STS action; `Unknown` if the request was rejected before routing.
    pub operation: &'static str,
    /// The bucket that the request names.
    pub bucket: Option<String>,
    /// The key that the request names.
    pub key: Option<String>,
    /// The version that the request names, or else the one that the response names.
    pub version_id: Option<String>,
    /// The value of `x-amz-copy-source`, percent-encoded as the client sent it.
    pub copy_source: Option<String>,
    /// The value of `User-Agent`.
    pub user_agent: Option<String>,
    /// The ARN of the role that an STS request asks for.
    pub role: Option<String>,
    /// The verified holder of a web identity token, as `PROVIDER:SUBJECT`.
    pub web_identity: Option<String>,
    /// The access key of the temporary credentials that STS issued.
    pub issued_key: Option<String>,
    /// The HTTP status; for a slow copy or a query, the status of its result. `None` if the request
    /// ended before it had one, in which case it may or may not have taken effect.
    pub status: Option<u16>,
    /// The error code of the response.
    pub error: Option<String>,
    /// Bytes of the request body that the operation read, including chunk framing.
    pub received: u64,
    /// Bytes of the response body that were passed to the connection.
    pub sent: u64,
    /// The time until the first byte of the response body, or until the head if no byte followed.
    pub first_byte: Option<Duration>,
    /// The time until the end of the response.
    pub duration: Duration,
    /// Whether the request ended without a complete response.
    pub is_cut_short: bool,
    /// The keys that a `DeleteObjects` request began to delete: at most 1,000.
    pub deletions: Vec<Deletion>,
    /// The options and the document of a change, without secrets.
    pub parameters: serde_json::Map<String, serde_json::Value>,
}

/// The headers that decide a change's access, protection or place. None carries a key.
const OPTIONS: &str = "acl bucket-object-lock-enabled bypass-governance-retention \
    grant-full-control grant-read grant-read-acp grant-write grant-write-acp \
    object-lock-legal-hold object-lock-mode object-lock-retain-until-date object-ownership \
    server-side-encryption server-side-encryption-aws-kms-key-id \
    server-side-encryption-customer-algorithm storage-class tagging";

impl AccessRecord {
    pub(crate) fn note_options(&mut self, headers: &http::HeaderMap) {
        for (name, value) in headers {
            self.note_option(name.as_str(), value.as_bytes());
        }
    }

    pub(crate) fn note_option(&mut self, name: &str, value: &[u8]) {
        let is_listed = |name: &&str| OPTIONS.split(' ').any(|option| option == *name);
        if let Some(name) = name.strip_prefix("x-amz-").filter(is_listed) {
            let value = bounded(&String::from_utf8_lossy(value), KEY_LEN_MAX);
            self.parameters.insert(name.to_owned(), value.into());
        }
    }

    /// A short name for grouping: `root`, the name of a user, `role/NAME`, `anonymous`, or
    /// `(unauthenticated)` if the request names an access key that was not verified.
    pub fn user(&self) -> Cow<'_, str> {
        match &self.caller {
            Some(caller) => user_name(caller),
            None if self.access_key.is_some() => "(unauthenticated)".into(),
            None => "anonymous".into(),
        }
    }
}

/// The name of a caller in records. A user whose name is reserved appears as `user/NAME`.
pub fn user_name(caller: &Caller) -> Cow<'_, str> {
    match caller.name() {
        name if caller.is_root() => name.into(),
        name if caller.arn().starts_with("arn:aws:sts:") => format!("role/{name}").into(),
        name @ ("root" | "anonymous") => format!("user/{name}").into(),
        name => name.into(),
    }
}

/// One key of a `DeleteObjects` request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deletion {
    /// The key.
    pub key: String,
    /// The version that the request names.
    pub version_id: Option<String>,
    /// Success or an error code. `None` if the request ended before the outcome was known.
    pub outcome: Option<Result<(), String>>,
}

/// The record of a request in flight, shared by the code that serves the request. The default
/// records nothing.
#[derive(Clone, Default)]
pub(crate) struct Trail(Option<Arc<Mutex<AccessRecord>>>);

impl Trail {
    pub(crate) fn recording() -> Self {
        Self(Some(Arc::default()))
    }

    /// Edits the record, if there is one.
    pub(crate) fn note<T>(&self, edit: impl FnOnce(&mut AccessRecord) -> T) -> Option<T> {
        self.0.as_ref().map(|record| edit(&mut record.lock()))
    }

    /// Notes the access key with which the request claims to be signed.
    pub(crate) fn claim(&self, access_key: &str) {
        self.note(|record| {
            if record.access_key.as_deref() != Some(access_key) {
                record.access_key = Some(bounded(access_key, TEXT_LEN_MAX));
            }
        });
    }

    /// Notes the signer once the signature has been verified, or that the request is anonymous.
    pub(crate) fn verified(&self, caller: Option<&Caller>) {
        self.note(|record| match caller {
            Some(caller) => record.caller = Some(caller.clone()),
            None => record.access_key = None,
        });
    }

    /// Notes a key before it is deleted, and returns a function that notes the outcome.
    pub(crate) fn deleting<'a>(
        &'a self,
        key: &str,
        version_id: Option<&str>,
    ) -> impl FnOnce(Option<&str>) + use<'a> {
        let index = self.note(|record| {
            record.deletions.push(Deletion {
                key: bounded(key, KEY_LEN_MAX),
                version_id: version_id.map(|id| bounded(id, TEXT_LEN_MAX)),
                outcome: None,
            });
            record.deletions.len() - 1
        });
        move |error| {
            self.note(|record| {
                if let Some(deletion) = index.and_then(|index| record.deletions.get_mut(index)) {
                    deletion.outcome = Some(error.map_or(Ok(()), |code| Err(code.to_owned())));
                }
            });
        }
    }
}

/// The longest prefix of `text` that has at most `max` bytes.
pub(crate) fn bounded(text: &str, max: usize) -> String {
    let end = (0..=max.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    text[..end.unwrap_or_default()].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_between_characters() {
        assert_eq!(bounded("aéb", 2), "a");
        assert_eq!(bounded("aéb", 3), "aé");
        assert_eq!(bounded("aéb", 9), "aéb");
    }

    #[test]
    fn a_claimed_key_is_not_a_user() {
        let mut record = AccessRecord::default();
        assert_eq!(record.user(), "anonymous");
        record.access_key = Some("root".to_owned());
        assert_eq!(record.user(), "(unauthenticated)");
        record.caller = Some(Caller::root());
        assert_eq!(record.user(), "root");
    }
}

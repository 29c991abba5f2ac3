//! Preconditions (RFC 9110, 13). Reads evaluate them here; writes evaluate ETags in the state
//! machine, atomically with the change.

use enfilade_meta::api::command::{Conditions, ETags};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{ObjectRecord, VersionId, VersionKind};
use http::HeaderMap;
use http::header::IF_RANGE;
use s3s::S3Result;
use s3s::dto::{ETag, Timestamp};
use time::OffsetDateTime;

use crate::front::request::date;
use crate::front::s3::{Backend, errors};

/// The preconditions of a request. Times are seconds of Unix time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Preconditions {
    if_match: Option<ETags>,
    if_none_match: Option<ETags>,
    if_modified_since: Option<i64>,
    if_unmodified_since: Option<i64>,
}

/// The result of evaluating preconditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// All preconditions hold.
    Pass,
    /// The client's copy is current (304; 412 for the source of a copy).
    NotModified,
    /// A precondition does not hold (412).
    Failed,
}

impl Preconditions {
    /// The preconditions on the target of a request. Invalid dates are ignored.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        Self::named(
            headers,
            [
                "if-match",
                "if-none-match",
                "if-modified-since",
                "if-unmodified-since",
            ],
        )
    }

    /// The preconditions on the source of a copy.
    pub(crate) fn of_copy_source(headers: &HeaderMap) -> Self {
        let names = [
            "x-amz-copy-source-if-match",
            "x-amz-copy-source-if-none-match",
            "x-amz-copy-source-if-modified-since",
            "x-amz-copy-source-if-unmodified-since",
        ];
        Self::named(headers, names)
    }

    fn named(headers: &HeaderMap, names: [&str; 4]) -> Self {
        let text = |name| Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()));
        let [matching, not_matching, modified, unmodified] = names.map(text);
        Self {
            if_match: matching.as_deref().map(etags),
            if_none_match: not_matching.as_deref().map(etags),
            if_modified_since: modified.as_deref().and_then(parse_seconds),
            if_unmodified_since: unmodified.as_deref().and_then(parse_seconds),
        }
    }

    /// Evaluates the preconditions with S3's precedence: a matching `If-Match` overrides
    /// `If-Unmodified-Since`, and `If-None-Match` overrides `If-Modified-Since`.
    pub(crate) fn decide(&self, etag: &str, modified_ms: u64) -> Verdict {
        let modified = seconds(modified_ms);
        match (&self.if_match, self.if_unmodified_since) {
            (Some(condition), _) if !names(condition, etag) => return Verdict::Failed,
            (None, Some(since)) if since < modified => return Verdict::Failed,
            _ => {}
        }
        match (&self.if_none_match, self.if_modified_since) {
            (Some(condition), _) if names(condition, etag) => Verdict::NotModified,
            (None, Some(since)) if since >= modified => Verdict::NotModified,
            _ => Verdict::Pass,
        }
    }

    /// Evaluates the preconditions of a write against the current object, without writing.
    ///
    /// # Errors
    /// `PreconditionFailed`; `NoSuchKey` for `If-Match` without an object.
    pub(crate) async fn check_now(mut self, backend: &Backend, at: &ObjectKey) -> S3Result<()> {
        self.if_modified_since = None;
        if self == Self::default() {
            return Ok(());
        }
        match object(backend, at, None).await? {
            None if self.if_match.is_some() => Err(errors::no_such_key()),
            Some(record) if self.decide(&record.etag, record.modified_ms) != Verdict::Pass => {
                Err(errors::precondition_failed())
            }
            _ => Ok(()),
        }
    }

    /// The conditions of a write, for the state machine. It compares only ETags, so
    /// `If-Unmodified-Since` is evaluated here and becomes a condition on the ETag that was read.
    ///
    /// # Errors
    /// `PreconditionFailed` when the object, or the named version, is newer.
    pub(crate) async fn on_write(
        self,
        backend: &Backend,
        at: &ObjectKey,
        version: Option<VersionId>,
    ) -> S3Result<Conditions> {
        let mut conditions = Conditions {
            if_match: self.if_match,
            if_none_match: self.if_none_match,
        };
        let (None, Some(since)) = (&conditions.if_match, self.if_unmodified_since) else {
            return Ok(conditions);
        };
        match object(backend, at, version).await? {
            Some(record) if seconds(record.modified_ms) > since => {
                return Err(errors::precondition_failed());
            }
            // A concurrent write changes no named version, and satisfies a date in the future.
            _ if version.is_some() || since > seconds(backend.env.clock.wall_ms()) => {}
            Some(record) => conditions.if_match = Some(ETags::These(vec![record.etag])),
            None => conditions.if_none_match = Some(ETags::Any),
        }
        Ok(conditions)
    }
}

/// The current object or the named version; none for a delete marker.
async fn object(
    backend: &Backend,
    at: &ObjectKey,
    version: Option<VersionId>,
) -> S3Result<Option<ObjectRecord>> {
    let found = backend.metadata.record(at, version).await;
    let record = found.map_err(errors::metadata)?;
    Ok(record.filter(|record| record.kind == VersionKind::Object))
}

/// Whether `If-Range` allows a range. Otherwise a client that resumes a download would join the
/// bytes of two objects.
pub(crate) fn if_range_holds(headers: &HeaderMap, record: &ObjectRecord) -> bool {
    let Some(value) = headers.get(IF_RANGE) else {
        return true;
    };
    let text = value.to_str().unwrap_or_default();
    match parse_seconds(text) {
        Some(time) => time == seconds(record.modified_ms),
        None => text.trim_matches('"') == record.etag,
    }
}

/// Parses `*` or a list of ETags, quoted or not. An empty list matches nothing.
fn etags(value: &str) -> ETags {
    if value.trim() == "*" {
        return ETags::Any;
    }
    let tags = value.split(',').map(str::trim);
    let tags = tags.map(|tag| tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"'));
    ETags::These(
        tags.filter(|tag| !tag.is_empty())
            .map(str::to_owned)
            .collect(),
    )
}

fn names(condition: &ETags, etag: &str) -> bool {
    match condition {
        ETags::Any => true,
        ETags::Newest(_) => false,
        ETags::These(tags) => tags.iter().any(|tag| tag == etag),
    }
}

fn parse_seconds(text: &str) -> Option<i64> {
    date::parse(text).map(OffsetDateTime::unix_timestamp)
}

fn seconds(ms: u64) -> i64 {
    i64::try_from(ms / 1000).unwrap_or(i64::MAX)
}

/// A time in milliseconds of Unix time, truncated to seconds so that listings and headers agree.
pub(crate) fn timestamp(ms: u64) -> Timestamp {
    let moment = OffsetDateTime::from_unix_timestamp(seconds(ms));
    moment.unwrap_or(OffsetDateTime::UNIX_EPOCH).into()
}

/// Wraps an unquoted ETag as a strong ETag.
pub(crate) fn strong(etag: impl Into<String>) -> ETag {
    ETag::Strong(etag.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ETAG: &str = "4fcec74691ff529f6d016ec3629ff11b";
    const MODIFIED_MS: u64 = 1_700_000_000_700;

    fn tag(text: &str) -> Option<ETags> {
        Some(etags(text))
    }

    fn decide(conditions: Preconditions) -> Verdict {
        conditions.decide(ETAG, MODIFIED_MS)
    }

    #[test]
    fn a_matching_etag_overrides_a_date_that_fails() {
        let both = |text| Preconditions {
            if_match: tag(text),
            if_unmodified_since: Some(1),
            ..Default::default()
        };
        assert_eq!(decide(both(ETAG)), Verdict::Pass);
        assert_eq!(decide(both("\"other\"")), Verdict::Failed);
        let date = Preconditions {
            if_unmodified_since: Some(1),
            ..Default::default()
        };
        assert_eq!(decide(date), Verdict::Failed);
    }

    #[test]
    fn a_known_etag_is_not_modified_whatever_the_date() {
        let both = |text, since| Preconditions {
            if_none_match: tag(text),
            if_modified_since: Some(since),
            ..Default::default()
        };
        assert_eq!(decide(both(ETAG, 1)), Verdict::NotModified);
        assert_eq!(decide(both("*", 1)), Verdict::NotModified);
        assert_eq!(decide(both("\"other\"", 1_800_000_000)), Verdict::Pass);
    }

    #[test]
    fn dates_compare_in_whole_seconds() {
        let since = |seconds| Preconditions {
            if_modified_since: Some(seconds),
            ..Default::default()
        };
        assert_eq!(decide(since(1_700_000_000)), Verdict::NotModified);
        assert_eq!(decide(since(1_699_999_999)), Verdict::Pass);
        let until = Preconditions {
            if_unmodified_since: Some(1_700_000_000),
            ..Default::default()
        };
        assert_eq!(decide(until), Verdict::Pass);
    }

    #[test]
    fn a_list_of_etags_matches_when_one_does() {
        let list = format!("\"other\", W/\"{ETAG}\"");
        let conditions = Preconditions {
            if_none_match: tag(&list),
            ..Default::default()
        };
        assert_eq!(decide(conditions), Verdict::NotModified);
        let Some(ETags::These(tags)) = tag(&list) else {
            panic!()
        };
        assert_eq!(tags, ["other", ETAG]);
    }
}

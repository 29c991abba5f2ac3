//! The object lock configuration of a bucket, and the headers and documents that express a lock.

use bytes::Bytes;
use enfilade_meta::api::document::OBJECT_LOCK;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::record::Lock;
use http::{HeaderMap, HeaderValue};

use crate::store::text::xml::{Element, document, leaf, parent};
use crate::store::text::{Code, Invalid, Parsed, iso8601};

pub(crate) const MODE: &str = "x-amz-object-lock-mode";
pub(crate) const RETAIN_UNTIL: &str = "x-amz-object-lock-retain-until-date";
pub(crate) const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";
pub(crate) const GOVERNANCE: &str = "GOVERNANCE";
pub(crate) const COMPLIANCE: &str = "COMPLIANCE";
const DAY_MS: u64 = 86_400_000;

const ROOT: &str = "ObjectLockConfiguration";

/// The longest default retention, as in S3.
const YEARS_MAX: u16 = 100;

/// Object lock is enabled on exactly the buckets that have this document.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Configuration {
    default: Option<DefaultRetention>,
}

#[derive(Debug, PartialEq, Eq)]
struct DefaultRetention {
    compliance: bool,
    period: Period,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Period {
    Days(u16),
    Years(u16),
}

impl TypedDocument for Configuration {
    const KIND: &'static str = OBJECT_LOCK;

    fn parse(body: &[u8]) -> Result<Self, String> {
        Self::from_xml(body).map_err(|error| error.to_string())
    }
}

impl Configuration {
    pub(crate) fn from_xml(xml: &[u8]) -> Parsed<Self> {
        let root = Element::parse(xml, ROOT)?;
        root.only(&["ObjectLockEnabled", "Rule"])?;
        root.required("ObjectLockEnabled")?.one_of(&["Enabled"])?;
        let default = root.optional("Rule", |rule| {
            let name = "DefaultRetention";
            DefaultRetention::parse(rule.only(&[name])?.required(name)?)
        })?;
        Ok(Self { default })
    }

    pub(crate) fn to_xml(&self) -> Bytes {
        let rule = self.default.as_ref().map(|default| {
            let period = match default.period {
                Period::Days(days) => leaf("Days", days),
                Period::Years(years) => leaf("Years", years),
            };
            let mode = leaf("Mode", mode_name(default.compliance));
            parent("Rule", &[parent("DefaultRetention", &[mode, period])])
        });
        document(
            ROOT,
            &[
                leaf("ObjectLockEnabled", "Enabled"),
                rule.unwrap_or_default(),
            ],
        )
    }

    /// The retention of a version that is created at `now_ms` without one of its own.
    pub(crate) fn default_retention(&self, now_ms: u64) -> Option<(u64, bool)> {
        let default = self.default.as_ref()?;
        let days = match default.period {
            Period::Days(days) => u64::from(days),
            Period::Years(years) => days_in(years, now_ms),
        };
        Some((now_ms + days * DAY_MS, default.compliance))
    }
}

/// The days until the same date `years` later; 29 February becomes 1 March.
fn days_in(years: u16, from_ms: u64) -> u64 {
    let from = iso8601::calendar(from_ms).date();
    let later = |date: time::Date| date.replace_year(date.year() + i32::from(years)).ok();
    match later(from).or_else(|| later(from.next_day()?)) {
        Some(until) => (until - from).whole_days().unsigned_abs(),
        None => u64::from(years) * 366,
    }
}

impl DefaultRetention {
    fn parse(element: &Element) -> Parsed<Self> {
        element.only(&["Mode", "Days", "Years"])?;
        let mode = element
            .required("Mode")?
            .one_of(&[GOVERNANCE, COMPLIANCE])?;
        let period = match (element.child("Days")?, element.child("Years")?) {
            (Some(days), None) => Period::Days(length(days, YEARS_MAX * 365)?),
            (None, Some(years)) => Period::Years(length(years, YEARS_MAX)?),
            _ => return Err(element.malformed("must have either Days or Years")),
        };
        let compliance = mode == COMPLIANCE;
        Ok(Self { compliance, period })
    }
}

fn length(element: &Element, max: u16) -> Parsed<u16> {
    let value = u16::try_from(element.integer()?).ok();
    value.filter(|n| (1..=max).contains(n)).ok_or_else(|| {
        element.error(
            Code::InvalidRetentionPeriod,
            format!("must be from 1 to {max}"),
        )
    })
}

/// The end of a retention period in milliseconds of Unix time, and whether its mode is compliance.
pub(crate) type Retention = (u64, bool);

pub(crate) fn mode_name(compliance: bool) -> &'static str {
    if compliance { COMPLIANCE } else { GOVERNANCE }
}

pub(crate) fn hold_name(on: bool) -> &'static str {
    if on { "ON" } else { "OFF" }
}

/// The configuration of a bucket that is created with object lock.
pub(crate) fn enabled_document() -> Bytes {
    Bytes::from_static(
        b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
          </ObjectLockConfiguration>",
    )
}

/// The stored form of another server's configuration.
pub(crate) fn imported_document(xml: &[u8]) -> Parsed<Bytes> {
    Ok(Configuration::from_xml(xml)?.to_xml())
}

/// The lock in another server's response about a version. A retention may have ended.
pub(crate) fn of_response(headers: &HeaderMap) -> Parsed<Lock> {
    let mut headers = headers.clone();
    for name in [MODE, RETAIN_UNTIL, LEGAL_HOLD] {
        if headers.get(name).is_some_and(HeaderValue::is_empty) {
            headers.remove(name);
        }
    }
    Ok(Lock {
        retain_until: retention_of_headers(&headers, 0)?,
        legal_hold: keyword(&headers, LEGAL_HOLD, "ON", "OFF")? == Some(true),
    })
}

/// Whether a header is `yes` or `no`; `None` if it is absent.
pub(crate) fn keyword(
    headers: &HeaderMap,
    name: &str,
    yes: &str,
    no: &str,
) -> Parsed<Option<bool>> {
    match headers.get(name) {
        None => Ok(None),
        Some(value) if value == yes || value == no => Ok(Some(value == yes)),
        Some(_) => Err(Invalid::argument(format!("{name} must be {yes} or {no}"))),
    }
}

pub(crate) fn retention_of_headers(headers: &HeaderMap, now_ms: u64) -> Parsed<Option<Retention>> {
    let compliance = keyword(headers, MODE, COMPLIANCE, GOVERNANCE)?;
    let until = headers.get(RETAIN_UNTIL);
    let until = until.map(|date| date.to_str().ok().and_then(iso8601::parse));
    let problem = match (compliance, until) {
        (None, None) => return Ok(None),
        (Some(compliance), Some(Some(ms))) if ms > now_ms => return Ok(Some((ms, compliance))),
        (Some(_), Some(Some(_))) => format!("{RETAIN_UNTIL} must be in the future"),
        (_, Some(None)) => format!("{RETAIN_UNTIL} must be a date such as 2030-01-01T00:00:00Z"),
        _ => format!("{MODE} and {RETAIN_UNTIL} must both be supplied"),
    };
    Err(Invalid::argument(problem))
}

pub(crate) fn retention_document((until_ms, compliance): Retention) -> Bytes {
    let until = leaf("RetainUntilDate", iso8601::format(until_ms));
    document("Retention", &[leaf("Mode", mode_name(compliance)), until])
}

pub(crate) fn hold_document(on: bool) -> Bytes {
    document("LegalHold", &[leaf("Status", hold_name(on))])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_default(fields: &str) -> Parsed<Configuration> {
        let xml = format!(
            "<{ROOT}><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
             <Mode>COMPLIANCE</Mode>{fields}</DefaultRetention></Rule></{ROOT}>"
        );
        Configuration::from_xml(xml.as_bytes())
    }

    #[test]
    fn default_retention_counts_calendar_years() {
        for (fields, from, until) in [
            ("<Days>2</Days>", "2028-02-28", "2028-03-01"),
            ("<Years>4</Years>", "2027-06-01", "2031-06-01"),
            ("<Years>1</Years>", "2028-02-29", "2029-03-01"),
        ] {
            let ms = |date| iso8601::parse(&format!("{date}T12:00:00Z")).unwrap();
            let parsed = with_default(fields).unwrap();
            assert_eq!(parsed.default_retention(ms(from)), Some((ms(until), true)));
            let stored = parsed.to_xml();
            assert_eq!(Configuration::parse(&stored).unwrap(), parsed);
        }
    }

    #[test]
    fn invalid_periods_are_refused() {
        for (fields, code) in [
            ("", "MalformedXML"),
            ("<Days>1</Days><Years>1</Years>", "MalformedXML"),
            ("<Days>one</Days>", "MalformedXML"),
            ("<Days>0</Days>", "InvalidRetentionPeriod"),
            ("<Years>101</Years>", "InvalidRetentionPeriod"),
        ] {
            assert_eq!(
                format!("{:?}", with_default(fields).unwrap_err().code),
                code
            );
        }
    }

    #[test]
    fn a_new_bucket_has_no_default_retention() {
        let parsed = Configuration::parse(&enabled_document()).unwrap();
        assert_eq!(parsed.default_retention(0), None);
    }
}

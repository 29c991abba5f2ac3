//! The condition keys of a request. A value is computed only when a policy asks for it.

use std::sync::atomic::{AtomicBool, Ordering};

use enfilade_iam::Context;
use enfilade_meta::api::record::{ObjectRecord, VersionId};
use percent_encoding::percent_decode_str;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::front::request::RequestContext;
use crate::front::s3::backend::version_of;
use crate::front::s3::{Backend, tagging};
use crate::store::text::iso8601;

const EXISTING_TAG: &str = "s3:existingobjecttag/";
const REQUEST_TAG: &str = "s3:requestobjecttag/";
/// The operations that need `s3:PutObject`, but create no object.
const PREPARATIONS: [&str; 3] = ["CreateMultipartUpload", "UploadPart", "UploadPartCopy"];
const DAY_SECONDS: i64 = 24 * 60 * 60;

/// The condition keys of one decision.
pub(super) struct Conditions<'a> {
    pub(super) backend: &'a Backend,
    pub(super) context: &'a RequestContext,
    /// The account that owns the bucket.
    pub(super) account: &'a str,
    pub(super) version_id: Option<&'a str>,
    pub(super) record: Option<&'a ObjectRecord>,
    /// Replaces the `prefix` parameter.
    pub(super) prefix: Option<&'a str>,
    /// Set when a policy asks for a key whose value can come from the object or the request body.
    pub(super) read_late_key: AtomicBool,
}

impl Context for Conditions<'_> {
    fn values(&self, key: &str) -> Option<Vec<String>> {
        let late = [EXISTING_TAG, "s3:requestobjecttag", "s3:object-lock-"];
        if late.iter().any(|prefix| key.starts_with(prefix)) {
            self.read_late_key.store(true, Ordering::Relaxed);
        }
        let tags = || tagging::parse_header(&self.context.extras.headers).ok();
        let value = if let Some(name) = key.strip_prefix(EXISTING_TAG) {
            self.record?.attributes.tags.get(name).cloned()
        } else if let Some(name) = key.strip_prefix(REQUEST_TAG) {
            tags()?.remove(name)
        } else if key == "s3:requestobjecttagkeys" {
            let names: Vec<String> = tags()?.into_keys().collect();
            return Some(names).filter(|names| !names.is_empty());
        } else if let Some(name) = key.strip_prefix("aws:") {
            self.global(name)
        } else {
            self.of_s3(key.strip_prefix("s3:")?)
        };
        value.map(|value| vec![value])
    }
}

impl Conditions<'_> {
    fn global(&self, name: &str) -> Option<String> {
        match name {
            "sourceip" => Some(self.context.peer?.to_canonical().to_string()),
            "securetransport" => Some(self.context.secure.to_string()),
            "requestedregion" => Some(self.backend.settings.region.clone()),
            "referer" => self.header("referer"),
            "useragent" => self.header("user-agent"),
            "epochtime" => Some(self.now().to_string()),
            "currenttime" => {
                let now = OffsetDateTime::from_unix_timestamp(self.now()).ok()?;
                now.format(&Rfc3339).ok()
            }
            "resourceaccount" => Some(self.account.to_owned()),
            _ => None,
        }
    }

    fn of_s3(&self, name: &str) -> Option<String> {
        let signed = self.context.signed.as_ref();
        match name {
            "prefix" if self.prefix.is_some() => self.prefix.map(str::to_owned),
            "prefix" | "delimiter" | "max-keys" => self.context.parameter(name).map(str::to_owned),
            "versionid" => Some(match version_of(self.version_id?) {
                Ok(VersionId::Stamp(stamp)) => stamp.to_string(),
                _ => self.version_id?.to_owned(),
            }),
            "resourceaccount" => Some(self.account.to_owned()),
            "locationconstraint" => Some(self.backend.settings.region.clone()),
            "authtype" => Some(signed?.auth_type.to_owned()),
            "signatureversion" => Some(signed?.version.to_owned()),
            // A signature without a time must not escape a limit on its age.
            "signatureage" => {
                let age = self.now() - signed?.time.unwrap_or(0);
                Some((age.max(0) * 1000).to_string())
            }
            "tlsversion" if self.context.is_tls_1_3 => Some("1.3".to_owned()),
            "tlsversion" => self.context.secure.then(|| "1.2".to_owned()),
            "objectcreationoperation" => {
                let operation = self.context.operation;
                let prepares = PREPARATIONS.contains(&operation.name);
                (operation.action == super::Action::PUT_OBJECT).then(|| (!prepares).to_string())
            }
            "headersfromupload" => Some(self.context.extras.has_upload_headers.to_string()),
            // The holder of a presigned URL can add this header without signing it.
            "x-amz-content-sha256" => {
                let in_header = signed.filter(|signed| signed.auth_type == "REST-HEADER");
                let hash = in_header.and_then(|_| self.header(name));
                Some(hash.unwrap_or_else(|| super::payload::UNSIGNED.to_owned()))
            }
            // One source has many spellings, which must not get around a condition.
            "x-amz-copy-source" => {
                let source = self.header(name)?;
                let source = percent_decode_str(&source).decode_utf8_lossy();
                Some(source.trim_start_matches('/').to_owned())
            }
            "object-lock-retain-until-date" => self.retain_until()?.format(&Rfc3339).ok(),
            "object-lock-remaining-retention-days" => {
                let until = self.retain_until()?;
                let seconds = (until.unix_timestamp() - self.now()).max(0);
                Some(((seconds + DAY_SECONDS - 1) / DAY_SECONDS).to_string())
            }
            "if-match" => self.header(name),
            // Any other value lets a write replace the object.
            "if-none-match" => self.header(name).filter(|value| value == "*"),
            _ if name.starts_with("object-lock-") => self.header(&format!("x-amz-{name}")),
            _ if name.starts_with("x-amz-") && !name.ends_with("-customer-key") => {
                self.header(name)
            }
            _ => None,
        }
    }

    /// The date as the handler parses it, because it accepts more spellings than policies do.
    fn retain_until(&self) -> Option<OffsetDateTime> {
        let until = self.header("x-amz-object-lock-retain-until-date")?;
        iso8601::parse(&until).map(iso8601::calendar)
    }

    /// A header as the handler sees it, so including those that a presigned URL has in its query.
    fn header(&self, name: &str) -> Option<String> {
        let value = self.context.extras.headers.get(name)?;
        Some(String::from_utf8_lossy(value.as_bytes().trim_ascii()).into_owned())
    }

    fn now(&self) -> i64 {
        super::now(self.backend)
    }
}

//! The settings of a remote besides its address and credentials.

use enfilade_crypto::tls::http::proxy::Proxy;
use serde::{Deserialize, Serialize};

use crate::endpoint::http_url;
use crate::{Endpoint, Location, RemoteError};

/// The lowest bandwidth limit. Dozens of uploads share it, and a slower one is presumed dead.
const BANDWIDTH_MIN: u64 = 1_000_000;

/// The default life of a restored copy: enough to download 600 TB at 1 GB/s.
const RESTORE_DAYS: u32 = 7;

/// The erasure deadline of a tier that has not chosen one.
const ERASE_DAYS: u32 = 7;

/// A storage class, the days that its provider bills at least, and whether it is offline.
type Class = (&'static str, u32, bool);

const S3_CLASSES: &[Class] = &[
    ("STANDARD", 0, false),
    ("INTELLIGENT_TIERING", 0, false),
    ("STANDARD_IA", 30, false),
    ("ONEZONE_IA", 30, false),
    ("GLACIER_IR", 90, false),
    ("GLACIER", 90, true),
    ("DEEP_ARCHIVE", 180, true),
];
const AZURE_CLASSES: &[Class] = &[
    ("Hot", 0, false),
    ("Cool", 30, false),
    ("Cold", 90, false),
    ("Archive", 180, true),
];
const GOOGLE_CLASSES: &[Class] = &[
    ("STANDARD", 0, false),
    ("NEARLINE", 30, false),
    ("COLDLINE", 90, false),
    ("ARCHIVE", 365, false),
];

/// A checksum that a provider compares with an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Checksum {
    /// S3's `x-amz-checksum-crc64nvme`.
    Crc64Nvme,
    /// Google's `x-goog-hash`.
    Crc32c,
    /// `Content-MD5`.
    Md5,
}

impl Checksum {
    /// The name in listings and in stored metadata.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Crc64Nvme => "crc64nvme",
            Self::Crc32c => "crc32c",
            Self::Md5 => "md5",
        }
    }
}

/// The urgency, and so the price, of restores from an offline class.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestoreSpeed {
    /// S3's cheapest. Azure has none, and uses its standard priority.
    Bulk,
    /// The providers' default.
    #[default]
    Standard,
    /// Azure's high priority. S3 offers it for Glacier, but not for Deep Archive.
    Expedited,
}

/// The settings of a remote besides its address and credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Options {
    /// The URL of an HTTP proxy.
    pub proxy: Option<String>,
    /// Whether the bucket's name is part of the endpoint's host name.
    pub virtual_hosted: bool,
    /// The limit for each direction, in bytes per second.
    pub bandwidth: Option<u64>,
    /// The key that the SSE-KMS header of a tier's uploads names.
    pub kms_key: Option<String>,
    /// The provider's class for the data on a tier.
    pub storage_class: Option<String>,
    /// Replaces the minimum storage period of the class.
    pub minimum_days: Option<u32>,
    /// The urgency of restores.
    pub restore_speed: RestoreSpeed,
    /// The days for which a restored copy stays online.
    pub restore_days: Option<u32>,
    /// The age at which a pack is rewritten for a single deleted member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub erase_days: Option<u32>,
    /// Whether uploads are read back even if the provider checks them.
    pub read_back: bool,
    /// The checksum whose wrong value the tier refused in its last probe.
    pub checksum: Option<Checksum>,
    /// Whether S3 clients see an offline class, instead of the name of an archive tier.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shows_offline: bool,
}

impl Options {
    /// Checks that the options apply to the endpoint, and spells the class as its provider does.
    pub fn normalize(&mut self, endpoint: &Endpoint) -> Result<(), RemoteError> {
        if let Some((name, ..)) = self.class(&endpoint.location) {
            self.storage_class = Some(name.to_owned());
        }
        self.validate(endpoint).map_err(RemoteError::Rejected)
    }

    pub(crate) fn validate(&self, endpoint: &Endpoint) -> Result<(), String> {
        let location = &endpoint.location;
        let is_s3 = matches!(location, Location::S3 { .. });
        if let Some(Err(error)) = self.proxy.as_deref().map(str::parse::<Proxy>) {
            return Err(format!("invalid --proxy: {error}"));
        }
        let is_token = |text: &String| {
            (1..=2048).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic())
        };
        let has_name = endpoint.server().and_then(|url| http_url(url).ok());
        let has_name = has_name.is_some_and(|uri| {
            let host = uri.host().unwrap_or_default();
            !host.starts_with('[') && host.parse::<std::net::IpAddr>().is_err()
        });
        let problems = [
            (
                self.proxy.is_some() && matches!(location, Location::Folder(_)),
                "--proxy does not apply to a folder",
            ),
            (
                self.virtual_hosted && !(is_s3 && has_name),
                "--virtual-hosted needs an s3:// URL and an --endpoint with a host name",
            ),
            (
                self.bandwidth.is_some() && matches!(location, Location::Webhook(_)),
                "--bandwidth does not apply to a webhook",
            ),
            (
                self.bandwidth.is_some_and(|rate| rate < BANDWIDTH_MIN),
                "--bandwidth must be at least 1MB, or 0 for no limit",
            ),
            (
                (self.kms_key.as_ref()).is_some_and(|key| !is_s3 || !is_token(key)),
                "--sse-kms-key needs an s3:// URL, and the id, alias or ARN of a key",
            ),
            (
                self.minimum_days.is_some_and(|days| days > 3650),
                "--minimum-days must be at most 3650",
            ),
            (
                (self.erase_days).is_some_and(|days| !(1..=3650).contains(&days)),
                "--erase-days must be from 1 to 3650",
            ),
            (
                (self.restore_days).is_some_and(|days| !(1..=365).contains(&days)),
                "--restore-days must be from 1 to 365",
            ),
            (
                self.restore_speed == RestoreSpeed::Expedited
                    && self.storage_class.as_deref() == Some("DEEP_ARCHIVE"),
                "DEEP_ARCHIVE has no expedited restores; use --restore-speed standard or bulk",
            ),
        ];
        if let Some((_, text)) = problems.into_iter().find(|(applies, _)| *applies) {
            return Err(text.to_owned());
        }
        let names: Vec<_> = classes(location).iter().map(|class| class.0).collect();
        match &self.storage_class {
            Some(_) if names.is_empty() => Err("--storage-class needs a cloud tier".to_owned()),
            // Other stores have classes of their own.
            Some(class) if is_s3 && endpoint.endpoint.is_some() && is_token(class) => Ok(()),
            Some(_) if self.class(location).is_none() => Err(format!(
                "invalid --storage-class: expected one of {}",
                names.join(", ")
            )),
            _ => Ok(()),
        }
    }

    fn class(&self, location: &Location) -> Option<Class> {
        let plain = |name: &str| name.to_ascii_uppercase().replace([' ', '-'], "_");
        let wanted = plain(self.storage_class.as_ref()?);
        let mut classes = classes(location).iter().copied();
        classes.find(|(name, ..)| plain(name) == wanted)
    }

    /// Whether data is written to a class that cannot be read without a restore.
    pub fn is_offline(&self, location: &Location) -> bool {
        self.class(location).is_some_and(|(.., offline)| offline)
    }

    /// The days that the provider bills for an object, however soon it is deleted.
    pub fn billed_days(&self, location: &Location) -> u32 {
        let of_class = self.class(location).map(|(_, days, _)| days);
        self.minimum_days.or(of_class).unwrap_or(0)
    }

    /// The age in days at which a pack is rewritten for a single deleted member. It is never within
    /// the minimum storage period.
    pub fn erasure_days(&self, location: &Location) -> u32 {
        let days = self.erase_days.unwrap_or(ERASE_DAYS);
        days.max(self.billed_days(location))
    }

    /// The checksum that replaces reading an upload back.
    pub fn trusted_checksum(&self) -> Option<Checksum> {
        self.checksum.filter(|_| !self.read_back)
    }

    /// The days for which a restored copy stays online.
    pub fn restored_days(&self) -> u32 {
        self.restore_days.unwrap_or(RESTORE_DAYS)
    }
}

const fn classes(location: &Location) -> &'static [Class] {
    match location {
        Location::S3 { .. } => S3_CLASSES,
        Location::Azure { .. } => AZURE_CLASSES,
        Location::Gcs { .. } => GOOGLE_CLASSES,
        Location::Folder(_) | Location::Webhook(_) => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normal(url: &str, json: &str) -> Result<(Options, Location), RemoteError> {
        let location: Location = url.parse().unwrap();
        let mut options: Options = serde_json::from_str(json).unwrap();
        options.normalize(&location.clone().into())?;
        Ok((options, location))
    }

    #[test]
    fn a_class_has_its_provider_s_spelling_period_and_access() {
        for (url, given, wanted) in [
            ("s3://b", "Deep Archive", ("DEEP_ARCHIVE", 180, true)),
            ("s3://b", "glacier-ir", ("GLACIER_IR", 90, false)),
            ("az://b", "ARCHIVE", ("Archive", 180, true)),
            ("gs://b", "archive", ("ARCHIVE", 365, false)),
        ] {
            let (options, at) = normal(url, &format!(r#"{{"storage_class":"{given}"}}"#)).unwrap();
            let class = options.storage_class.as_deref().unwrap();
            let found = (class, options.billed_days(&at), options.is_offline(&at));
            assert_eq!(found, wanted);
        }
    }

    #[test]
    fn an_option_that_cannot_work_is_refused_by_its_flag() {
        for (url, json, flag) in [
            ("s3://b", r#"{"storage_class":"Cool"}"#, "--storage-class"),
            ("/mnt/b", r#"{"storage_class":"Cool"}"#, "--storage-class"),
            ("s3://b", r#"{"proxy":"http://a:hunter2@p"}"#, "--proxy"),
            ("s3://b", r#"{"proxy":"https://p:1"}"#, "--proxy"),
            ("/mnt/b", r#"{"proxy":"http://p:1"}"#, "--proxy"),
            ("s3://b", r#"{"virtual_hosted":true}"#, "--virtual-hosted"),
            ("s3://b", r#"{"bandwidth":100}"#, "--bandwidth"),
            ("s3://b", r#"{"kms_key":"a\nb"}"#, "--sse-kms-key"),
            ("az://b", r#"{"kms_key":"a"}"#, "--sse-kms-key"),
            ("s3://b", r#"{"restore_days":0}"#, "--restore-days"),
            ("s3://b", r#"{"erase_days":0}"#, "--erase-days"),
        ] {
            let error = normal(url, json).unwrap_err().to_string();
            assert!(
                error.contains(flag) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}

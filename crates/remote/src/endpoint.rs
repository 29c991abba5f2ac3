//! The address of a remote.

use std::fmt;
use std::path::{Component, PathBuf};
use std::str::FromStr;

use http::Uri;
use serde::{Deserialize, Serialize};

use crate::{Options, RemoteError};

/// Leaves room for object names within the key limit of 1,024 bytes.
const PREFIX_MAX: usize = 512;
const URL_MAX: usize = 2048;
const FORMS: &str = "use s3://BUCKET[/PREFIX], gs://BUCKET[/PREFIX], az://CONTAINER[/PREFIX], \
                     the absolute path of a folder, or the http(s) URL of a webhook";

/// The kind of a remote and its place there. A prefix is a folder name without outer slashes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Location {
    /// A bucket of Amazon S3 or a compatible store.
    S3 {
        /// The bucket.
        bucket: String,
        /// The folder within it; may be empty.
        prefix: String,
    },
    /// A bucket of Google Cloud Storage.
    Gcs {
        /// The bucket.
        bucket: String,
        /// The folder within it; may be empty.
        prefix: String,
    },
    /// A container of Azure Blob Storage.
    Azure {
        /// The container.
        container: String,
        /// The folder within it; may be empty.
        prefix: String,
    },
    /// A folder that every gateway has mounted at this path.
    Folder(PathBuf),
    /// The URL of a webhook.
    Webhook(String),
}

impl FromStr for Location {
    type Err = RemoteError;

    fn from_str(text: &str) -> Result<Self, RemoteError> {
        parse(text).map_err(|cause| RemoteError::Rejected(format!("invalid URL: {cause}")))
    }
}

/// No error repeats the text, which may hold a password.
fn parse(text: &str) -> Result<Location, String> {
    if text.len() > URL_MAX || text.contains(char::is_control) {
        return Err(format!(
            "it has control characters or more than {URL_MAX} bytes"
        ));
    }
    if text.starts_with('/') {
        return folder(text);
    }
    let (scheme, rest) = text.split_once("://").ok_or(FORMS)?;
    match scheme.to_ascii_lowercase().as_str() {
        "s3" => split(rest).map(|(bucket, prefix)| Location::S3 { bucket, prefix }),
        "gs" | "gcs" => split(rest).map(|(bucket, prefix)| Location::Gcs { bucket, prefix }),
        "az" | "azure" => {
            split(rest).map(|(container, prefix)| Location::Azure { container, prefix })
        }
        "file" => {
            let path = percent_encoding::percent_decode_str(rest).decode_utf8();
            folder(&path.map_err(|_| "the path is not UTF-8")?)
        }
        "http" | "https" => http_url(text).map(|_| Location::Webhook(text.to_owned())),
        _ => Err(FORMS.to_owned()),
    }
}

fn folder(text: &str) -> Result<Location, String> {
    let path: PathBuf = PathBuf::from(text).components().collect();
    let climbs = path.components().any(|part| part == Component::ParentDir);
    if !path.is_absolute() || climbs || path.parent().is_none() || text.contains(char::is_control) {
        return Err("a folder needs an absolute path below /, without `..`".to_owned());
    }
    Ok(Location::Folder(path))
}

fn split(rest: &str) -> Result<(String, String), String> {
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let starts_well = bucket.starts_with(|c: char| c.is_ascii_alphanumeric());
    if !starts_well || bucket.len() > 255 || !bucket.chars().all(allowed) {
        let cause = "a bucket name consists of letters, digits, dots, hyphens and underscores; \
                     give the server's address with --endpoint";
        return Err(cause.to_owned());
    }
    let prefix = prefix.trim_end_matches('/');
    let odd = |segment| matches!(segment, "" | "." | "..");
    if prefix.len() > PREFIX_MAX || (!prefix.is_empty() && prefix.split('/').any(odd)) {
        return Err(format!(
            "a prefix has at most {PREFIX_MAX} bytes, and no empty, `.` or `..` segment"
        ));
    }
    Ok((bucket.to_owned(), prefix.to_owned()))
}

pub(crate) fn http_url(text: &str) -> Result<Uri, String> {
    const FORM: &str = "expected http://HOST[:PORT] or https://HOST[:PORT]";
    let uri: Uri = text.parse().map_err(|_| FORM)?;
    let authority = uri.authority().ok_or(FORM)?;
    if authority.as_str().contains('@') {
        return Err("it contains a user name or password; use --credentials-file".to_owned());
    }
    let bad_port = authority.as_str() != authority.host() && authority.port_u16().is_none();
    let http = matches!(uri.scheme_str(), Some("http" | "https"));
    if !http || bad_port || authority.host().is_empty() || text.contains('#') {
        return Err(FORM.to_owned());
    }
    Ok(uri)
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, bucket, prefix) = match self {
            Self::S3 { bucket, prefix } => ("s3", bucket, prefix),
            Self::Gcs { bucket, prefix } => ("gs", bucket, prefix),
            Self::Azure { container, prefix } => ("az", container, prefix),
            Self::Folder(path) => return path.display().fmt(f),
            Self::Webhook(url) => return f.write_str(url),
        };
        let slash = if prefix.is_empty() { "" } else { "/" };
        write!(f, "{scheme}://{bucket}{slash}{prefix}")
    }
}

/// Everything but the credentials that is needed to reach a remote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The kind and the place.
    pub location: Location,
    /// The server's URL, if it is not the cloud provider's.
    pub endpoint: Option<String>,
    /// The S3 region; `us-east-1` by default.
    pub region: Option<String>,
    /// Certificates to trust besides the system's.
    pub ca_pem: Option<String>,
}

impl From<Location> for Endpoint {
    fn from(location: Location) -> Self {
        Self {
            location,
            endpoint: None,
            region: None,
            ca_pem: None,
        }
    }
}

impl Endpoint {
    /// Checks that the options are well formed and apply to the location.
    pub fn validate(&self) -> Result<(), RemoteError> {
        let invalid = |text: &str| Err(RemoteError::Rejected(text.to_owned()));
        if let Some(url) = &self.endpoint {
            if matches!(self.location, Location::Folder(_) | Location::Webhook(_)) {
                return invalid("--endpoint does not apply to a folder or a webhook");
            }
            match http_url(url) {
                Err(cause) => return invalid(&format!("invalid --endpoint: {cause}")),
                Ok(uri) if uri.query().is_some() || url.len() > URL_MAX => {
                    return invalid("invalid --endpoint: it has a query, or is too long");
                }
                Ok(_) => {}
            }
        }
        if let Some(region) = &self.region {
            if !matches!(self.location, Location::S3 { .. }) {
                return invalid("--region applies only to s3:// URLs");
            }
            let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
            if !(1..=64).contains(&region.len()) || !region.chars().all(allowed) {
                return invalid("invalid --region: expected a name such as eu-central-1");
            }
        }
        match &self.ca_pem {
            Some(_) if matches!(self.location, Location::Folder(_)) => {
                invalid("--ca-file does not apply to a folder")
            }
            Some(pem) if pem.contains("PRIVATE KEY") => {
                invalid("the CA file contains a private key; give only certificates")
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn server(&self) -> Option<&str> {
        self.endpoint
            .as_deref()
            .map(|url| url.trim_end_matches('/'))
    }

    pub(crate) fn s3_region(&self) -> &str {
        self.region.as_deref().unwrap_or("us-east-1")
    }

    /// The host that requests go to, if it is not the cloud provider's.
    pub(crate) fn host(&self, options: &Options) -> Option<String> {
        let url = match &self.location {
            Location::S3 { bucket, .. } => self.s3_url(bucket, options),
            Location::Webhook(url) => url.clone(),
            _ => self.server()?.to_owned(),
        };
        Some(http_url(&url).ok()?.host()?.to_owned())
    }

    /// The URL of an S3 bucket. Amazon's wildcard certificate covers only names without dots.
    pub(crate) fn s3_url(&self, bucket: &str, options: &Options) -> String {
        let region = self.s3_region();
        let host_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        match self.server() {
            Some(server) if options.virtual_hosted => {
                server.replacen("://", &format!("://{bucket}."), 1)
            }
            Some(server) => format!("{server}/{bucket}"),
            None if bucket.chars().all(host_name) => {
                format!("https://{bucket}.s3.{region}.amazonaws.com")
            }
            None => format!("https://s3.{region}.amazonaws.com/{bucket}"),
        }
    }
}

/// The text that precedes a name within `prefix`.
pub(crate) fn key_prefix(prefix: &str) -> String {
    match prefix {
        "" => String::new(),
        _ => format!("{prefix}/"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_normalised_and_parse_again() {
        for (text, normal) in [
            ("s3://bucket", "s3://bucket"),
            ("S3://bucket/a b/ü/", "s3://bucket/a b/ü"),
            ("gcs://bucket/", "gs://bucket"),
            ("azure://container/p", "az://container/p"),
            ("file:///mnt/cold%20data/", "/mnt/cold data"),
            ("/mnt//./100%", "/mnt/100%"),
            ("https://[::1]:8/hook?a=b", "https://[::1]:8/hook?a=b"),
        ] {
            let location: Location = text.parse().unwrap();
            assert_eq!(location.to_string(), normal);
            assert_eq!(normal.parse(), Ok(location));
        }
    }

    #[test]
    fn bad_locations_are_refused_without_being_repeated() {
        for text in [
            "",
            "bucket",
            "/",
            "/mnt/../etc",
            "file://host/path",
            "ftp://host/path",
            "s3://",
            "s3://../x",
            "s3://host:9000/bucket",
            "s3://user:hunter2@bucket",
            "s3://bucket//a",
            "s3://bucket/a/../b",
            "s3://bucket/a\nb",
            "https://user:hunter2@host/",
            "http://host:99999/",
        ] {
            let error = text.parse::<Location>().unwrap_err().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn amazon_buckets_are_addressed_by_host_name_where_the_certificate_allows() {
        let mut endpoint = Endpoint::from("s3://b".parse::<Location>().unwrap());
        endpoint.region = Some("eu-west-1".to_owned());
        let plain = Options::default();
        assert_eq!(
            endpoint.s3_url("b", &plain),
            "https://b.s3.eu-west-1.amazonaws.com"
        );
        assert_eq!(
            endpoint.s3_url("a.b", &plain),
            "https://s3.eu-west-1.amazonaws.com/a.b"
        );
        endpoint.endpoint = Some("http://127.0.0.1:9/".to_owned());
        assert_eq!(endpoint.s3_url("b", &plain), "http://127.0.0.1:9/b");
        endpoint.region = Some("other.example/".to_owned());
        assert!(endpoint.validate().is_err());
    }
}

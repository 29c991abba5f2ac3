//! Reads the configurations of a source bucket, other than its locks and its encryption.

use bytes::Bytes;
use enfilade_remote::RemoteFailure;
use enfilade_remote::s3::S3Client;
use futures::future::join_all;
use http::StatusCode;

use crate::jobs::TaskContext;

/// A configuration that a source bucket may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setting {
    Policy,
    Lifecycle,
    Tags,
    Cors,
    PublicAccessBlock,
    Quota,
    Notifications,
    Replication,
    Website,
    Logging,
    PublicAcl,
    PartialVersioning,
}

/// Each setting with its subresource, and the signs that tell a document that sets something from
/// an empty one, and from the listing with which some servers answer an unknown query.
const SUBRESOURCES: [(Setting, &str, &[&str]); 11] = [
    (Setting::Policy, "policy", &["\"Effect\""]),
    (Setting::Lifecycle, "lifecycle", &["<Rule>"]),
    (Setting::Tags, "tagging", &["<Tag>"]),
    (Setting::Cors, "cors", &["<CORSRule>"]),
    (
        Setting::PublicAccessBlock,
        "publicAccessBlock",
        &[">true</Block", ">true</Ignore", ">true</Restrict"],
    ),
    (Setting::Notifications, "notification", &["<Event>"]),
    (Setting::Replication, "replication", &["<Rule>"]),
    (Setting::Website, "website", &["<WebsiteConfiguration"]),
    (Setting::Logging, "logging", &["<TargetBucket>"]),
    (Setting::PublicAcl, "acl", &["/groups/global/"]),
    (
        Setting::PartialVersioning,
        "versioning",
        &[">Suspended<", "<ExcludedPrefixes>", "<ExcludeFolders>true"],
    ),
];

impl Setting {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Policy => "the bucket policy",
            Self::Lifecycle => "the lifecycle rules",
            Self::Tags => "the bucket's tags",
            Self::Cors => "the CORS rules",
            Self::PublicAccessBlock => "the public access block",
            Self::Quota => "the quota",
            Self::Notifications => "the event notifications",
            Self::Replication => "the replication rules",
            Self::Website => "the website configuration",
            Self::Logging => "the access logging",
            Self::PublicAcl => "the public ACL",
            Self::PartialVersioning => "the suspension or the exclusions of versioning",
        }
    }
}

/// A setting's document, or `None` if the bucket has none. That of a quota is its bytes in decimal.
pub(crate) type Reading = Result<Option<Bytes>, RemoteFailure>;

/// Reads all settings at once.
pub(crate) async fn read(client: &S3Client) -> Vec<(Setting, Reading)> {
    let requests = SUBRESOURCES.map(|(setting, name, signs)| async move {
        let reading = absent_or(client.bucket_subresource(name).await.map(Some));
        (
            setting,
            reading.map(|it| it.filter(|body| shows(setting, body, signs))),
        )
    });
    let mut all = join_all(requests).await;
    let quota = absent_or(client.minio_quota().await);
    all.push((Setting::Quota, quota.map(|json| quota_of(&json?))));
    all
}

fn absent_or(reading: Reading) -> Reading {
    let unsupported = [StatusCode::NOT_IMPLEMENTED, StatusCode::METHOD_NOT_ALLOWED];
    match reading {
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) if unsupported.into_iter().any(|it| error.has_status(it)) => Ok(None),
        reading => reading,
    }
}

fn shows(setting: Setting, body: &[u8], signs: &[&str]) -> bool {
    let text = String::from_utf8_lossy(body);
    let text = match text.split_once("<!--") {
        // MinIO's empty document has an example in a comment.
        Some((before, _)) if setting == Setting::Logging => before,
        _ => &text,
    };
    signs.iter().any(|sign| text.contains(sign))
}

/// MinIO has the limit in `size`, or in the older field `quota`.
fn quota_of(json: &[u8]) -> Option<Bytes> {
    let json: serde_json::Value = serde_json::from_slice(json).ok()?;
    let limit = |name: &str| json[name].as_u64().filter(|bytes| *bytes > 0);
    Some(limit("size").or_else(|| limit("quota"))?.to_string().into())
}

/// Notes the settings that an import of the objects alone leaves behind.
pub(super) async fn note_all(task: &TaskContext, client: &S3Client) {
    let (mut present, mut unknown) = (Vec::new(), Vec::new());
    for (setting, reading) in read(&client.without_retries()).await {
        match reading {
            Ok(Some(_)) => present.push(setting.title()),
            // Only MinIO knows the request for a quota.
            Err(_) if setting != Setting::Quota => unknown.push(setting.title()),
            _ => {}
        }
    }
    for (titles, text) in [
        (present, "not kept"),
        (unknown, "unreadable, and not kept if set"),
    ] {
        if !titles.is_empty() {
            task.progress(|progress| progress.note(format_args!("{text}: {}", titles.join(", "))));
        }
    }
}

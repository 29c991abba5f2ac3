//! Versioning, default encryption, and requests that address one version.

use aws_sdk_s3::primitives::DateTime;
use aws_sdk_s3::types::{
    BucketVersioningStatus, ServerSideEncryption, ServerSideEncryptionByDefault,
    ServerSideEncryptionConfiguration, ServerSideEncryptionRule, VersioningConfiguration,
};

use super::{S3, chain, failure, value};
use crate::client::Failure;
use crate::history::Value;

/// One entry of a version listing, other than a delete marker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) key: String,
    pub(crate) id: String,
    pub(crate) current: bool,
    /// The ETag without quotes.
    pub(crate) etag: String,
    pub(crate) length: i64,
    pub(crate) modified: Option<DateTime>,
}

impl S3 {
    pub(crate) async fn enable_versioning(&self) -> Result<(), Failure> {
        let enabled = VersioningConfiguration::builder().status(BucketVersioningStatus::Enabled);
        let request = self.client().put_bucket_versioning().bucket(&self.bucket);
        let request = request.versioning_configuration(enabled.build()).send();
        self.within(async { request.await.map(|_| ()).map_err(failure) })
            .await
    }

    /// Makes SSE-S3 the bucket's default.
    pub(crate) async fn enable_encryption(&self) -> Result<(), Failure> {
        let default = ServerSideEncryptionByDefault::builder()
            .sse_algorithm(ServerSideEncryption::Aes256)
            .build()
            .map_err(|error| Failure::Refused(chain(&error)))?;
        let rule = ServerSideEncryptionRule::builder();
        let configuration = ServerSideEncryptionConfiguration::builder()
            .rules(
                rule.apply_server_side_encryption_by_default(default)
                    .build(),
            )
            .build()
            .map_err(|error| Failure::Refused(chain(&error)))?;
        let request = self.client().put_bucket_encryption().bucket(&self.bucket);
        let request = request.server_side_encryption_configuration(configuration);
        self.within(async { request.send().await.map(|_| ()).map_err(failure) })
            .await
    }

    /// Lists all versions under a prefix, with their storage classes.
    pub(crate) async fn versions(&self, prefix: &str) -> Result<Vec<(Version, String)>, Failure> {
        let (mut versions, mut key, mut id) = (Vec::new(), None, None);
        loop {
            let request = self.client().list_object_versions().bucket(&self.bucket);
            let request = request.prefix(prefix).set_key_marker(key);
            let request = request.set_version_id_marker(id).send();
            let page = self
                .within(async { request.await.map_err(failure) })
                .await?;
            for entry in page.versions() {
                let version = Version {
                    key: entry.key().unwrap_or_default().to_owned(),
                    id: entry.version_id().unwrap_or_default().to_owned(),
                    current: entry.is_latest().unwrap_or_default(),
                    etag: entry.e_tag().unwrap_or_default().replace('"', ""),
                    length: entry.size().unwrap_or_default(),
                    modified: entry.last_modified().copied(),
                };
                let class = entry.storage_class().map_or("", |class| class.as_str());
                versions.push((version, class.to_owned()));
            }
            if page.is_truncated() != Some(true) {
                return Ok(versions);
            }
            (key, id) = (page.next_key_marker, page.next_version_id_marker);
        }
    }

    pub(crate) async fn get_version(&self, version: &Version) -> Result<Value, Failure> {
        let request = self.client().get_object().bucket(&self.bucket);
        let request = request.key(&version.key).version_id(&version.id).send();
        self.within(async { value(request.await.map_err(failure)?).await })
            .await
    }

    pub(crate) async fn head_version(&self, version: &Version) -> Result<(), Failure> {
        let request = self.client().head_object().bucket(&self.bucket);
        let request = request.key(&version.key).version_id(&version.id).send();
        self.within(async { request.await.map(|_| ()).map_err(failure) })
            .await
    }

    pub(crate) async fn delete_version(&self, version: &Version) -> Result<(), Failure> {
        let request = self.client().delete_object().bucket(&self.bucket);
        let request = request.key(&version.key).version_id(&version.id).send();
        self.within(async { request.await.map(|_| ()).map_err(failure) })
            .await
    }
}

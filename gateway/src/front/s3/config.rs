//! Reads and changes the configurations of buckets on behalf of a request.

use std::sync::Arc;

use bytes::Bytes;
use enfilade_core::api::document::{DocumentEdit, DocumentKey};
use enfilade_core::api::root::{Bucket, RootCommand};
use s3s::S3Result;

use super::{Backend, errors};
use crate::store::config::BucketConfig;
use crate::store::remotes::RemoteKind;

impl Backend {
    /// As `Store::config`, but sees every change that any gateway has acknowledged.
    ///
    /// # Errors
    /// Also 503 when the metadata service is unavailable.
    pub(crate) async fn latest_config<T: BucketConfig>(
        &self,
        bucket: &Bucket,
    ) -> S3Result<Option<Arc<T>>> {
        self.root().await?;
        Ok(self.config(bucket)?)
    }

    /// Checks that a new configuration names only registered remotes of one kind.
    ///
    /// # Errors
    /// `InvalidArgument` otherwise.
    pub(crate) async fn require_remotes(&self, kind: RemoteKind, names: &[&str]) -> S3Result<()> {
        self.root().await?;
        let is_usable = |name: &str| {
            let found = self.remotes.named(name);
            found.is_some_and(|remote| remote.kind == kind && !remote.removing)
        };
        let Some(name) = names.iter().find(|name| !is_usable(name)) else {
            return Ok(());
        };
        let noun = match kind {
            RemoteKind::Webhook => "webhook",
            _ => "remote bucket",
        };
        Err(errors::invalid_argument(format!(
            "No {noun} is named {name:?}. An administrator registers one with `enfilade remote add`"
        )))
    }

    /// Stores or replaces a configuration, which this gateway applies at once.
    ///
    /// # Errors
    /// 501 below cluster level 2; see also [`errors::root_refusal`].
    pub(crate) async fn put_config(
        &self,
        bucket: &Bucket,
        kind: &str,
        body: Bytes,
    ) -> S3Result<()> {
        let key = DocumentKey::bucket(bucket.id, kind);
        self.edit_config(DocumentEdit::put(key, body)).await
    }

    /// Deletes a configuration, if it exists.
    ///
    /// # Errors
    /// As for [`Self::put_config`].
    pub(crate) async fn delete_config(&self, bucket: &Bucket, kind: &str) -> S3Result<()> {
        let key = DocumentKey::bucket(bucket.id, kind);
        self.edit_config(DocumentEdit::delete(key)).await
    }

    async fn edit_config(&self, edit: DocumentEdit) -> S3Result<()> {
        self.require_level_2("Changing this bucket configuration")?;
        let command = RootCommand::EditDocuments {
            edits: vec![edit],
            expected: None,
        };
        let outcome = self.metadata.root(self.request(), command).await;
        let outcome = outcome.map_err(errors::metadata)?;
        self.root().await?;
        outcome.map(|_| ()).map_err(errors::root_refusal)
    }
}

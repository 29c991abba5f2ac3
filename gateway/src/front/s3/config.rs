//! Reads and changes the configurations of buckets on behalf of a request.

use std::sync::Arc;

use bytes::Bytes;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::root::{Bucket, RootCommand};
use s3s::S3Result;

use super::{Backend, errors};
use crate::front::request::RequestContext;
use crate::store::remotes::RemoteKind;

impl Backend {
    /// As `Store::config`, but sees every change that any gateway has acknowledged.
    ///
    /// # Errors
    /// Also 503 when the metadata service is unavailable.
    pub(crate) async fn latest_config<T: TypedDocument>(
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

    /// Stores or replaces a configuration of the request's bucket.
    ///
    /// # Errors
    /// As for [`Self::propose`].
    pub(crate) async fn put_config(
        &self,
        context: &RequestContext,
        kind: &str,
        body: Bytes,
    ) -> S3Result<()> {
        let key = DocumentKey::bucket(context.bucket()?.id, kind);
        self.edit_config(context, DocumentEdit::put(key, body))
            .await
    }

    /// Deletes a configuration of the request's bucket, if it exists.
    ///
    /// # Errors
    /// As for [`Self::put_config`].
    pub(crate) async fn delete_config(&self, context: &RequestContext, kind: &str) -> S3Result<()> {
        let key = DocumentKey::bucket(context.bucket()?.id, kind);
        self.edit_config(context, DocumentEdit::delete(key)).await
    }

    /// Stores or deletes a configuration of any bucket.
    ///
    /// # Errors
    /// As for [`Self::put_config`].
    pub(crate) async fn edit_config(
        &self,
        context: &RequestContext,
        edit: DocumentEdit,
    ) -> S3Result<()> {
        let command = RootCommand::EditDocuments {
            edits: vec![edit],
            expected: None,
        };
        self.propose(context, command).await
    }

    /// Proposes a command to the root group while the request's client waits, then refreshes the
    /// view so that it shows the effect.
    ///
    /// # Errors
    /// See [`errors::metadata`] and [`errors::root_refusal`].
    pub(crate) async fn propose(
        &self,
        context: &RequestContext,
        command: RootCommand,
    ) -> S3Result<()> {
        let has_left = context.extras.waiter.has_left();
        let outcome = (self.metadata)
            .root_unless(self.request(), command, has_left)
            .await;
        let outcome = outcome.map_err(errors::metadata)?;
        self.root().await?;
        outcome.map(|_| ()).map_err(errors::root_refusal)
    }
}

//! Commands to the root group, with the steps that must follow before they are acknowledged.

use enfilade_placement::{PartitionId, RequestId};

use super::retry::{Client, RetryState, Transport, unexpected};
use crate::api::error::MetadataError;
use crate::api::root::{RootCommand, RootEnvelope, RootOutcome};
use crate::api::{IsAbandoned, Result};
use crate::call::{Answer, Call};

impl<T: Transport> Client<T> {
    /// As [`crate::api::MetadataClient::root_unless`].
    pub(super) async fn change_root(
        &self,
        request: RequestId,
        command: RootCommand,
        is_abandoned: Option<IsAbandoned>,
    ) -> Result<RootOutcome> {
        let effort = &mut self.effort();
        effort.is_abandoned = is_abandoned;
        let guarded: &RootCommand = match &command {
            RootCommand::IfBucket { command, .. } => command,
            command => command,
        };
        match guarded {
            RootCommand::BeginDeleteBucket { .. } => {
                self.delete_bucket(request, command, effort).await
            }
            RootCommand::SetVersioning { .. } | RootCommand::RenewBucket { .. } => {
                self.set_versioning(request, command, effort).await
            }
            RootCommand::CreateBucketWith { .. } => {
                self.create_bucket(request, command, effort).await
            }
            _ => self.propose_root(request, command, effort).await,
        }
    }

    pub(super) async fn propose_root(
        &self,
        request: RequestId,
        command: RootCommand,
        effort: &mut RetryState,
    ) -> Result<RootOutcome> {
        if crate::env::gives_up() {
            return Err(MetadataError::Unavailable("a simulated failure".to_owned()));
        }
        self.require(command.since(), effort).await?;
        let deadline = self.deadline(PartitionId::ROOT, effort).await?;
        let mut call = Call::Root(RootEnvelope {
            request,
            deadline,
            command,
        });
        let answer = self.submit(&mut call, effort).await?;
        // The remaining steps of a change only complete it, and a half-done one blocks its bucket.
        effort.is_abandoned = None;
        match answer {
            Answer::Root(outcome) => Ok(outcome),
            _ => Err(unexpected(&call)),
        }
    }
}

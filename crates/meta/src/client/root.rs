//! Commands to the root group, with the steps that must follow before they are acknowledged.

use enfilade_placement::{PartitionId, RequestId};

use super::retry::{Client, RetryState, Transport, unexpected};
use crate::api::error::MetadataError;
use crate::api::level::Level;
use crate::api::root::{RootCommand, RootEnvelope, RootOutcome};
use crate::api::watch::VIEW_LEASE_WAIT;
use crate::api::{IsAbandoned, Result};
use crate::bugs::Bug;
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
        let affects_requests = matches!(
            guarded,
            RootCommand::EditDocuments { .. } | RootCommand::SetVersioning { .. }
        );
        let outcome = match guarded {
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
        }?;
        if affects_requests && outcome.is_ok() && !Bug::AcknowledgedBeforeInForce.is_on() {
            self.await_in_force().await;
        }
        Ok(outcome)
    }

    /// Waits until no gateway judges requests by a root state from before this call (PROTOCOLS 6).
    ///
    /// One lease later that holds by itself, so this cannot fail. The root leader only shortens the
    /// wait, once every gateway has confirmed the change.
    async fn await_in_force(&self) {
        let confirmed = async {
            let effort = &mut self.effort();
            if self.level(Level::FIFTH, effort).await? >= Level::FIFTH {
                self.perform(&Call::InForce, effort).await?;
            }
            Result::Ok(())
        };
        tokio::select! {
            biased;
            Ok(()) = confirmed => {}
            () = self.env.clock.sleep(VIEW_LEASE_WAIT) => {}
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

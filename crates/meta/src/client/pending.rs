//! Requests about the work that waits in partitions.

use super::retry::{Client, Transport, unexpected};
use crate::api::Result;
use crate::api::level::Level;
use crate::api::pending::{PendingAnswer, PendingCall, PendingReport};
use crate::call::{Answer, Call};

impl<T: Transport> Client<T> {
    /// Sends a leader's reports to the root leader. The cluster must be at level 2.
    #[doc(hidden)]
    pub async fn report_pending(&self, reports: Vec<PendingReport>) -> Result<()> {
        let call = Call::Pending(PendingCall::Report(reports));
        self.perform(&call, &mut self.effort()).await.map(drop)
    }

    /// Reads a hint from the root leader. Returns `None` at level 1, which has no hints.
    pub(super) async fn pending(&self, call: PendingCall) -> Result<Option<PendingAnswer>> {
        let mut effort = self.effort();
        if self.level(Level::SECOND, &mut effort).await? < Level::SECOND {
            return Ok(None);
        }
        let call = Call::Pending(call);
        match self.perform(&call, &mut effort).await? {
            Answer::Pending(answer) => Ok(Some(answer)),
            _ => Err(unexpected(&call)),
        }
    }
}

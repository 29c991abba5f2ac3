//! Requests about the work that waits in partitions.

use super::retry::{Client, Transport, unexpected};
use crate::api::Result;
use crate::api::pending::{PendingAnswer, PendingCall, PendingReport};
use crate::call::{Answer, Call};

impl<T: Transport> Client<T> {
    /// Sends a leader's reports to the root leader.
    pub async fn report_pending(&self, reports: Vec<PendingReport>) -> Result<()> {
        let call = Call::Pending(PendingCall::Report(reports));
        self.perform(&call, &mut self.effort()).await.map(drop)
    }

    /// Reads a hint from the root leader.
    pub(super) async fn pending(&self, call: PendingCall) -> Result<PendingAnswer> {
        let mut effort = self.effort();
        let call = Call::Pending(call);
        match self.perform(&call, &mut effort).await? {
            Answer::Pending(answer) => Ok(answer),
            _ => Err(unexpected(&call)),
        }
    }
}

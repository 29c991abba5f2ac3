//! Notices that the client of a request has left (PROTOCOLS 2).
//!
//! A client that gives up may write the key again. If its first write were proposed afterwards, it
//! would replace that acknowledged write, or undo a delete.
//!
//! TCP does not tell a client that has left from one that has only closed its sending direction,
//! so both count as gone.

use std::sync::Arc;

use enfilade_meta::api::IsAbandoned;
use enfilade_meta::bugs::Bug;
use enfilade_meta::connections::{Activity, Call};

/// The client that waits for a request. The default is one that never leaves.
#[derive(Clone, Default)]
pub(crate) struct Waiter(Option<Activity>);

impl Waiter {
    /// The client of a request. An in-memory connection has no `call`; closing it cancels the
    /// request instead.
    pub(crate) fn new(call: Option<&Call>) -> Self {
        Self(call.map(Call::activity))
    }

    /// The check that the metadata client makes before it sends a command.
    pub(crate) fn has_left(&self) -> IsAbandoned {
        let connection = self.0.clone().filter(|_| !Bug::AbandonedWriteSent.is_on());
        Arc::new(move || connection.as_ref().is_some_and(Activity::has_hung_up))
    }
}

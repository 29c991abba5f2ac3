//! Notices that the client of a request has left (PROTOCOLS 2).
//!
//! A client that gives up may write the key again. If its first write were proposed afterwards, it
//! would replace that acknowledged write, or undo a delete.

use std::sync::Arc;
use std::time::Duration;

use enfilade_core::connections::{Activity, Call};
use enfilade_core::env::Clock;

use super::{StoreError, StoreResult};

/// A younger request counts as awaited: a client may close its sending direction, and still wait
/// for the response. TCP does not tell that from a hang-up.
const AGE_OF_DOUBT: Duration = Duration::from_millis(500);

/// The client that waits for a request. The default is one that never leaves.
#[derive(Clone, Default)]
pub(crate) struct Waiter(Option<Connected>);

#[derive(Clone)]
struct Connected {
    connection: Activity,
    clock: Arc<dyn Clock>,
    began: Duration,
}

impl Waiter {
    /// The client of a request that begins now. An in-memory connection has no `call`.
    pub(crate) fn new(call: Option<&Call>, clock: &Arc<dyn Clock>) -> Self {
        Self(call.map(|call| Connected {
            connection: call.activity(),
            clock: Arc::clone(clock),
            began: clock.now(),
        }))
    }

    pub(crate) fn has_left(&self) -> bool {
        self.0.as_ref().is_some_and(|client| {
            let age = client.clock.now().saturating_sub(client.began);
            age >= AGE_OF_DOUBT && client.connection.has_hung_up()
        })
    }

    /// # Errors
    /// When the client has left.
    pub(crate) fn require(&self) -> StoreResult<()> {
        let text = "The client closed the connection before the request could take effect. \
                    Retry it, and keep the connection open until the response arrives";
        match self.has_left() {
            true => Err(StoreError::Unavailable(text.to_owned())),
            false => Ok(()),
        }
    }
}

//! Lets an HTTP/2 client's reset overtake its write (PROTOCOLS 2).
//!
//! Such a client gives up a request by resetting its stream, and keeps the connection. hyper then
//! drops the request, but only once the connection's task has read the reset, and only when the
//! request next waits. After a pause of the process, the request could send its command first.

use std::task::Poll;
use std::time::Duration;

use enfilade_meta::connections::Activity;
use enfilade_meta::env::Clock;

/// A request proceeds for this long after hyper has last looked for a reset.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the work of a stream, but never on the strength of an old look at its connection.
pub(super) async fn heed<F: Future + Unpin>(
    mut work: F,
    connection: &Activity,
    clock: &dyn Clock,
) -> F::Output {
    loop {
        let checked = clock.now();
        connection.input_processed().await;
        // hyper looks for a reset whenever this future is pending.
        tokio::task::yield_now().await;
        let finished = std::future::poll_fn(|cx| {
            if clock.now().saturating_sub(checked) > CHECK_INTERVAL {
                return Poll::Ready(None);
            }
            std::pin::Pin::new(&mut work).poll(cx).map(Some)
        });
        if let Some(output) = finished.await {
            return output;
        }
    }
}

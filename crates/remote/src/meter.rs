//! Counts what a provider bills, and holds transfers to a bandwidth limit.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use object_store::client::HttpRequest;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::ByteStream;

/// Bodies of up to this many bytes never wait, so that markers and manifests pass large transfers.
const EXEMPT_MAX: u64 = 4096;

/// The unused time that a transfer may make up for. Timers are too coarse for single pieces.
const SLACK: Duration = Duration::from_millis(50);

/// Something that a provider bills.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// A PUT, a POST or a listing. They have one price.
    Write,
    /// A GET or a HEAD.
    Read,
    /// A DELETE.
    Delete,
    /// A request to restore an archived object.
    Restore,
    /// Bytes sent.
    Upload,
    /// Bytes received.
    Download,
}

impl Usage {
    pub(crate) fn of(request: &HttpRequest) -> Self {
        let query = request.uri().query().unwrap_or_default();
        let has = |name: &str| query.split('&').any(|pair| pair.starts_with(name));
        let rehydrates = request.headers().contains_key("x-ms-rehydrate-priority");
        match request.method().as_str() {
            _ if has("restore") || rehydrates => Self::Restore,
            "DELETE" => Self::Delete,
            "GET" | "HEAD" if !has("prefix=") => Self::Read,
            _ => Self::Write,
        }
    }
}

/// The owner of a remote's clients.
pub trait Account: Send + Sync {
    /// Adds requests or bytes.
    fn count(&self, usage: Usage, amount: u64);

    /// Takes back an amount that the provider does not bill, because it throttled or failed the
    /// request.
    fn refund(&self, _usage: Usage, _amount: u64) {}

    /// The bytes per second that this process may now move in each direction.
    fn bandwidth(&self) -> Option<u64>;
}

/// Reports traffic to an [`Account`]. The default has none. Clones share the limit.
#[derive(Clone, Default)]
pub struct Meter {
    account: Option<Arc<dyn Account>>,
    /// The times at which the next upload and the next download may go on.
    turns: Arc<[Mutex<Option<Instant>>; 2]>,
    /// Lets one download at a time wait for its turn, so that an urgent one waits for no more.
    gate: Arc<Mutex<()>>,
    pub(crate) is_urgent: bool,
}

impl fmt::Debug for Meter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Meter")
    }
}

impl Meter {
    /// Creates a meter that reports to `account`.
    pub fn new(account: Arc<dyn Account>) -> Self {
        Self {
            account: Some(account),
            ..Self::default()
        }
    }

    pub(crate) fn count(&self, usage: Usage, amount: u64) {
        if let Some(account) = &self.account {
            account.count(usage, amount);
        }
    }

    pub(crate) fn refund(&self, usage: Usage, amount: u64) {
        if let Some(account) = &self.account {
            account.refund(usage, amount);
        }
    }

    /// Waits until a body may be sent. Call it before signing, because signatures expire.
    pub(crate) async fn admit(&self, len: usize) {
        if len as u64 > EXEMPT_MAX {
            self.wait(0, len).await;
        }
    }

    /// Slows down a response of `len` bytes.
    pub(crate) fn limit(&self, body: ByteStream, len: u64) -> ByteStream {
        if len <= EXEMPT_MAX || self.bandwidth().is_none() {
            return body;
        }
        let meter = self.clone();
        let delayed = body.and_then(move |piece| {
            let meter = meter.clone();
            async move {
                let _gate = match meter.is_urgent {
                    true => None,
                    false => Some(meter.gate.lock().await),
                };
                meter.wait(1, piece.len()).await;
                Ok(piece)
            }
        });
        delayed.boxed()
    }

    fn bandwidth(&self) -> Option<u64> {
        self.account.as_ref()?.bandwidth()
    }

    async fn wait(&self, direction: usize, len: usize) {
        let Some(rate) = self.bandwidth() else {
            return;
        };
        let mut turn = self.turns[direction].lock().await;
        let now = Instant::now();
        let earliest = now.checked_sub(SLACK).unwrap_or(now);
        let start = turn.map_or(now, |turn| turn.max(earliest));
        if start > now {
            sleep_until(start).await;
        }
        *turn = Some(start + Duration::from_secs_f64(len as f64 / rate.max(1) as f64));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::{future, stream};

    use super::*;

    struct Megabyte;

    impl Account for Megabyte {
        fn count(&self, _: Usage, _: u64) {}

        fn bandwidth(&self) -> Option<u64> {
            Some(1_000_000)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_direction_has_the_limit_and_small_bodies_pass() {
        let (meter, start) = (Meter::new(Arc::new(Megabyte)), Instant::now());
        let uploads = future::join_all((0..11).map(|_| meter.admit(1_000_000)));
        let pieces = stream::repeat(Ok(Bytes::from(vec![0; 100_000]))).take(51);
        let download = async {
            let body = meter.limit(pieces.boxed(), 5_100_000);
            assert_eq!(body.count().await, 51);
            meter.admit(100).await;
            start.elapsed()
        };
        let (_, downloaded) = future::join(uploads, download).await;
        assert_eq!((downloaded.as_secs(), start.elapsed().as_secs()), (5, 10));
    }

    #[tokio::test(start_paused = true)]
    async fn an_urgent_download_gets_half_of_the_limit_among_any_number_of_others() {
        let (meter, start) = (Meter::new(Arc::new(Megabyte)), Instant::now());
        let download = async |is_urgent| {
            let pieces = stream::repeat(Ok(Bytes::from(vec![0; 100_000]))).take(10);
            let meter = Meter {
                is_urgent,
                ..meter.clone()
            };
            meter.limit(pieces.boxed(), 1_000_000).count().await;
            start.elapsed().as_secs()
        };
        let others = future::join_all((0..20).map(|_| download(false)));
        let (others, urgent) = future::join(others, download(true)).await;
        assert!(
            urgent <= 2 && others.iter().max() == Some(&20),
            "{urgent} {others:?}"
        );
    }
}

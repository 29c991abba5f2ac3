//! Runs one load of `bench s3`. Each client sends its next request when the previous one ends.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use enfilade_remote::s3::S3Client;
use futures::future::BoxFuture;
use indicatif::ProgressBar;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::Load;
use crate::objects::Objects;
use crate::tally::{MIB, Measurement, Tally};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// The delay after a failure keeps clients from flooding a server that is down.
const BACKOFF: Duration = Duration::from_millis(100);

/// The settings that all loads of a benchmark share.
#[derive(Clone)]
pub struct Workload {
    /// The client of the bucket.
    pub s3: S3Client,
    /// The objects to write and read.
    pub objects: Arc<Objects>,
    /// The number of concurrent requests.
    pub clients: u32,
    /// The duration of each load.
    pub duration: Duration,
    /// Ends a load early.
    pub stop: CancellationToken,
}

#[derive(Default)]
struct Tallies {
    put: Mutex<Tally>,
    get: Mutex<Tally>,
    head: Mutex<Tally>,
    list: Mutex<Tally>,
}

impl Tallies {
    fn operations(&self) -> [(&'static str, &Mutex<Tally>); 4] {
        [
            ("PUT", &self.put),
            ("GET", &self.get),
            ("HEAD", &self.head),
            ("LIST", &self.list),
        ]
    }
}

impl Workload {
    /// Runs the load, and returns one measurement for each operation that it sent.
    /// `bar` counts milliseconds.
    pub fn run(&self, load: Load, bar: ProgressBar) -> BoxFuture<'_, Result<Vec<Measurement>>> {
        Box::pin(self.measure(load, bar))
    }

    async fn measure(&self, load: Load, bar: ProgressBar) -> Result<Vec<Measurement>> {
        let tallies = Arc::new(Tallies::default());
        let start = Instant::now();
        let bytes_per_request = match load {
            Load::Put | Load::Get | Load::Mixed | Load::Multipart => self.objects.size,
            Load::Range => self.objects.range_len(),
            Load::Head | Load::List => 0,
        };
        let clients = (0..self.clients).map(|number| {
            let client = self.clone().client(number, load, start, tallies.clone());
            tokio::spawn(client)
        });
        let mut clients = std::pin::pin!(futures::future::try_join_all(clients));
        let ended = loop {
            if let Ok(ended) = tokio::time::timeout(PROGRESS_INTERVAL, &mut clients).await {
                break ended;
            }
            let counts = tallies.operations().map(|(_, tally)| tally.lock().requests);
            let requests: u64 = counts.iter().sum();
            let rate = requests as f64 / start.elapsed().as_secs_f64();
            let mib = rate * bytes_per_request as f64 / MIB;
            bar.set_message(format!("{mib:.1} MiB/s, {rate:.0} requests/s"));
            bar.set_position(start.elapsed().as_millis() as u64);
        };
        bar.finish_and_clear();
        ended.context("a client task failed")?;
        let elapsed = start.elapsed();
        let operations = tallies.operations().into_iter();
        let measurements = operations.filter_map(|(operation, tally)| {
            let tally = tally.lock();
            tally.measurement(load, operation, bytes_per_request, elapsed)
        });
        Ok(measurements.collect())
    }

    async fn client(self, number: u32, load: Load, start: Instant, tallies: Arc<Tallies>) {
        let count = self.objects.count();
        // No two clients write the same key, because some stores reject concurrent overwrites.
        let mut own = (number..count).step_by(self.clients as usize).cycle();
        while start.elapsed() < self.duration && !self.stop.is_cancelled() {
            let puts = load == Load::Put || (load == Load::Mixed && rand::random_ratio(3, 10));
            let sent = Instant::now();
            let (tally, result) = if puts {
                let index = own.next().unwrap_or(number);
                (&tallies.put, self.objects.put(&self.s3, index).await)
            } else if load == Load::Multipart {
                let index = own.next().unwrap_or(number);
                (&tallies.put, self.objects.put_parts(&self.s3, index).await)
            } else if load == Load::List {
                (&tallies.list, self.objects.list(&self.s3).await)
            } else if load == Load::Head {
                let index = rand::random_range(0..count);
                (&tallies.head, self.objects.head(&self.s3, index).await)
            } else {
                let index = rand::random_range(0..count);
                let range = (load == Load::Range).then(|| self.objects.random_range());
                (&tallies.get, self.objects.get(&self.s3, index, range).await)
            };
            let failed = result.is_err();
            tally.lock().record(result.map(|()| sent.elapsed()));
            if failed {
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }
}

//! `enfilade bench s3`: creates a bucket, runs loads against it, and removes it.

mod report;
mod target;

use std::io::IsTerminal as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_cli::commands::say;
use enfilade_host::signals::StopSignals;
use enfilade_load::{Load, Measurement, Objects, Workload};
use enfilade_remote::RemoteError;
use enfilade_remote::s3::S3Client;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::HeaderMap;
use indicatif::{ProgressBar, ProgressStyle};
use tokio_util::sync::CancellationToken;

use self::report::Report;
use self::target::Target;
use crate::bench::args::BenchS3Args;

/// The limit of one PUT in S3.
const SIZE_MAX: u64 = 5 << 30;
const SECONDS_MAX: u64 = 24 * 60 * 60;
const CONCURRENT_DELETES: usize = 16;

pub(super) fn run(args: &BenchS3Args) -> Result<()> {
    ensure!(
        args.size.get() <= SIZE_MAX,
        "--size is above 5GiB, the limit of one PUT; choose a smaller size"
    );
    ensure!(
        args.duration <= SECONDS_MAX,
        "--duration is above 1d; choose a shorter time"
    );
    enfilade_host::os::raise_file_limit()?;
    let runtime = tokio::runtime::Runtime::new().context("failed to start the async runtime")?;
    runtime.block_on(benchmark(args))
}

async fn benchmark(args: &BenchS3Args) -> Result<()> {
    let Target { url, bucket, s3 } = Target::resolve(args)?;
    let mut signals = StopSignals::listen(false)?;
    let stop = CancellationToken::new();
    let mut report = Report::new(args, &url, &bucket);
    let leftover = format!("delete the bucket {bucket} at {url} yourself");
    let work = async {
        let created = s3.without_retries().create_bucket().await;
        created.with_context(|| format!("failed to create the bucket {bucket} at {url}"))?;
        let measured = measure(args, &s3, &stop, &mut report.results).await;
        let removed = remove_bucket(&s3).await;
        anyhow::Ok((measured, removed))
    };
    // Requests in flight finish after a signal, so that none lands after the cleanup.
    let interrupted_twice = async {
        signals.stop().await;
        eprintln!("\nStopping, and removing the bucket {bucket}. Press Ctrl-C again to leave it.");
        stop.cancel();
        signals.stop().await;
    };
    let (measured, removed) = tokio::select! {
        outcome = work => outcome?,
        () = interrupted_twice => bail!("the cleanup was interrupted; {leftover}"),
    };
    if !report.results.is_empty() {
        say(&report.render(args.json)?)?;
    }
    if let Err(error) = removed {
        let earlier = measured.err().map(|error| format!("{error:#}\n"));
        let earlier = earlier.unwrap_or_default();
        bail!("{earlier}failed to clean up: {error}; {leftover}");
    }
    measured?;
    ensure!(!stop.is_cancelled(), "the benchmark was interrupted");
    report.check()
}

async fn measure(
    args: &BenchS3Args,
    s3: &S3Client,
    stop: &CancellationToken,
    results: &mut Vec<Measurement>,
) -> Result<()> {
    let count = args.objects.max(args.clients);
    let objects = Arc::new(Objects::new(args.size.get(), count, args.encrypt));
    prepare(args, s3, &objects, stop.child_token()).await?;
    if args.pause {
        pause(stop).await;
    }
    let workload = Workload {
        s3: s3.without_retries(),
        objects,
        clients: args.clients,
        duration: Duration::from_secs(args.duration),
        stop: stop.clone(),
    };
    for &load in args.load.iter().take_while(|_| !stop.is_cancelled()) {
        let bar = progress_bar(load.name(), args.duration * 1000);
        results.extend(workload.run(load, bar).await?);
    }
    Ok(())
}

/// Waits for a line on standard input, or for its end.
async fn pause(stop: &CancellationToken) {
    eprintln!("Paused; press Enter to start the loads");
    let resumed = stop.child_token();
    let resume = resumed.clone().drop_guard();
    // The runtime would wait for a blocking task at exit, even after Ctrl-C.
    std::thread::spawn(move || {
        std::io::stdin().read_line(&mut String::new()).ok();
        drop(resume);
    });
    resumed.cancelled().await;
}

/// Computes the digests of every object, and uploads the objects that the loads will read. At least
/// one is uploaded, so that missing permissions are reported at once.
async fn prepare(
    args: &BenchS3Args,
    s3: &S3Client,
    objects: &Arc<Objects>,
    stop: CancellationToken,
) -> Result<()> {
    let reads = args.load.iter().any(|load| load.reads());
    let has_parts = args.load.contains(&Load::Multipart);
    let bar = progress_bar("prepare", objects.count().into());
    let indexes = stream::iter(0..objects.count()).take_until(stop.cancelled());
    let tasks = indexes.map(|index| {
        let (objects, s3) = (Arc::clone(objects), s3.clone());
        tokio::spawn(async move {
            objects.headers(index).await;
            if has_parts {
                objects.part_crc32s(index);
            }
            match reads || index == 0 {
                true => objects.put(&s3, index).await,
                false => Ok(()),
            }
        })
    });
    let mut tasks = std::pin::pin!(tasks.buffer_unordered(args.clients as usize));
    let mut result = Ok(());
    while let Some(done) = tasks.next().await {
        bar.inc(1);
        result = result.and(done.context("an upload task failed")?);
        if result.is_err() {
            stop.cancel();
        }
    }
    bar.finish_and_clear();
    result.context("failed to upload the benchmark's objects")
}

async fn remove_bucket(s3: &S3Client) -> Result<(), RemoteError> {
    let mut after = None;
    loop {
        let page = s3.list(after.as_ref()).await?;
        let deletes = page.entries.iter();
        let deletes = deletes.map(|entry| s3.delete(&entry.key, None, HeaderMap::new()));
        let deletes = stream::iter(deletes).buffer_unordered(CONCURRENT_DELETES);
        deletes.try_for_each(|_| async { Ok(()) }).await?;
        after = page.next;
        if after.is_none() {
            return match s3.delete_bucket().await.map_err(RemoteError::from) {
                // A retry finds the bucket gone if the first response was lost.
                Err(RemoteError::NotFound(_)) => Ok(()),
                result => result,
            };
        }
    }
}

/// A bar on standard error. Without a terminal, one line announces the step instead.
fn progress_bar(step: &'static str, len: u64) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        eprintln!("Running the step '{step}'");
    }
    let style = ProgressStyle::with_template("{prefix:8} [{bar:30}] {percent:>3} % {msg}");
    let style = style.expect("the template is valid").progress_chars("=> ");
    ProgressBar::new(len).with_style(style).with_prefix(step)
}

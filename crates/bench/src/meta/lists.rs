//! Listing latency of large buckets, relative to a small one.

use std::time::{Duration, Instant};

use anyhow::Result;
use enfilade_cluster::bench::{Filling, fill, key};
use enfilade_cluster::settings::Settings;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::query::{ListQuery, PAGE_MAX, VersionsQuery};
use enfilade_meta::api::work::ScanQuery;
use enfilade_placement::BucketId;
use serde::Serialize;

use super::BenchMetaArgs;
use super::{Cluster, quantile};
use enfilade_load::table;

/// The number of pages sampled for each kind of listing.
const PAGES: u64 = 200;

/// The number of keys in the baseline bucket.
const SMALL: u64 = 10_000;

/// The maximum wait for tombstones to be compacted away.
const FORGOTTEN_MAX: Duration = Duration::from_secs(120);

/// The JSON output.
#[derive(Debug, Serialize)]
struct Report {
    /// Seconds to fill the buckets.
    filled: f64,
    pages: Vec<Pages>,
}

/// The latency of one kind of listing.
#[derive(Debug, Serialize)]
struct Pages {
    /// A description of the listing.
    what: String,
    /// The number of pages listed.
    pages: usize,
    /// The total number of entries on those pages.
    entries: usize,
    p50_ms: f64,
    p99_ms: f64,
    /// The median relative to that of the first row.
    ratio: f64,
}

pub(super) async fn run(args: &BenchMetaArgs) -> Result<()> {
    let folder = args.folder.join("lists");
    let tenth = (args.keys / 10).max(1);
    let buckets = [
        filling(1_001, SMALL, 0, false, 0),
        filling(1_002, args.keys, 0, false, 0),
        filling(1_003, SMALL, tenth, false, 0),
        filling(1_004, SMALL, tenth, true, 0),
        filling(1_005, SMALL, 0, false, tenth / 10),
    ];
    let settings = Settings {
        dir: folder.join("1"),
        ..Settings::default()
    };
    let begin = Instant::now();
    tokio::task::spawn_blocking(move || fill(&settings, &buckets)).await??;
    let filled = begin.elapsed().as_secs_f64();
    let cluster = Cluster::start(&folder, 1).await?;
    let lister = Lister {
        client: &*cluster.client,
        random: &|| cluster.env.random.next_u64(),
    };
    // Interleaved, so that background load affects all buckets equally.
    let mut report = Report {
        filled,
        pages: Vec::new(),
    };
    let [small, large, deleted, marked, versions] = buckets;
    let (mut of_small, mut of_large, mut of_versions) = (
        PageTimings::default(),
        PageTimings::default(),
        PageTimings::default(),
    );
    for page in 0..PAGES {
        of_small.page(&lister, &small, None).await?;
        of_large.page(&lister, &large, Some(page)).await?;
        of_versions.page(&lister, &versions, None).await?;
    }
    report.add("10 thousand keys, from anywhere", of_small);
    report.add("all keys, from everywhere", of_large);
    report.add("beside a key with many versions", of_versions);
    for (what, bucket) in [("deleted", deleted), ("under markers", marked)] {
        let first = lister.walk(&bucket).await?;
        report.add(&format!("a tenth of the keys {what}: first listing"), first);
        let end = Instant::now() + FORGOTTEN_MAX;
        let again = loop {
            let again = lister.walk(&bucket).await?;
            if again.times.len() <= 10 || Instant::now() > end {
                break again;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        report.add(&format!("a tenth of the keys {what}: soon after"), again);
    }
    report.add("versions, a page", lister.versions(&marked).await?);
    report.add("a job's scan of all keys", lister.scan(&large).await?);
    cluster.stop().await;
    match args.json {
        true => println!("{}", serde_json::to_string_pretty(&report)?),
        false => print!("{}", text(&report)),
    }
    Ok(())
}

const fn filling(bucket: u64, keys: u64, deleted: u64, markers: bool, versions: u64) -> Filling {
    Filling {
        bucket: BucketId::new(bucket),
        keys,
        deleted,
        markers,
        versions,
    }
}

impl Report {
    fn add(&mut self, what: &str, mut taken: PageTimings) {
        taken.times.sort_unstable();
        let p50_ms = quantile(&taken.times, 0.5);
        let base = self.pages.first().map_or(p50_ms, |first| first.p50_ms);
        self.pages.push(Pages {
            what: what.to_owned(),
            pages: taken.times.len(),
            entries: taken.entries,
            p50_ms,
            p99_ms: quantile(&taken.times, 0.99),
            ratio: p50_ms / base,
        });
    }
}

fn text(report: &Report) -> String {
    let headings = [
        "listing", "", "pages", "entries", "p50 ms", "p99 ms", "ratio",
    ];
    let rows = report.pages.iter().map(|pages| {
        vec![
            pages.what.clone(),
            String::new(),
            pages.pages.to_string(),
            pages.entries.to_string(),
            format!("{:.2}", pages.p50_ms),
            format!("{:.2}", pages.p99_ms),
            format!("{:.2}", pages.ratio),
        ]
    });
    let rows: Vec<_> = rows.collect();
    format!(
        "filled in {:.0} s\n{}",
        report.filled,
        table(&headings, &rows)
    )
}

/// The latencies and total entries of listed pages.
#[derive(Debug, Default)]
struct PageTimings {
    times: Vec<Duration>,
    entries: usize,
}

impl PageTimings {
    /// Lists one full page: number `page` of [`PAGES`] evenly spaced ones, or a random one.
    async fn page(
        &mut self,
        lister: &Lister<'_>,
        bucket: &Filling,
        page: Option<u64>,
    ) -> Result<()> {
        let room = bucket.keys.saturating_sub(u64::from(PAGE_MAX) + 1).max(1);
        let first = match page {
            Some(page) => page * room / PAGES,
            None => (lister.random)() % room,
        };
        let query = ListQuery {
            after: Some(key(bucket.deleted + first)),
            limit: PAGE_MAX,
            ..ListQuery::default()
        };
        let begin = Instant::now();
        let page = lister.client.list(bucket.bucket, query).await?;
        self.times.push(begin.elapsed());
        self.entries += page.entries.len();
        Ok(())
    }
}

struct Lister<'c> {
    client: &'c dyn MetadataClient,
    random: &'c (dyn Fn() -> u64 + Sync),
}

impl Lister<'_> {
    /// Lists a whole bucket from its beginning.
    async fn walk(&self, bucket: &Filling) -> Result<PageTimings> {
        let mut taken = PageTimings::default();
        let mut query = ListQuery {
            limit: PAGE_MAX,
            ..ListQuery::default()
        };
        loop {
            let begin = Instant::now();
            let page = self.client.list(bucket.bucket, query.clone()).await?;
            taken.times.push(begin.elapsed());
            taken.entries += page.entries.len();
            if page.next.is_none() {
                return Ok(taken);
            }
            (query.after, query.inside) = (page.next, page.inside);
        }
    }

    /// Reads all records of a bucket, as a lifecycle pass does.
    async fn scan(&self, bucket: &Filling) -> Result<PageTimings> {
        let (work, mut taken) = (self.client.work(), PageTimings::default());
        for status in work.status().await? {
            let mut query = ScanQuery {
                bucket: bucket.bucket,
                prefix: String::new(),
                after: None,
                limit: PAGE_MAX,
                inline_min: 0,
            };
            loop {
                let begin = Instant::now();
                let page = work.scan(status.partition, query.clone()).await?;
                taken.entries += page.versions.len();
                drop(page.versions);
                taken.times.push(begin.elapsed());
                query.after = page.next;
                if query.after.is_none() {
                    break;
                }
            }
        }
        Ok(taken)
    }

    /// Lists pages of versions from random positions.
    async fn versions(&self, bucket: &Filling) -> Result<PageTimings> {
        let mut taken = PageTimings::default();
        for _ in 0..PAGES {
            let first = (self.random)() % (bucket.keys + bucket.deleted);
            let query = VersionsQuery {
                after: Some((key(first), None)),
                limit: PAGE_MAX,
                ..VersionsQuery::default()
            };
            let begin = Instant::now();
            let page = self.client.versions(bucket.bucket, query).await?;
            taken.times.push(begin.elapsed());
            taken.entries += page.versions.len();
        }
        Ok(taken)
    }
}

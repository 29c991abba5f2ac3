//! Queries that nodes evaluate: agreement with assembled reads, failures, and the cost of both.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_meta::api::query::BlobAt;
use enfilade_meta::api::record::{Content, Layout, Place};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::env::Env;
use enfilade_meta::testing::fast_forward;
use enfilade_placement::seed::SplitMix64;
use enfilade_placement::{EnclosureId, Stamp};
use enfilade_query::Error;
use enfilade_query::select::testing::case;
use enfilade_query::select::{CsvInput, CsvOutput, Input, Output, Plan, Request, Scanner};
use enfilade_storage_node::api::error::ShardError;
use enfilade_storage_node::client::hooked::{Call, Hook, hooked};
use parking_lot::Mutex;

use super::{Cluster, content, profile};
use crate::path::settings::PathSettings;
use crate::path::types::ReadContent;
use crate::path::{DataPath, FilteredRead, Span};

const UNIT: u64 = 4096;
const STRIPE: u64 = 4 * UNIT;

/// The output of a query, and the error that ended it.
type Outcome = (Vec<u8>, Result<(), Error>);

/// The bytes of an object, by how they reached the scanner.
#[derive(Debug, Default)]
struct Tally {
    accepted: u64,
    rejected: u64,
    declined: u64,
    unread: u64,
}

fn feed(scanner: &mut Scanner, offset: u64, bytes: &[u8], all: &mut Vec<u8>) -> Result<(), Error> {
    while !scanner.is_done() && scanner.position() < offset + bytes.len() as u64 {
        let mut out = Vec::new();
        let fed = scanner.feed(offset, bytes, &mut out);
        all.extend(out);
        fed?;
    }
    Ok(())
}

fn finish(scanner: &mut Scanner, all: &mut Vec<u8>) -> Result<(), Error> {
    loop {
        let mut out = Vec::new();
        let finished = scanner.finish(&mut out);
        all.extend(out);
        if finished? {
            return Ok(());
        }
    }
}

fn scanner(query: &Request, range: Option<Range<u64>>) -> Result<Scanner, Error> {
    Scanner::new(Arc::new(Plan::new(query.clone())?), range)
}

/// Scans the object through an ordinary read.
async fn assembled(cluster: &Cluster, object: &ReadContent, mut scanner: Scanner) -> Outcome {
    let (bytes, mut out) = (cluster.read(object, 0..u64::MAX).await.unwrap(), Vec::new());
    let fed = feed(&mut scanner, 0, &bytes, &mut out);
    let result = fed.and_then(|()| finish(&mut scanner, &mut out));
    (out, result)
}

/// Scans an object of `len` bytes with the results of nodes, once the scanner is past its header.
async fn pushed(
    cluster: &Cluster,
    (object, len): (&ReadContent, u64),
    mut scanner: Scanner,
    tally: &mut Tally,
) -> Outcome {
    let mut out = Vec::new();
    let read = async |range| Bytes::from(cluster.read(object, range).await.unwrap());
    let scan = async {
        while scanner.unit_request().is_none() && !scanner.is_done() && scanner.position() < len {
            let offset = scanner.position();
            feed(
                &mut scanner,
                offset,
                &read(offset..offset + 1000).await,
                &mut out,
            )?;
        }
        let Some(query) = scanner.unit_request() else {
            return finish(&mut scanner, &mut out);
        };
        let mut offset = scanner.position();
        let spans = cluster
            .path
            .filter(cluster.key("key"), object.clone(), query, offset..len);
        let mut spans = spans.unwrap();
        while !scanner.is_done()
            && let Some(span) = spans.next().await
        {
            let range = offset..offset + span.len();
            let (count, bytes) = match &span {
                Span::Filtered(result) if scanner.accept(offset, result, &mut out)? => {
                    (&mut tally.accepted, Bytes::new())
                }
                Span::Filtered(_) => {
                    spans.rejected(span.len());
                    (&mut tally.rejected, read(range).await)
                }
                Span::Bytes(bytes) => (&mut tally.declined, bytes.clone()),
                Span::Unread(_) => (&mut tally.unread, read(range).await),
            };
            *count += span.len();
            feed(&mut scanner, offset, &bytes, &mut out)?;
            offset += span.len();
        }
        assert!(scanner.is_done() || offset >= len);
        finish(&mut scanner, &mut out)
    };
    let result = scan.await;
    (out, result)
}

/// Stores bytes as parts of all sizes, while one enclosure fails, which may end an extent.
async fn store(
    cluster: &Cluster,
    mut bytes: &[u8],
    random: &mut SplitMix64,
) -> (ReadContent, Vec<BlobAt>) {
    let (mut rows, mut inlines, mut offset) = (Vec::new(), Vec::new(), 0);
    let failing = cluster.nodes.at(1 + random.index(8) as u32);
    failing.stop_after_appends(2);
    while !bytes.is_empty() {
        let most = [600, 4000, 60_000, 400_000][random.index(4)];
        let (part, rest) = bytes.split_at(bytes.len().min(1 + random.index(most)));
        let written = cluster.write(part, 9_999).await.unwrap();
        let (blob, inline) = (written.blob, written.inline);
        inlines.push(inline);
        rows.push(BlobAt { offset, blob });
        (bytes, offset) = (rest, offset + part.len() as u64);
    }
    failing.start();
    cluster.report_parts(rows.clone(), inlines);
    let content = match random.index(2) {
        0 => Content::Blobs(rows.iter().map(|row| row.blob.clone()).collect()),
        _ => Content::Rows {
            blobs: rows.len() as u32,
        },
    };
    let (stamp, inline) = (Stamp::new(1), Bytes::new());
    (
        ReadContent {
            stamp,
            content,
            inline,
        },
        rows,
    )
}

#[tokio::test(start_paused = true)]
async fn pushdown_agrees_with_the_assembled_path_also_with_two_enclosures_down() {
    let (mut healthy, mut degraded) = (Tally::default(), Tally::default());
    let (mut inline, mut shortened, mut switched) = (0, 0, 0);
    for seed in 0..96 {
        let mut random = SplitMix64::new(seed);
        let code = profile(["4+2", "2+2", "3+2"][random.index(3)]);
        let cluster = Cluster::start(code, 8, |settings| settings.inline_limit = 512).await;
        let (query, bytes) = case(seed, 20_000 + random.index(200_000));
        let (object, blobs) = store(&cluster, &bytes, &mut random).await;
        for row in blobs {
            match row.blob.place {
                Place::Inline => inline += 1,
                Place::Striped {
                    layout, extents, ..
                } => {
                    shortened += usize::from(layout == Layout::Shortened);
                    switched += usize::from(extents.len() > 1);
                }
            }
        }
        let start = random.index(bytes.len()) as u64;
        let ranges = [
            None,
            Some(start..start + random.index(bytes.len()) as u64 + 1),
        ];
        let mut enclosures: Vec<u32> = (1..=8).collect();
        random.shuffle(&mut enclosures);
        for (down, tally) in [(0, &mut healthy), (2, &mut degraded)] {
            enclosures[..down]
                .iter()
                .for_each(|id| cluster.nodes.at(*id).stop());
            for range in &ranges {
                // Not every format allows a scan range.
                let new = || scanner(&query, range.clone());
                let (Ok(one), Ok(other)) = (new(), new()) else {
                    continue;
                };
                let expected = assembled(&cluster, &object, one).await;
                let found = pushed(&cluster, (&object, bytes.len() as u64), other, tally).await;
                assert_eq!(found.1, expected.1, "seed {seed}, {down} down, {range:?}");
                assert!(found.0 == expected.0, "seed {seed}, {down} down, {range:?}");
            }
        }
    }
    assert!(
        inline > 0 && shortened > 0 && switched > 0,
        "{inline} {shortened} {switched}"
    );
    for tally in [healthy, degraded] {
        let others = [tally.rejected, tally.declined, tally.unread];
        assert!(
            tally.accepted > 1 << 20 && !others.contains(&0),
            "{tally:?}"
        );
    }
}

/// The calls to each enclosure, of which one may never respond.
#[derive(Default)]
struct Calls {
    filters: BTreeMap<u32, u64>,
    reads: BTreeMap<u32, u64>,
    hung: Option<u32>,
}

struct Observer(Arc<Mutex<Calls>>);

#[async_trait]
impl Hook for Observer {
    async fn before(&self, to: EnclosureId, call: Call<'_>) -> Result<(), ShardError> {
        match call {
            Call::Append(_) => return Ok(()),
            Call::Read(_) => *self.0.lock().reads.entry(to.get()).or_default() += 1,
            Call::Filter => *self.0.lock().filters.entry(to.get()).or_default() += 1,
        }
        let hung = self.0.lock().hung;
        if hung == Some(to.get()) {
            std::future::pending::<()>().await;
        }
        Ok(())
    }
}

/// A CSV object of 256 stripes, whose members are on enclosures 1 to 6 of 7.
struct Table {
    cluster: Cluster,
    object: ReadContent,
    calls: Arc<Mutex<Calls>>,
}

impl Table {
    const LEN: u64 = 256 * STRIPE;
    const SELECTIVE: &str = "SELECT * FROM S3Object WHERE _2 = '07'";

    /// Pauses the clock, so that only the tests' own faults cause timeouts.
    async fn new() -> Self {
        let mut cluster = Cluster::bare(profile("4+2"), 7, |_| {}).await;
        cluster.open(0, &[]).await;
        cluster.view.refresh().await.unwrap();
        let record = |n| format!("{n:012},{:02}\n", n % 100);
        let text: String = (0..Self::LEN / 16).map(record).collect();
        let object = content(&cluster.write(text.as_bytes(), 50_000).await.unwrap());
        let settings = PathSettings {
            read_bytes: 8 * UNIT,
            ..PathSettings::default()
        };
        let calls = Arc::default();
        let observer = Arc::new(Observer(Arc::clone(&calls)));
        let nodes = hooked(cluster.nodes.clone(), observer);
        let (env, view) = (Env::seeded(1), Arc::clone(&cluster.view));
        cluster.path = DataPath::new(settings, env, cluster.metadata.clone(), nodes, view);
        fast_forward();
        Self {
            cluster,
            object,
            calls,
        }
    }

    fn query(expression: &str) -> Request {
        let (input, output) = (CsvInput::default(), CsvOutput::default());
        Request::new(expression, Input::Csv(input), Output::Csv(output))
    }

    fn open(&self, expression: &str) -> FilteredRead {
        let (at, query) = (self.cluster.key("key"), Self::query(expression));
        let read = self
            .cluster
            .path
            .filter(at, self.object.clone(), query, 0..Self::LEN);
        read.unwrap()
    }

    fn filter_calls(&self) -> u64 {
        self.calls.lock().filters.values().sum()
    }
}

/// Consumes a read, and rejects all of its results if `rejects` is set.
async fn drain(read: &mut FilteredRead, rejects: bool) -> Tally {
    let mut tally = Tally::default();
    while let Some(span) = read.next().await {
        *match span {
            Span::Filtered(_) if rejects => {
                read.rejected(span.len());
                &mut tally.rejected
            }
            Span::Filtered(_) => &mut tally.accepted,
            Span::Bytes(_) => &mut tally.declined,
            Span::Unread(_) => &mut tally.unread,
        } += span.len();
    }
    tally
}

#[tokio::test(start_paused = true)]
async fn a_selective_query_needs_few_calls_and_no_reads() {
    let table = Table::new().await;
    let mut read = table.open(Table::SELECTIVE);
    assert_eq!(drain(&mut read, false).await.accepted, Table::LEN);
    assert!((Table::LEN / 100..Table::LEN / 50).contains(&read.received()));
    assert!(table.filter_calls() < Table::LEN / UNIT / 6);
    assert!(table.calls.lock().reads.is_empty());
    assert_eq!(table.cluster.path.inner.read_budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_query_that_ends_early_has_scanned_only_a_few_stripes() {
    let table = Table::new().await;
    let mut read = table.open(Table::SELECTIVE);
    assert!(matches!(read.next().await, Some(Span::Filtered(_))));
    assert_eq!(table.cluster.path.inner.read_budget.used(), 3 * STRIPE);
    drop(read);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(table.filter_calls() <= 3 * 4);
    assert_eq!(table.cluster.path.inner.read_budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_hung_node_costs_one_timeout_and_only_its_units_are_decoded() {
    let table = Table::new().await;
    table.calls.lock().hung = Some(2);
    let began = tokio::time::Instant::now();
    let tally = drain(&mut table.open(Table::SELECTIVE), false).await;
    assert_eq!(
        (tally.accepted, tally.declined),
        (Table::LEN / 4 * 3, Table::LEN / 4)
    );
    assert_eq!(began.elapsed().as_secs(), 1);
    let calls = table.calls.lock();
    assert_eq!((calls.filters[&2], calls.reads.get(&2)), (3, None));
}

#[tokio::test(start_paused = true)]
async fn nodes_are_rarely_called_while_their_results_are_useless() {
    let table = Table::new().await;
    let rejected = drain(&mut table.open(Table::SELECTIVE), true).await;
    let declined = drain(&mut table.open("SELECT _1, _1 FROM S3Object"), false).await;
    for tally in [rejected, declined] {
        assert_eq!(tally.rejected + tally.declined + tally.unread, Table::LEN);
        assert!(tally.unread > Table::LEN / 2, "{tally:?}");
    }
}

/// PROTOCOLS 16 and 20.
#[tokio::test(start_paused = true)]
async fn a_paused_query_holds_no_budget_but_keeps_its_watermark_and_its_place() {
    let table = Table::new().await;
    let (cluster, mut read) = (&table.cluster, table.open(Table::SELECTIVE));
    let reports_a_read = async || {
        cluster.metadata.forget_calls();
        tokio::time::sleep(Duration::from_secs(6)).await;
        cluster.metadata.last_beat().unwrap().oldest_read.is_some()
    };
    for unit in 0..Table::LEN / UNIT {
        let Some(Span::Filtered(result)) = read.next().await else {
            panic!("unit {unit} has no result")
        };
        assert!(
            result
                .head
                .starts_with(format!("{:012}", unit * UNIT / 16).as_bytes())
        );
        if unit % 301 == 0 {
            assert!(cluster.path.inner.read_budget.used() > 0);
            assert!(reports_a_read().await);
            assert_eq!(cluster.path.inner.read_budget.used(), 0);
        }
    }
    drop(read);
    assert!(!reports_a_read().await);
}

/// PROTOCOLS 21.
#[tokio::test(start_paused = true)]
async fn a_shard_that_moved_is_filtered_where_it_is_now() {
    let table = Table::new().await;
    let cluster = &table.cluster;
    tokio::time::resume();
    let blob = &table.object.content.in_record().unwrap()[0];
    let opened = cluster.volume_of(blob).await;
    let (volume, epoch) = (opened.id, opened.epoch);
    cluster
        .root(RootCommand::SealVolume { volume, epoch })
        .await;
    let (epoch, member, bytes) = (epoch.next(), 0, 1);
    cluster
        .root(RootCommand::VolumeFenced {
            volume,
            epoch,
            member,
            bytes,
        })
        .await;
    cluster.view.refresh().await.unwrap();
    let sealed = cluster.volume_of(blob).await;
    let mut moved = sealed.clone();
    moved.epoch = epoch.next();
    moved.members[1] = cluster.nodes.topology().drives.keys().copied().nth(6);
    cluster.copy_shard(&sealed, &moved, 1, blob).await;
    let current = moved.epoch;
    cluster.report_moved(moved);
    cluster
        .nodes
        .at(2)
        .refuse(Some(ShardError::StaleEpoch { volume, current }));
    fast_forward();

    let tally = drain(&mut table.open(Table::SELECTIVE), false).await;
    assert!((UNIT..=3 * UNIT).contains(&tally.declined), "{tally:?}");
    assert_eq!(tally.accepted + tally.declined, Table::LEN);
    assert_eq!(cluster.path.metrics().degraded_stripes.get(), 0);
}

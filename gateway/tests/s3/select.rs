//! S3 Select through the whole stack.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use enfilade_gateway::access::{AccessObserver, AccessRecord};
use enfilade_gateway::jobs::MoveAction;
use enfilade_meta::testing::until;
use enfilade_placement::seed::SplitMix64;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use s3s::crypto::Crc32;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use crate::compression::set_compression;
use crate::encryption::fixture::{MODES, Mode};
use crate::support::client::{Answer, Call, Client, call};
use crate::support::cluster::Cluster;
use crate::tiering::fixture::{COLD, Fixture};

const PATH: &str = "/data/key";
const SEVENS: &str = "SELECT id FROM S3Object WHERE rest = '07'";

/// A header of 8 bytes, and records of 11 bytes.
fn table(records: usize) -> Bytes {
    let lines = (0..records).map(|id| format!("{id:07},{:02}\n", id % 100));
    format!("id,rest\n{}", lines.collect::<String>()).into()
}

fn sevens(ids: std::ops::Range<usize>) -> String {
    let ids = ids.filter(|id| id % 100 == 7);
    ids.map(|id| format!("{id:07}\n")).collect()
}

fn query(expression: &str, rest: &str) -> Call {
    let body = format!(
        "<SelectObjectContentRequest><Expression>{expression}</Expression>\
         <ExpressionType>SQL</ExpressionType>\
         <InputSerialization><CSV><FileHeaderInfo>USE</FileHeaderInfo></CSV></InputSerialization>\
         <OutputSerialization><CSV/></OutputSerialization>{rest}</SelectObjectContentRequest>"
    );
    let request = call("POST", PATH).query("select", "");
    request.query("select-type", "2").body(body)
}

/// A decoded event stream.
#[derive(Debug, Default)]
struct Events {
    records: String,
    stats: String,
    /// The type or the error code of the last event.
    last: String,
    message: String,
}

impl Events {
    fn of(answer: Answer) -> Self {
        let (mut body, mut events) = (answer.expect(200).body, Self::default());
        let text = |bytes: Bytes| String::from_utf8(bytes.into()).unwrap();
        while !body.is_empty() {
            let mut frame = body.split_to(body.clone().get_u32() as usize - 4);
            assert_eq!(Crc32::checksum_u32(&frame), body.get_u32());
            let [_, headers_len, _] = [(); 3].map(|()| frame.get_u32() as usize);
            let mut headers = frame.split_to(headers_len);
            while !headers.is_empty() {
                let len = headers.get_u8().into();
                let name = text(headers.split_to(len));
                assert_eq!(headers.get_u8(), 7);
                let len = headers.get_u16().into();
                let value = text(headers.split_to(len));
                match name.as_str() {
                    ":event-type" | ":error-code" => events.last = value,
                    ":error-message" => events.message = value,
                    _ => {}
                }
            }
            match events.last.as_str() {
                "Records" => events.records += &text(frame),
                "Stats" => events.stats = text(frame),
                _ => {}
            }
        }
        events
    }

    /// The records of a query that succeeded.
    fn rows(answer: Answer) -> String {
        let events = Self::of(answer);
        assert_eq!(events.last, "End", "{}", events.message);
        events.records
    }
}

/// The value of the metric `enfilade_select_NAME` whose label, if it has one, is `label`.
fn metric(cluster: &Cluster, name: &str, label: &str) -> u64 {
    let (families, name) = (cluster.registry.gather(), format!("enfilade_select_{name}"));
    let family = families.iter().find(|family| family.name() == name);
    let mut series = family.unwrap().get_metric().iter();
    let series = series.find(|one| one.get_label().iter().all(|pair| pair.value() == label));
    let series = series.unwrap();
    (series.get_counter().get_value() + series.get_gauge().get_value()) as u64
}

async fn with_table(cluster: Cluster, table: Bytes) -> (Cluster, Client) {
    let client = cluster.bucket("data").await;
    client.put(PATH, table).await.expect(200);
    (cluster, client)
}

/// Sends a query, and returns its connection with the response unread.
async fn unread(client: &Client, query: Call) -> impl Sized + use<> {
    let stream = TokioIo::new(TcpStream::connect(client.address).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    let connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let response = sender.send_request(client.signed(&query)).await.unwrap();
    assert_eq!(response.status(), 200);
    (connection, response)
}

#[tokio::test(start_paused = true)]
async fn every_stored_form_gives_the_same_rows() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("data").await;
    for (is_compressed, records) in [(false, 20), (false, 60_000), (true, 60_000)] {
        set_compression(&cluster, "data", is_compressed, is_compressed).await;
        let (table, expected) = (table(records), sevens(0..records));
        for mode in MODES {
            mode.put(&client, PATH, &table).await;
            let events = Events::of(client.send(mode.access(query(SEVENS, ""))).await);
            assert_eq!(
                (&*events.last, &events.records),
                ("End", &expected),
                "{mode:?}"
            );
            let len = table.len();
            for (name, bytes) in [
                ("Scanned", len),
                ("Processed", len),
                ("Returned", expected.len()),
            ] {
                assert!(
                    events.stats.contains(&format!("<Bytes{name}>{bytes}<")),
                    "{}",
                    events.stats
                );
            }
        }
    }
    client.send(query(SEVENS, "")).await.expect(400);
    let other_key = Mode::Customer(b'x').access(query(SEVENS, ""));
    client.send(other_key).await.expect(400);
    client.put(PATH, "").await.expect(200);
    let count = client.send(query("SELECT COUNT(*) FROM S3Object", ""));
    assert_eq!(Events::rows(count.await), "0\n");
}

#[tokio::test(start_paused = true)]
async fn a_tiered_object_is_queried_without_a_recall() {
    let fixture = Fixture::start().await;
    fixture.client.put(PATH, table(60_000)).await.expect(200);
    fixture.run(MoveAction::Migrate, COLD).await;
    let answer = fixture.client.send(query(SEVENS, "")).await;
    assert_eq!(Events::rows(answer), sevens(0..60_000));
    assert!(!fixture.record("key").await.is_local());
}

/// An expression that is too long to be sent to nodes, so that the gateway evaluates it.
fn unpushed(expression: &str) -> String {
    format!("{expression}{}", " ".repeat(64 << 10))
}

#[tokio::test(start_paused = true)]
async fn the_metrics_show_whether_nodes_have_filtered() {
    let (table, expected) = (table(200_000), sevens(0..200_000));
    for (expression, is_pushed) in [(unpushed(SEVENS), false), (SEVENS.to_owned(), true)] {
        let (cluster, client) = with_table(Cluster::start().await, table.clone()).await;
        assert_eq!(
            Events::rows(client.send(query(&expression, "")).await),
            expected
        );
        let paths = |name| ["pushdown", "assembled"].map(|path| metric(&cluster, name, path));
        let total = |name| paths(name).iter().sum::<u64>() as usize;
        assert_eq!(total("scanned_bytes_total"), table.len());
        assert_eq!(total("returned_bytes_total"), expected.len());
        assert_eq!(paths("scanned_bytes_total")[0] > 0, is_pushed);
        assert_eq!(total("moved_bytes_total") < table.len(), is_pushed);
        assert_eq!(metric(&cluster, "queries_total", "ok"), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_range_selects_the_records_that_start_in_it() {
    let (cluster, client) = with_table(Cluster::start().await, table(200_000)).await;
    let start_of = |id: usize| 8 + 11 * id;
    for (start, end, ids) in [
        (0, start_of(107), 0..108),
        (start_of(107), start_of(207) - 1, 107..207),
        (start_of(150_007) + 1, start_of(150_107), 150_008..150_108),
        (start_of(50_000), start_of(150_007), 50_000..150_008),
        (start_of(199_000), 1 << 40, 199_000..200_000),
        (1 << 30, 1 << 40, 0..0),
    ] {
        let moved = || metric(&cluster, "moved_bytes_total", "assembled");
        let range = format!("<ScanRange><Start>{start}</Start><End>{end}</End></ScanRange>");
        let (before, bound) = (moved(), (512 << 10) + 11 * ids.len() as u64);
        let answer = client.send(query(SEVENS, &range)).await;
        assert_eq!(Events::rows(answer), sevens(ids), "{range}");
        assert!(moved() - before < bound, "{range}");
    }
}

/// About 1 MB of CSV in which `awkward` of 1,000 records span lines that look like records.
fn seeded_table(random: &mut SplitMix64, awkward: usize) -> Bytes {
    let mut text = "id,rest,note\r\n".to_owned();
    for id in 0..8_000 + random.index(4_000) {
        let note = match random.index(1000) {
            0 => "x".repeat(random.index(70_000)),
            draw if draw <= awkward => format!("\"{}\"", "1,07,\r\n".repeat(random.index(40))),
            _ => "y".repeat(random.index(100)),
        };
        text += &format!("{id},{:02},{note}\r\n", random.index(20));
    }
    text.into()
}

#[tokio::test(start_paused = true)]
async fn pushdown_gives_the_events_of_the_assembled_path_also_with_two_enclosures_down() {
    for (seed, awkward) in [(1, 0), (2, 5), (3, 50), (4, 500)] {
        let mut random = SplitMix64::new(seed);
        let table = seeded_table(&mut random, awkward);
        let (other, assembled) = with_table(Cluster::start().await, table.clone()).await;
        let (cluster, pushed) = with_table(Cluster::start().await, table).await;
        let mut enclosures: Vec<u32> = (1..=6).collect();
        random.shuffle(&mut enclosures);
        for down in [&[][..], &enclosures[..2]] {
            down.iter().for_each(|id| cluster.nodes.at(*id).stop());
            for (expression, last) in [
                (SEVENS, "End"),
                ("SELECT * FROM S3Object", "End"),
                ("SELECT id FROM S3Object LIMIT 7000", "End"),
                ("SELECT COUNT(*), AVG(id / 7.0) FROM S3Object", "End"),
                (
                    "SELECT note, CAST(CASE id WHEN '7000' THEN 'x' END AS INT) FROM S3Object",
                    "CastFailed",
                ),
            ] {
                let expected = Events::of(assembled.send(query(&unpushed(expression), "")).await);
                let found = Events::of(pushed.send(query(expression, "")).await);
                let case = format!("seed {seed}, {down:?} down: {expression}");
                assert_eq!(
                    (&*found.last, &found.message),
                    (last, &expected.message),
                    "{case}"
                );
                assert!(found.records == expected.records, "{case}");
            }
        }
        assert!(metric(&cluster, "scanned_bytes_total", "pushdown") > 0);
        assert_eq!(metric(&other, "scanned_bytes_total", "pushdown"), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_expression_is_accepted_up_to_the_limit() {
    let (_cluster, client) = with_table(Cluster::start().await, table(20)).await;
    // Escaping makes this body five times as long as its expression.
    let padded = |len| query(&format!("{SEVENS} AND id != '{}'", "&amp;".repeat(len)), "");
    assert_eq!(
        Events::rows(client.send(padded(255 << 10)).await),
        sevens(0..20)
    );
    let refused = client.send(padded(256 << 10)).await;
    refused.refused(400, "ExpressionTooLong");
}

#[derive(Default)]
struct Outcomes(Mutex<Vec<(Option<u16>, Option<String>)>>);

impl AccessObserver for Outcomes {
    fn observe(&self, record: &Arc<AccessRecord>) {
        self.0.lock().push((record.status, record.error.clone()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_failure_is_an_event_without_an_end_and_is_recorded() {
    let table = [&table(60_000)[..], b"many,7\n"].concat();
    let (cluster, client) = with_table(Cluster::start().await, table.into()).await;
    let outcomes = Arc::new(Outcomes::default());
    cluster.gateway.observe(outcomes.clone());
    let cast = query("SELECT CAST(id AS INT) FROM S3Object", "");
    let events = Events::of(client.send(cast).await);
    assert_eq!(events.last, "CastFailed");
    assert!(events.message.contains("record 6000"), "{}", events.message);
    assert_eq!(events.records.lines().count(), 60_000);
    until("the request is recorded", async || {
        !outcomes.0.lock().is_empty()
    })
    .await;
    assert_eq!(*outcomes.0.lock(), [(Some(400), Some(events.last))]);
    assert_eq!(metric(&cluster, "queries_total", "error"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_query_ends_when_its_client_leaves_or_stops_reading() {
    // 200 MB of output, which no socket buffers hold.
    let wide = format!("SELECT '{}' FROM S3Object", "x".repeat(1000));
    for (untaken, leaves) in [
        (Duration::from_secs(600), true),
        (Duration::from_millis(100), false),
    ] {
        let cluster = Cluster::with(|settings| settings.s3.body.untaken = untaken).await;
        let (cluster, client) = with_table(cluster, table(200_000)).await;
        let _connection = (!leaves).then_some(unread(&client, query(&wide, "")).await);
        let is_cancelled = async || metric(&cluster, "queries_total", "cancelled") == 1;
        until("the query is cancelled", is_cancelled).await;
        assert_eq!(metric(&cluster, "queries_active", ""), 0);
    }
}

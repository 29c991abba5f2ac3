use enfilade_meta::testing::{eventually, fast_forward, pace};
use enfilade_placement::{BlobId, ClusterId, Incarnation, Profile};
use enfilade_query::select::{CsvInput, CsvOutput, Input, Output};
use futures::FutureExt as _;
use tokio::net::TcpListener;

use super::*;
use crate::api::conformance::append_of;
use crate::api::read::FragmentRange;
use crate::api::{ShardAddress, ShardClient};
use crate::client::memory::MemoryNodes;
use crate::client::remote::Transport;
use crate::server::http::HttpServer;

const BLOB: BlobId = BlobId::new(1);
const UNIT: u32 = 64 << 10;

/// One node with a blob whose fragments all repeat the same text.
struct Stored {
    nodes: MemoryNodes,
    at: ShardAddress,
    unit: Bytes,
    stripes: u32,
}

impl Stored {
    async fn new(text: &str, stripes: u32) -> Self {
        pace();
        let nodes = MemoryNodes::new(ClusterId::new(9), Incarnation::new(1), 1, 1);
        let at = nodes.address(&nodes.volume(100, Profile::new(1, 1).unwrap()), 0);
        let unit: Bytes = text.bytes().cycle().take(UNIT as usize).collect();
        let append = append_of(at, BLOB, 0, &vec![unit.clone(); stripes as usize]);
        nodes.at(1).append(append).await.unwrap();
        Self {
            nodes,
            at,
            unit,
            stripes,
        }
    }

    fn node(&self) -> &Arc<StorageNode> {
        self.nodes.at(1).service()
    }

    fn request(&self, expression: &str) -> FilterRequest {
        let (input, output) = (CsvInput::default(), CsvOutput::default());
        let range = |stripe| FragmentRange {
            stripe,
            offset: 0,
            len: UNIT,
        };
        FilterRequest {
            at: self.at,
            blob: BLOB,
            ranges: (0..self.stripes).map(range).collect(),
            query: Request::new(expression, Input::Csv(input), Output::Csv(output)),
        }
    }

    /// A request that would run for over a minute on records of one character.
    fn expensive(&self) -> FilterRequest {
        let terms = ["UPPER(LOWER(_1)) = 'y'"; 150].join(" OR ");
        let mut request = self.request(&format!("SELECT * FROM S3Object WHERE {terms}"));
        request.ranges = vec![request.ranges[0]; 256];
        assert!(Plan::new(request.query.clone()).unwrap().is_splittable());
        request
    }

    fn free_cores(&self) -> usize {
        self.node().host.filters.cores.available_permits()
    }

    /// Checks that ordinary reads and appends succeed.
    async fn serves(&self) {
        let read = ReadRequest::get(self.at, BLOB, self.request("").ranges);
        let expected = vec![Ok(self.unit.clone()); self.stripes as usize];
        assert!(self.node().read(read).await.unwrap() == expected);
        let append = append_of(self.at, BlobId::new(2), 0, std::slice::from_ref(&self.unit));
        self.node().append(append).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn both_clients_return_results_for_intact_ranges_and_decline_the_others() {
    let stored = Stored::new("1,a\n2,b\n3,c\n", 3).await;
    let at = stored.at;
    assert!(
        stored
            .nodes
            .at(1)
            .corrupt(at.drive, at.volume, at.member, (BLOB, 1))
    );
    let mut request = stored.request("SELECT _2 FROM S3Object WHERE _1 = '2'");
    request.ranges[2] = FragmentRange {
        stripe: 2,
        offset: 5,
        len: 17,
    };
    request.ranges.push(FragmentRange {
        stripe: 3,
        offset: 0,
        len: UNIT,
    });

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = HttpServer::start(listener, Arc::clone(stored.node()), "secret").unwrap();
    let transport = Transport::new("secret", &Settings::default()).unwrap();
    let remote = transport.node(&server.address().to_string());
    let clients: [&dyn ShardClient; 2] = [&**stored.nodes.at(1), &remote];
    for client in clients {
        // A loaded machine may miss the time limit.
        let mut results = Vec::new();
        for _ in 0..10 {
            results = client.filter(request.clone()).await.unwrap_or_default();
            if results.iter().flatten().count() == 2 {
                break;
            }
        }
        let [Some(whole), None, Some(part), None] = &results[..] else {
            panic!("{results:?}")
        };
        assert_eq!(whole.len, UNIT);
        assert_eq!(whole.output, b"b\n".repeat(UNIT as usize / 12));
        assert_eq!(
            (part.len, &part.output[..], &part.tail[..]),
            (17, &b"b\n"[..], &b"3,"[..])
        );

        let large = format!("SELECT '{}' FROM S3Object", "x".repeat(70_000));
        for expression in ["SELECT FROM", large.as_str()] {
            let refused = client.filter(stored.request(expression)).await;
            assert!(
                matches!(refused, Err(ShardError::Invalid(_))),
                "{refused:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_result_that_would_be_larger_than_its_range_is_declined() {
    let stored = Stored::new("1,a\n", 1).await;
    fast_forward();
    let request = stored.request("SELECT _1, _2, _1 FROM S3Object");
    assert_eq!(stored.node().filter(request).await.unwrap().0, [None]);
    let request = stored.request("SELECT _1 FROM S3Object");
    assert!(stored.node().filter(request).await.unwrap().0[0].is_some());
}

#[tokio::test(start_paused = true)]
async fn an_expensive_query_stops_when_its_caller_leaves_or_its_time_is_up() {
    let stored = Stored::new("1\n", 64).await;
    let (cores, host) = (stored.free_cores(), &stored.node().host);
    fast_forward();
    for leaves in [true, false] {
        {
            let mut call = pin!(stored.node().filter(stored.expensive()));
            eventually(async || {
                assert!((&mut call).now_or_never().is_none());
                stored.free_cores() < cores
            })
            .await;
            // The paused clock does not advance by itself during the evaluation.
            stored.serves().await;
            if !leaves {
                tokio::time::advance(2 * TIME_MAX).await;
                assert_eq!(call.await.unwrap().0.last(), Some(&None));
            }
        }
        eventually(async || stored.free_cores() == cores && host.reads.leased() == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_queries_leave_most_memory_to_reads_and_are_refused_in_time() {
    let stored = Stored::new("1\n", 64).await;
    let (node, request) = (stored.node(), stored.request("SELECT * FROM S3Object"));
    let cores = u32::try_from(stored.free_cores()).unwrap();
    let _occupied = node.host.filters.cores.acquire_many(cores).await.unwrap();
    fast_forward();
    let calls = (0..100).map(|_| node.filter(request.clone()));
    let observe = async {
        tokio::time::sleep(TIME_MAX / 2).await;
        node.host.reads.leased()
    };
    let (results, leased) = tokio::join!(futures::future::join_all(calls), observe);
    assert!(
        (1..=Settings::default().node_reads.get() / 4).contains(&leased),
        "{leased}"
    );
    assert!(
        results
            .iter()
            .all(|result| matches!(result, Err(ShardError::Busy)))
    );
    assert_eq!(node.host.reads.leased(), 0);
}

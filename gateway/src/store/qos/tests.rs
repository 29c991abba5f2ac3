//! Gateways that share one metadata service, under paused time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::memory::MemoryMetadata;
use enfilade_meta::api::qos::QOS;
use enfilade_meta::api::qos::QosPolicy;
use enfilade_meta::api::root::{BootstrapParams, RootCommand};
use enfilade_meta::testing::{FaultyMetadata, TestClock};
use enfilade_placement::{ClusterId, EnclosureId, RequestId};
use futures::{FutureExt, StreamExt, future, stream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::pass::WAIT_MAX;
use super::*;
use crate::path::settings::ViewSettings;

const MIB: u64 = 1 << 20;
const CHUNK: u64 = 64 << 10;
const SECOND: Duration = Duration::from_secs(1);

struct Fixture {
    env: Env,
    metadata: Arc<FaultyMetadata>,
    gateways: [Arc<Qos>; 2],
    clients: JoinSet<()>,
    /// The cluster's only resource, which serves one chunk per millisecond in order of arrival.
    bottleneck: Arc<tokio::sync::Mutex<()>>,
}

impl Fixture {
    fn new(connections: usize) -> Self {
        let env = TestClock::at(0).env(1);
        let birth = BootstrapParams {
            cluster: ClusterId::new(3),
            profile: "2+1".parse().unwrap(),
            volume_target: 1 << 40,
            open_volumes: 1,
            replicas: vec![EnclosureId::new(1)],
        };
        let switched = Arc::new(FaultyMetadata::around(
            MemoryMetadata::born(birth, env.clone()),
            env.clone(),
        ));
        let metadata: Arc<dyn MetadataClient> = switched.clone();
        let gateways = [(); 2].map(|()| {
            let view = View::start(ViewSettings::default(), env.clone(), Arc::clone(&metadata));
            Qos::start(&env, &view, &metadata, connections, &Registry::new()).unwrap()
        });
        Self {
            env,
            metadata: switched,
            gateways,
            clients: JoinSet::new(),
            bottleneck: Arc::default(),
        }
    }

    /// Applies an edit, and waits until both gateways know it and each other.
    async fn edit(&self, edit: DocumentEdit) {
        let command = RootCommand::EditDocuments {
            edits: vec![edit],
            expected: None,
        };
        let request = RequestId::new(self.env.random.next_u128());
        self.metadata.root(request, command).await.unwrap().unwrap();
        sleep(3 * SECOND).await;
    }

    async fn set(&self, user: &str, policy: QosPolicy) {
        let key = Subject::User(user.to_owned()).key(QOS);
        self.edit(DocumentEdit::put(key, policy.body())).await;
    }

    fn pass(&self, user: &str) -> Pass {
        self.gateways[0].pass(Some(user), None).unwrap()
    }

    /// Starts clients that download objects of `chunks` without end. Returns their byte count.
    fn load(&mut self, user: &'static str, connections: [usize; 2], chunks: u64) -> Arc<AtomicU64> {
        let received = Arc::new(AtomicU64::new(0));
        let gateways = self.gateways.iter().zip(connections);
        for qos in gateways.flat_map(|(qos, count)| std::iter::repeat_n(qos, count)) {
            let (qos, received) = (Arc::clone(qos), Arc::clone(&received));
            let bottleneck = Arc::clone(&self.bottleneck);
            self.clients.spawn(async move {
                loop {
                    let pass = qos.pass(Some(user), None).unwrap();
                    pass.admit(0).await.unwrap();
                    pass.prepay(chunks * CHUNK).await.unwrap();
                    let source = stream::repeat(Arc::clone(&bottleneck)).take(chunks as usize);
                    let source = source.then(serve).boxed();
                    let mut body = pass.pace(Direction::Download, source, Some(chunks * CHUNK));
                    while let Some(chunk) = body.next().await {
                        received.fetch_add(chunk.unwrap().len() as u64, Ordering::Relaxed);
                    }
                }
            });
        }
        received
    }
}

async fn serve(bottleneck: Arc<tokio::sync::Mutex<()>>) -> Result<Bytes, ()> {
    static ZEROS: [u8; CHUNK as usize] = [0; CHUNK as usize];
    let _turn = bottleneck.lock().await;
    sleep(Duration::from_millis(1)).await;
    Ok(Bytes::from_static(&ZEROS))
}

/// The bytes per second of each counter over ten seconds, after six seconds.
async fn rates<const N: usize>(counters: [&Arc<AtomicU64>; N]) -> [f64; N] {
    sleep(6 * SECOND).await;
    for counter in counters {
        counter.store(0, Ordering::Relaxed);
    }
    sleep(10 * SECOND).await;
    counters.map(|counter| counter.load(Ordering::Relaxed) as f64 / 10.0)
}

fn bandwidth(limit: u64) -> QosPolicy {
    QosPolicy {
        bandwidth: Some(limit),
        ..QosPolicy::default()
    }
}

fn requests(limit: u64) -> QosPolicy {
    QosPolicy {
        requests: Some(limit),
        ..QosPolicy::default()
    }
}

fn share(percent: u8) -> QosPolicy {
    QosPolicy {
        share: Some(percent),
        ..QosPolicy::default()
    }
}

#[tokio::test(start_paused = true)]
async fn limits_hold_across_two_gateways() {
    for (policy, connections, chunks, expected) in [
        (bandwidth(4 * MIB), [16, 16], 1, 4 * MIB),
        (bandwidth(4 * MIB), [31, 1], 256, 4 * MIB),
        (bandwidth(4 * MIB), [0, 1], 16, 4 * MIB),
        (requests(50), [16, 16], 1, 50 * CHUNK),
        (requests(50), [32, 0], 1, 50 * CHUNK),
    ] {
        let mut fixture = Fixture::new(2048);
        fixture.set("a", policy).await;
        let [rate] = rates([&fixture.load("a", connections, chunks)]).await;
        let error = rate / expected as f64 - 1.0;
        assert!(error.abs() < 0.1, "{policy:?} {connections:?}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_tenant_keeps_its_share_beside_256_connections() {
    for (ours, theirs, chunks) in [([8, 8], [128, 128], 1), ([16, 0], [0, 256], 16)] {
        // The neighbour's connections begin together, at different points of a report's interval.
        for delay_ms in [0, 1, 70, 2190] {
            let mut fixture = Fixture::new(2048);
            fixture.set("a", share(50)).await;
            let ours = fixture.load("a", ours, chunks);
            sleep(Duration::from_millis(delay_ms)).await;
            let [ours, theirs] = rates([&ours, &fixture.load("b", theirs, chunks)]).await;
            let part = ours / (ours + theirs);
            assert!((0.45..0.7).contains(&part), "{chunks} {delay_ms}: {part}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_clients_with_a_share_delay_nobody() {
    let mut fixture = Fixture::new(2048);
    fixture.set("a", share(90)).await;
    let mut stalled = Vec::new();
    for direction in [Direction::Upload, Direction::Download] {
        let pass = fixture.pass("a");
        pass.admit(MIB).await.unwrap();
        let first = stream::iter([Ok::<_, ()>(Bytes::from_static(b"a"))]);
        let mut body = pass.pace(direction, first.chain(stream::pending()).boxed(), Some(MIB));
        body.next().await;
        if direction == Direction::Upload {
            assert!(body.next().now_or_never().is_none());
        }
        stalled.push(body);
    }
    let [rate] = rates([&fixture.load("b", [16, 0], 4)]).await;
    let tenants = fixture.gateways[0].shared.tenants.load_full().unwrap();
    assert!(rate > 0.0);
    assert_eq!(tenants.others.as_ref().unwrap().metrics.delay.get(), 0.0);
}

#[tokio::test(start_paused = true)]
async fn requests_are_delayed_before_they_are_refused() {
    let fixture = Fixture::new(400);
    fixture.set("a", requests(1)).await;
    let (began, fixture) = (Instant::now(), &fixture);
    let request = |_| async move { (fixture.pass("a").admit(0).await, began.elapsed()) };
    let outcomes = future::join_all((0..150).map(request)).await;
    let times = |wanted| {
        let found = outcomes.iter().filter(|(outcome, _)| *outcome == wanted);
        Vec::from_iter(found.map(|(_, time)| *time))
    };
    let (late, surplus) = (
        times(Err(Throttled::TooLong)),
        times(Err(Throttled::TooMany)),
    );
    // A quarter of the connections may wait, after the first request has passed.
    assert_eq!(surplus.len(), 49);
    assert!(!late.is_empty() && late.iter().all(|time| *time >= WAIT_MAX));
    let served = times(Ok(()));
    let early = served.iter().filter(|time| **time < WAIT_MAX).count();
    assert!((18..=24).contains(&early), "{early}");
    assert!(served.len() <= early + 2, "{served:?}");
    // The refused requests have used nothing.
    let began = Instant::now();
    fixture.pass("a").admit(0).await.unwrap();
    assert!(began.elapsed() < 3 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_body_announces_its_pauses_and_keeps_its_bytes() {
    let fixture = Fixture::new(2048);
    fixture.set("a", bandwidth(MIB)).await;
    let bytes = Bytes::from_iter((0..3 * MIB).map(|index| (index % 251) as u8));
    let source = stream::iter([Ok::<_, ()>(bytes.clone()), Err(())]).boxed();
    let (began, pass) = (Instant::now(), fixture.pass("a"));
    let mut chunks: Vec<_> = pass.pace(Direction::Upload, source, None).collect().await;
    assert_eq!(chunks.pop(), Some(Err(())));
    let chunks = Vec::from_iter(chunks.into_iter().flatten());
    assert!(chunks.iter().any(Bytes::is_empty) && chunks.concat() == bytes);
    assert!(began.elapsed() > 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn scanned_bytes_follow_the_bandwidth_limit() {
    let fixture = Fixture::new(2048);
    fixture.set("a", bandwidth(MIB)).await;
    let (began, pass) = (Instant::now(), fixture.pass("a"));
    pass.prepay(4 * MIB).await.unwrap();
    for _ in 0..4 {
        pass.charge(MIB).await;
    }
    let time = began.elapsed();
    assert!((3 * SECOND..9 * SECOND).contains(&time), "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn removing_a_policy_releases_its_waiters_and_all_state() {
    let fixture = Fixture::new(2048);
    assert!(fixture.pass("a").0.is_none());
    fixture.set("a", requests(1)).await;
    assert!(fixture.pass("b").0.is_none());
    let passes = Vec::from_iter((0..100).map(|_| fixture.pass("a")));
    let waiters = future::try_join_all(passes.iter().map(|pass| pass.admit(0)));
    let removal = DocumentEdit::delete(Subject::User("a".to_owned()).key(QOS));
    let (admitted, ()) = tokio::join!(waiters, fixture.edit(removal));
    admitted.unwrap();
    assert!(fixture.gateways[0].shared.tenants.load().is_none());
}

#[tokio::test(start_paused = true)]
async fn jobs_follow_their_policy() {
    let fixture = Fixture::new(2048);
    let qos = &fixture.gateways[0];
    assert_eq!(qos.job_share(), 25);
    let policy = QosPolicy {
        share: Some(10),
        ..bandwidth(MIB)
    };
    let edit = DocumentEdit::put(BuiltIn::Jobs.key(), policy.body());
    fixture.edit(edit).await;
    assert_eq!(qos.job_share(), 10);
    let began = Instant::now();
    qos.job_pass().step(30 * MIB).await;
    assert!((27..33).contains(&began.elapsed().as_secs()));
}

#[tokio::test(start_paused = true)]
async fn a_gateway_that_loses_contact_keeps_to_its_part_of_a_limit() {
    let mut fixture = Fixture::new(2048);
    fixture.set("a", bandwidth(4 * MIB)).await;
    let tenants = fixture.gateways[0].shared.tenants.load_full().unwrap();
    let bytes = enfilade_meta::api::qos::Resource::Bytes;
    let rate = || tenants.users["a"].gate(bytes).load().unwrap().0 / MIB as f64;
    assert_eq!(rate(), 2.0);
    fixture.load("a", [4, 0], 16);
    sleep(5 * SECOND).await;
    assert!(rate() > 3.5);
    fixture.metadata.set_silent(true);
    sleep(3 * SECOND).await;
    assert_eq!(rate(), 2.0);
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_policy_refuses_only_its_tenant_until_it_is_replaced() {
    let fixture = Fixture::new(100);
    let (qos, bucket) = (&fixture.gateways[0], BucketId::new(7));
    let key = Subject::User("a".to_owned()).key(QOS);
    fixture.edit(DocumentEdit::put(key, "{")).await;
    assert!(qos.pass(Some("a"), Some(bucket)).is_err());
    assert!(qos.pass(Some("b"), Some(bucket)).is_ok());
    assert!(qos.pass(None, None).is_ok());

    fixture.set("a", QosPolicy::default()).await;
    assert!(qos.pass(Some("a"), Some(bucket)).is_ok());
}

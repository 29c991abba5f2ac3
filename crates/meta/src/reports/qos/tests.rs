//! The control loop against a model: closed-loop clients, two gateways and one bottleneck.

use super::*;

const TICK: Duration = Duration::from_millis(250);

/// The work per second of a saturated cluster.
const CAPACITY: f64 = 1e9;

/// The connections of one tenant to one gateway.
#[derive(Clone)]
struct Load {
    tenant: &'static str,
    gateway: u128,
    resource: Resource,
    setting: u64,
    connections: f64,
    /// The part of their time in which the clients wait for the cluster.
    duty: f64,
    cap: Option<f64>,
    /// The connections that are not delayed by the gateway.
    active: f64,
    done: f64,
}

fn load(tenant: &'static str, share: u64, gateway: u128, connections: u32) -> Load {
    Load {
        tenant,
        gateway,
        resource: Resource::Work,
        setting: share,
        connections: connections.into(),
        duty: 1.0,
        cap: None,
        active: connections.into(),
        done: 0.0,
    }
}

struct Model {
    table: QosTable,
    loads: Vec<Load>,
    /// The concurrency at which the cluster delivers half of its capacity.
    knee: f64,
    term: u64,
    now: Duration,
    noise: u64,
}

impl Model {
    fn new(knee: f64, loads: &[Load]) -> Self {
        Self {
            table: QosTable::default(),
            loads: loads.to_vec(),
            knee,
            term: 1,
            now: Duration::ZERO,
            noise: 1,
        }
    }

    /// Runs for `seconds`, and returns each load's mean rate as a fraction of the capacity.
    fn run(&mut self, seconds: u32) -> Vec<f64> {
        self.loads.iter_mut().for_each(|load| load.done = 0.0);
        for _ in 0..seconds * 4 {
            self.tick();
        }
        let mean = |load: &Load| load.done / f64::from(seconds * 4) / CAPACITY;
        self.loads.iter().map(mean).collect()
    }

    fn tick(&mut self) {
        self.now += TICK;
        self.noise = self.noise * 48_271 % 0x7fff_ffff;
        let capacity = CAPACITY * (0.85 + 0.3 * (self.noise % 1000) as f64 / 1000.0);
        let mut speed = 0.0;
        for _ in 0..20 {
            let waiting: f64 = self.loads.iter().map(|load| load.active * load.duty).sum();
            speed = capacity / (waiting + self.knee);
            for load in &mut self.loads {
                let allowed = load
                    .cap
                    .map_or(f64::INFINITY, |cap| cap / speed / load.duty);
                load.active = load.connections.min(allowed);
            }
        }
        for gateway in [1, 2] {
            let loads = self.loads.iter_mut();
            let mut loads: Vec<_> = loads.filter(|load| load.gateway == gateway).collect();
            let demand = |load: &&mut Load| Demand {
                tenant: load.tenant.to_owned(),
                resource: load.resource,
                setting: load.setting,
                used: Milli::new(load.active * load.duty * speed),
                is_held: load.active < load.connections,
                busy: Milli::new(load.active * load.duty),
            };
            let report = DemandReport {
                gateway: GatewayId::new(gateway),
                demands: loads.iter().map(demand).collect(),
            };
            let rates = self.table.allot(&report, self.term, self.now).rates;
            for (load, rate) in loads.iter_mut().zip(rates) {
                load.done += load.active * load.duty * speed;
                load.cap = rate.map(Milli::get);
            }
        }
    }
}

fn part(rates: &[f64], index: usize) -> f64 {
    rates[index] / rates.iter().sum::<f64>()
}

#[test]
fn a_limit_holds_however_the_load_is_spread() {
    for connections in [[64, 64], [255, 1], [1, 0]] {
        let limited = |gateway: usize| Load {
            resource: Resource::Bytes,
            ..load("a", 10_000_000, gateway as u128 + 1, connections[gateway])
        };
        let mut model = Model::new(4.0, &[limited(0), limited(1)]);
        model.run(6);
        let total: f64 = model.run(10).iter().sum();
        assert!((total / 0.01 - 1.0).abs() < 0.1, "{connections:?}: {total}");
    }
}

#[test]
fn a_gateway_with_little_demand_leaves_the_rest_of_a_limit_to_the_other() {
    let limited = |gateway, connections, duty| Load {
        resource: Resource::Requests,
        duty,
        ..load("a", 100_000_000, gateway, connections)
    };
    let mut model = Model::new(4.0, &[limited(1, 64, 1.0), limited(2, 1, 0.05)]);
    model.run(6);
    let rates = model.run(10);
    assert!(rates[0] > 0.08, "{rates:?}");
    assert!((rates[0] + rates[1] - 0.1).abs() < 0.005, "{rates:?}");
}

#[test]
fn a_tenant_keeps_its_share_beside_256_connections() {
    for (share, knee) in [(20, 4.0), (50, 4.0), (50, 30.0), (80, 4.0)] {
        for neighbour in [[128, 128], [0, 256]] {
            let loads = [
                load("a", share, 1, 16),
                load("others", 0, 1, neighbour[0]),
                load("others", 0, 2, neighbour[1]),
            ];
            let mut model = Model::new(knee, &loads);
            model.run(5);
            for seconds in [10, 120] {
                let (rates, wanted) = (model.run(seconds), share as f64 / 100.0);
                let got = part(&rates, 0);
                assert!(got > wanted * 0.9, "{share} {knee} {seconds}: {rates:?}");
                assert!(got < wanted + 0.15, "{share} {knee} {seconds}: {rates:?}");
            }
        }
    }
}

#[test]
fn two_tenants_keep_their_shares_beside_each_other() {
    let loads = [
        load("a", 40, 1, 16),
        load("b", 30, 2, 128),
        load("others", 0, 2, 256),
    ];
    let mut model = Model::new(4.0, &loads);
    model.run(6);
    let rates = model.run(30);
    assert!(part(&rates, 0) > 0.36, "{rates:?}");
    assert!(part(&rates, 1) > 0.27, "{rates:?}");
    assert!(part(&rates, 2) > 0.15, "{rates:?}");
}

#[test]
fn a_tenant_with_slow_clients_holds_nobody_back() {
    let slow = Load {
        duty: 0.01,
        ..load("a", 80, 1, 16)
    };
    let mut model = Model::new(4.0, &[slow, load("others", 0, 2, 256)]);
    for _ in 0..100 {
        model.tick();
        assert_eq!(model.loads[1].cap, None);
    }
}

#[test]
fn a_share_that_its_tenant_cannot_use_goes_to_the_others() {
    // One connection under contention, and four without any.
    for (knee, ours, theirs) in [(16.0, 1, 256), (1000.0, 4, 4)] {
        let loads = [load("a", 80, 1, ours), load("others", 0, 2, theirs)];
        let alone = f64::from(theirs) / (f64::from(ours + theirs) + knee);
        let mut model = Model::new(knee, &loads);
        model.run(10);
        let rates = model.run(120);
        assert!(rates[1] > alone * 0.8, "{knee}: {rates:?} of {alone}");
    }
}

#[test]
fn caps_end_with_the_demand_and_return_under_a_new_leader() {
    let mut model = Model::new(4.0, &[load("a", 50, 1, 16), load("others", 0, 2, 256)]);
    model.run(10);
    model.term += 1;
    model.run(5);
    assert!(part(&model.run(10), 0) > 0.45);
    model.loads[0].connections = 0.0;
    model.run(3);
    assert_eq!(model.loads[1].cap, None);
}

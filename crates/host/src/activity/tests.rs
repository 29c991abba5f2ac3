//! The sketches against exact counts, and the bounds on their size.

use std::collections::BTreeMap;
use std::sync::Arc;

use enfilade_gateway::access::{AccessObserver as _, AccessRecord};
use enfilade_meta::env::Env;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::Activity;
use super::metrics::EXPORTED;
use super::sketch::{CAPACITY, COMPACT, KEPT};
use super::summary::Summary;
use super::usage::{Sample, Usage, Weights};
use super::window::{Names, SLICE_MS, SLICES_MAX, Window};
use crate::activity::model::{Order, RECENT_MAX, RecentQuery, Subject, TopQuery};

fn names(name: &str) -> Names<'_> {
    Names {
        user: name,
        bucket: Some(name),
        key: Some(""),
    }
}

fn sample(bytes_out: u64, latency_us: u64) -> Sample {
    Sample {
        status: 200,
        bytes_in: 0,
        bytes_out,
        latency_us,
    }
}

fn counts(summary: &Summary) -> Vec<(&str, u64)> {
    let names = summary.names.iter();
    let count = |usage: &Usage| usage.weights().requests;
    names.map(|(name, usage)| (&**name, count(usage))).collect()
}

/// A flood of distinct names, a skewed population, and one leader for each order.
fn draw(random: &mut StdRng) -> (String, Sample) {
    let small = sample(random.random_range(0..2000), random.random_range(0..9000));
    match random.random_range(0..1000) {
        0..2 => ("large".to_owned(), sample(1 << 24, 100)),
        2..4 => ("slow".to_owned(), sample(0, 5_000_000)),
        4..100 => ("busy".to_owned(), sample(0, 100)),
        100..400 => {
            let population = random.random_range(1..300);
            (format!("n{}", random.random_range(0..population)), small)
        }
        _ => (format!("flood{}", random.random::<u64>()), small),
    }
}

fn assert_within_error(summary: &Summary, exact: &BTreeMap<String, Usage>, seed: u64) {
    for (name, usage) in exact {
        let truth = usage.weights();
        let counted = summary
            .names
            .get(name)
            .map(Usage::weights)
            .unwrap_or_default();
        let upper = counted.plus(summary.error);
        assert_eq!(counted.max(truth), truth, "seed {seed}: {name} is too high");
        assert_eq!(upper.max(truth), upper, "seed {seed}: {name} is too low");
    }
}

#[test]
fn merged_sketches_stay_within_their_error_and_find_the_leader_of_each_order() {
    for seed in 0..8 {
        let mut random = StdRng::seed_from_u64(seed);
        let gateways: Vec<_> = (0..=seed % 3).map(|_| Window::new(0)).collect();
        let (mut exact, mut total) = (BTreeMap::<String, Usage>::new(), Usage::default());
        for now_ms in 0..25_000 {
            let (name, sample) = draw(&mut random);
            gateways[random.random_range(0..gateways.len())].record(now_ms, names(&name), sample);
            exact.entry(name).or_default().record(sample);
            total.record(sample);
        }
        let orders = [Order::Bytes, Order::Requests, Order::Latency];
        for (by, leader) in orders.into_iter().zip(["large", "busy", "slow"]) {
            let (mut whole, mut sent) = (Summary::default(), Summary::default());
            for gateway in &gateways {
                let mut summary = gateway.summary(25_000, Subject::Buckets, &TopQuery::default());
                whole.merge(&summary);
                summary.truncate(by, 20);
                let json = serde_json::to_string(&summary).unwrap();
                sent.merge(&serde_json::from_str(&json).unwrap());
            }
            let limit = Weights {
                requests: total.weights().requests / (KEPT as u64 + 1),
                bytes: total.weights().bytes / (KEPT as u64 + 1),
                latency_us_max: 9000,
            };
            assert!(whole.error.requests > 0, "seed {seed}: nothing was evicted");
            assert_eq!(whole.error.max(limit), limit, "seed {seed}");
            for summary in [whole, sent] {
                assert_within_error(&summary, &exact, seed);
                assert_eq!(summary.total, total, "seed {seed}");
                let top = summary.report(by, 5);
                assert_eq!(top.rows[0].name, leader, "seed {seed}");
                let listed: u64 = top.rows.iter().map(|row| row.usage.requests).sum();
                assert_eq!(listed + top.other.requests, 25_000, "seed {seed}");
            }
        }
    }
}

#[test]
fn a_percentile_is_at_most_a_quarter_too_high() {
    let mut random = StdRng::seed_from_u64(1);
    for bits in 1..29 {
        let mut latencies: Vec<u64> = (0..500)
            .map(|_| random.random_range(0..1 << bits))
            .collect();
        let mut usage = Usage::default();
        latencies
            .iter()
            .for_each(|one| usage.record(sample(0, *one)));
        latencies.sort_unstable();
        for percent in [1, 50, 99, 100] {
            let truth = latencies[percent * 5 - 1];
            let found = usage.percentile_us(percent as u64);
            let allowed = truth..=truth + (truth / 4).max(16);
            assert!(allowed.contains(&found), "{found} for {truth}");
        }
    }
    let mut usage = Usage::default();
    assert_eq!(usage.percentile_us(99), 0);
    usage.record(sample(u64::MAX, u64::MAX));
    assert_eq!(usage.percentile_us(99), u64::MAX);
}

#[test]
fn distinct_names_do_not_grow_the_window() {
    let window = Window::new(0);
    let limit = 5 * (SLICES_MAX as usize * COMPACT + CAPACITY);
    for slice in 0..2 * SLICES_MAX {
        for index in 0..CAPACITY as u64 + 150 {
            let name = format!("{slice}-{index}");
            window.record(slice * SLICE_MS, names(&name), sample(index, 1000 - index));
        }
        assert!(window.names() <= limit, "slice {slice}");
    }
    window.record(4 * SLICES_MAX * SLICE_MS, names("last"), sample(0, 0));
    assert_eq!(window.names(), 5);
}

#[test]
fn requests_leave_the_window_even_if_no_others_arrive() {
    let window = Window::new(1000);
    window.record(5000, names("old"), sample(0, 0));
    window.record(65_000, names("new"), sample(0, 0));
    for (now_ms, window_seconds, covered_ms, expected) in [
        (69_000, 60, 68_000, &[("new", 1), ("old", 1)][..]),
        (71_000, 60, 61_000, &[("new", 1)]),
        (131_000, 60, 61_000, &[]),
        (131_000, u64::MAX, 130_000, &[("new", 1), ("old", 1)]),
    ] {
        let query = TopQuery {
            window_seconds,
            ..TopQuery::default()
        };
        let summary = window.summary(now_ms, Subject::Users, &query);
        assert_eq!(counts(&summary), expected, "{now_ms}");
        assert_eq!(summary.covered_ms, covered_ms);
    }
}

#[test]
fn a_bucket_selects_its_own_users_and_prefixes() {
    let window = Window::new(0);
    let long = format!("x/{}/y", "é".repeat(100));
    for (user, bucket, key) in [
        ("role/a", "logs", "x/y/z/1"),
        ("role/a", "logs", long.as_str()),
        ("b", "logs", "top"),
        ("c", "logs2", "x/1"),
    ] {
        let (bucket, key) = (Some(bucket), Some(key));
        window.record(0, Names { user, bucket, key }, sample(0, 0));
    }
    let deep = [("logs/", 1), ("logs/x/", 1), ("logs/x/y/", 1)];
    for (subject, depth, expected) in [
        (Subject::Prefixes, 2, &deep[..]),
        (Subject::Prefixes, 1, &[("logs/", 1), ("logs/x/", 2)]),
        (Subject::Users, 2, &[("b", 1), ("role/a", 2)]),
        (Subject::Buckets, 2, &[("logs", 3)]),
    ] {
        let query = TopQuery {
            bucket: Some("logs".to_owned()),
            depth,
            ..TopQuery::default()
        };
        let summary = window.summary(0, subject, &query);
        assert_eq!(counts(&summary), expected);
        assert_eq!(summary.total.weights().requests, 3);
    }
}

fn observe(activity: &Activity, bucket: &str, key: &str, status: u16, code: Option<&str>) {
    let mut record = AccessRecord::default();
    record.bucket = Some(bucket.to_owned());
    record.key = Some(key.to_owned());
    record.status = Some(status);
    record.error = code.map(str::to_owned);
    activity.observe(&Arc::new(record));
}

#[test]
fn names_that_a_client_without_permissions_invents_are_not_ranked() {
    let activity = Activity::new(Env::real().clock);
    observe(&activity, "real", "a/1", 200, None);
    for index in 0..1000 {
        let name = format!("invented{index}");
        observe(&activity, &name, "a/1", 404, Some("NoSuchBucket"));
        observe(&activity, &name, "a/1", 403, Some("AccessDenied"));
        observe(
            &activity,
            "real",
            &format!("{name}/1"),
            404,
            Some("NoSuchKey"),
        );
    }
    for (bucket, operation, status) in [("real", "Preflight", 200), ("invented", "Unknown", 501)] {
        let mut record = AccessRecord::default();
        record.caller = (status == 501).then(enfilade_iam::Caller::root);
        record.operation = operation;
        record.bucket = Some(bucket.to_owned());
        record.key = Some("invented/1".to_owned());
        record.status = Some(status);
        activity.observe(&Arc::new(record));
    }
    for (subject, expected) in [
        (Subject::Buckets, ("real", 1002)),
        (Subject::Prefixes, ("real/a/", 1)),
    ] {
        let summary = activity.summary(subject, &TopQuery::default());
        assert_eq!(counts(&summary), [expected]);
        assert_eq!(summary.error, Weights::default());
        assert_eq!(summary.total.weights().requests, 3003);
    }
}

#[test]
fn recent_requests_and_exported_series_are_bounded() {
    let activity = Activity::new(Env::real().clock);
    observe(&activity, "failed", "", 500, Some("InternalError"));
    for index in 0..300 {
        observe(&activity, &format!("b{index}"), "secret/1", 200, None);
    }
    let list = |errors_only| {
        let query = RecentQuery {
            limit: usize::MAX,
            errors_only,
            ..RecentQuery::default()
        };
        let requests = activity.recent.list(&query, "");
        (requests.len(), requests[0].bucket.clone())
    };
    assert_eq!(list(false), (RECENT_MAX, "b299".to_owned()));
    assert_eq!(list(true), (1, "failed".to_owned()));
    for (name_users, user_series) in [(false, 1), (true, 2)] {
        let families = activity.metrics(name_users).unwrap();
        assert_eq!(families[0].get_metric().len(), EXPORTED + 1 + user_series);
        assert!(!format!("{families:?}").contains("secret"));
    }
}

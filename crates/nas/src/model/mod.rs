//! The model test: a volume on a disk, a bucket and a clock in memory, on one thread.
//!
//! Each call of one of those traits is a step, at which the server may crash, a request may fail,
//! or a client may change a file. Some tests try each fault at every step of a transition. Another
//! takes random walks; `NAS_SEEDS=FIRST..END` chooses them.

mod bucket;
mod check;
mod clients;
mod examples;
mod filesystem;
mod server;
mod sites;
mod working_set;
pub(crate) mod world;

use std::time::Duration;

use anyhow::{Context as _, Result};

use self::bucket::Role;
use self::clients::{ACTIONS, Action};
use self::server::Event::{self, *};
use self::server::Server;
use self::world::{Crash, Fault};
use crate::bug::{Bug, INJECTED};
use crate::config::{Config, Discovery, Settings};

const KEEP: Duration = Duration::from_secs(2 * 3600);

const SCANNER: u32 = 34;

const CRASHES: [Crash; 4] = [
    Crash::Kill,
    Crash::KeepsNames,
    Crash::KeepsData,
    Crash::Mixed,
];

const FAULTS: [Fault; 8] = [
    Fault::Crash(Crash::Kill),
    Fault::Crash(Crash::KeepsNames),
    Fault::Crash(Crash::KeepsData),
    Fault::Crash(Crash::Mixed),
    Fault::Refusal,
    Fault::LostResponse,
    Fault::Writer,
    Fault::Client,
];

pub(crate) fn config() -> Config {
    Config {
        bucket: "media".to_owned(),
        id: 7,
        epoch: 0,
        read_only: false,
        follows: false,
        restoring: false,
        s3: String::new(),
        admin: String::new(),
        discovery: Discovery::Off,
        ca_cert: None,
        authorities: String::new(),
        user: String::new(),
        access_key: String::new(),
        secret_key: String::new(),
    }
}

fn settings() -> Settings {
    Settings {
        high: 85,
        low: 70,
        idle: Duration::from_secs(60),
        max_delay: Duration::from_secs(300),
        clone_max: 1 << 20,
        migrate_after: None,
        catalog_interval: Duration::from_secs(3600),
        keep_deleted: KEEP,
        delete_foreign: false,
        metrics: None,
        protect_mount_point: false,
        with_uuid: false,
        scanners: vec![SCANNER],
        audit_log: None,
        apple_double: true,
        narrow_modes: false,
    }
}

/// Strikes the last of `events` at each of its steps in turn, with each fault.
fn strike_every_step(events: &[Event]) -> Result<()> {
    let (last, before) = events.split_last().unwrap();
    for (seed, fault) in (0..).zip(FAULTS) {
        for step in 0.. {
            let mut server = Server::start(seed);
            let mut trial = || {
                for event in before {
                    server.run(*event, None)?;
                }
                let has_struck = server.run(*last, Some((fault, step)))?;
                server.run(Restart(CRASHES[step % 3]), None)?;
                server.settle().map(|()| has_struck)
            };
            if !trial().with_context(|| format!("{fault:?} at step {step} of {last:?}"))? {
                assert!(step > 0, "{fault:?} never strikes {last:?}");
                break;
            }
        }
    }
    Ok(())
}

/// Random events, of which a third get a fault.
fn walk(seed: u64) -> Result<()> {
    let mut server = Server::start(seed);
    let mut past = Vec::new();
    let world = std::sync::Arc::clone(&server.clients.world);
    let own = [
        Upload, Migrate, Recall, Reread, Import, Catalog, Sync, Expire, Collect, Recover,
    ];
    for _ in 0..80 {
        let event = match world.below(40) {
            0 => Restore,
            1..=3 => Restart(CRASHES[world.below(CRASHES.len())]),
            4..=6 => Wait(KEEP / 4 * (1 + world.below(5) as u32)),
            7..=17 => Client(ACTIONS[world.below(ACTIONS.len())]),
            _ => own[world.below(own.len())],
        };
        let step = world.below(1 << world.below(9));
        let fault = FAULTS
            .get(world.below(3 * FAULTS.len()))
            .map(|it| (*it, step));
        past.push((event, fault));
        let ran = server.run(event, fault);
        ran.with_context(|| format!("seed {seed}, after {past:?}"))?;
    }
    let ended = server.settle().and_then(|()| server.wind_up());
    ended.with_context(|| format!("seed {seed}, at the end of {past:?}"))
}

const CREATE: Event = Client(Action::Create);
const SAVE: Event = Client(Action::Save);
const UPLOAD: &[Event] = &[CREATE, Sync, SAVE, Upload];
const RECALL: &[Event] = &[CREATE, Upload, Migrate, Recall];

#[test]
fn an_upload_survives_each_fault_at_each_step() {
    strike_every_step(UPLOAD).unwrap();
}

#[test]
fn a_migration_survives_each_fault_at_each_step() {
    strike_every_step(&[CREATE, Upload, Migrate]).unwrap();
}

#[test]
fn a_recall_survives_each_fault_at_each_step() {
    strike_every_step(RECALL).unwrap();
}

#[test]
fn a_displacing_recall_survives_each_fault_at_each_step() {
    strike_every_step(&[CREATE, Upload, Migrate, CREATE, CREATE, Reread]).unwrap();
}

#[test]
fn an_import_survives_each_fault_at_each_step() {
    strike_every_step(&[CREATE, Upload, Client(Action::Replace), Import]).unwrap();
}

#[test]
fn a_catalog_survives_each_fault_at_each_step() {
    strike_every_step(&[CREATE, Upload, SAVE, Catalog]).unwrap();
}

#[test]
fn an_expiry_survives_each_fault_at_each_step() {
    strike_every_step(&[
        CREATE,
        Upload,
        SAVE,
        Upload,
        Expire,
        Wait(KEEP),
        Catalog,
        Expire,
    ])
    .unwrap();
}

#[test]
fn a_recovery_survives_each_fault_at_each_step() {
    strike_every_step(&[CREATE, Sync, Recover]).unwrap();
}

#[test]
fn a_restore_survives_each_fault_at_each_step() {
    strike_every_step(&[CREATE, Sync, SAVE, Upload, Restore]).unwrap();
}

/// Deletes one of two files that share a version, and lets that expire. The seed chooses which.
fn delete_a_copy(seed: u64) -> Result<()> {
    let mut server = Server::start(seed);
    let events = [
        CREATE,
        Sync,
        Recover,
        Client(Action::Delete),
        Collect,
        Wait(KEEP),
    ];
    let mut events = events
        .into_iter()
        .chain([Catalog, Catalog, Catalog, Collect]);
    events.try_for_each(|event| server.run(event, None).map(drop))
}

#[test]
fn a_version_outlives_either_file_that_shares_it() {
    (0..8).try_for_each(delete_a_copy).unwrap();
}

#[test]
fn random_walks_lose_nothing() {
    let seeds = std::env::var("NAS_SEEDS").unwrap_or("0..40".to_owned());
    let (first, end) = seeds.split_once("..").expect("NAS_SEEDS is FIRST..END");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        walk(seed).unwrap();
        sites::walk(seed).unwrap();
    }
}

#[test]
fn the_model_catches_each_injected_bug() {
    for (bug, symptoms) in [
        (Bug::FreesBeforeUploadIsConfirmed, &["freed before"][..]),
        (Bug::IgnoresWriter, &["differs from its object"]),
        (Bug::WritesBeforeMarkIsDurable, &["differs from its object"]),
        (Bug::RecallsWithoutSync, &["differs from its object"]),
        (
            Bug::ImportsWithoutSync,
            &["is missing", "wrong content", "not appeared"],
        ),
        (Bug::ForgetsSharers, &["expired early", "is gone"]),
        (Bug::IgnoresCatalogs, &["a catalog lists", "has no version"]),
        (Bug::OpensBeforeClosing, &["is exposed"]),
        (Bug::TrustsForeignIds, &["differs from the writer"]),
    ] {
        INJECTED.set(Some(bug));
        let error = match bug {
            // These show at few steps.
            Bug::IgnoresWriter => strike_every_step(UPLOAD).err(),
            Bug::RecallsWithoutSync => strike_every_step(RECALL).err(),
            Bug::OpensBeforeClosing => sites::strike_an_update(Role::Follower).err(),
            Bug::TrustsForeignIds => (0..8).try_for_each(sites::walk).err(),
            Bug::ForgetsSharers => (0..8).try_for_each(delete_a_copy).err(),
            _ => (0..200).find_map(|seed| walk(seed).err()),
        };
        let error = error.unwrap_or_else(|| panic!("{bug:?} is not caught"));
        let cause = error.root_cause().to_string();
        assert!(
            symptoms.iter().any(|it| cause.contains(it)),
            "{bug:?}: {error:#}"
        );
    }
}

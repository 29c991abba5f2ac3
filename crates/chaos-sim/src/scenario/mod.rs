//! The course of a run: set-up, rounds of load and faults, and then the checks.

mod attributes;
mod audit;
mod budget;
mod disaster;
mod drills;
mod endure;
mod faults;
mod fragments;
mod key_limits;
mod leaders;
mod live_import;
mod model;
mod nas;
mod old_metadata;
mod operator;
mod pauses;
mod ranges;
mod recovery;
mod retention;
mod rewrites;
mod security;
mod settle;
mod setup;
mod transfers;
mod undo;
mod widening;
mod workload;

use std::cell::{Cell, RefCell, RefMut};
use std::fmt::Display;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use chaos_check::history::History;
use chaos_check::tier::Tier;
use enfilade_host::credentials::Token;
use enfilade_meta::env::Env;
use enfilade_meta::testing::simulation::IS_HASTY;
use futures::future::try_join5;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use self::live_import::LiveImport;
pub(crate) use self::model::EXPIRY;
use self::model::Model;
use self::operator::Agenda;
use crate::client::Admin;
use crate::plan::{BY_CHANCE, Item, Plan};
use crate::world::{Host, World, machine, trace};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// A jump that outlasts the grace period of garbage, and the wait before a rebuild.
const GRACE: Duration = Duration::from_secs(11 * 60);

/// The clients that work at once.
const CLIENTS: u32 = 6;

/// The hosts of the first cluster that serve S3.
const GATEWAYS: [Host; 3] = [Host::GATEWAY, Host(1), Host(2)];

/// The admin API of the first cluster.
const ADMIN: Admin = Admin(Host::GATEWAY);

/// The names of the tiers.
const TIERS: [&str; 2] = ["COLD", "DEEP"];

/// A wait polls for so many seconds, jumps over idle time, and so on, until its deadline.
const WAITS: [(u32, Duration); 10] = [
    (6, GRACE),
    (8, GRACE),
    (12, HOUR),
    (20, GRACE),
    (70, HOUR),
    (70, Duration::from_secs(25 * 3600)),
    (20, Duration::from_secs(49 * 3600)),
    (20, Duration::from_secs(31 * 86_400)),
    (70, GRACE),
    (140, GRACE),
];

/// The deadline of work that waits for a grace period, a retry or an hourly pass.
const PROMPT: Duration = Duration::from_secs(3 * 3600);

/// The deadline of work that waits for a daily pass, or for orphans to be two days old.
const SLOW: Duration = Duration::from_secs(4 * 86_400);

/// The deadline of garbage that only the reference check finds (PROTOCOLS 20).
const MONTHLY: Duration = Duration::from_secs(35 * 86_400);

/// The state of a run, which all its tasks share.
pub(crate) struct Scenario {
    world: Rc<World>,
    plan: Plan,
    history: Rc<History>,
    dice: RefCell<StdRng>,
    token: Token,
    /// The hosts of the first cluster's enclosures.
    enclosures: RefCell<Vec<Host>>,
    /// As [`TIERS`].
    tiers: Vec<Tier>,
    model: RefCell<Model>,
    agenda: RefCell<Agenda>,
    import: RefCell<LiveImport>,
    /// The expiry of the key with limits.
    key_expiry: Cell<Option<SystemTime>>,
    /// Whether clients and faults are at work.
    is_disturbed: Cell<bool>,
    /// Whether clients work beside a drill.
    has_traffic: Cell<bool>,
}

impl Scenario {
    /// Runs a plan. The history is checked afterwards.
    pub(crate) async fn play(world: Rc<World>, plan: Plan, history: Rc<History>) -> Result<()> {
        let scenario = Self {
            world,
            history,
            dice: RefCell::new(StdRng::seed_from_u64(!plan.seed)),
            token: Token::generate(&Env::real()),
            enclosures: RefCell::new((1..=plan.enclosures).map(Host).collect()),
            tiers: setup::start_tiers(&plan).await?,
            model: RefCell::default(),
            agenda: RefCell::new(Agenda::of(&plan)),
            import: RefCell::default(),
            key_expiry: Cell::new(None),
            is_disturbed: Cell::new(false),
            has_traffic: Cell::new(false),
            plan,
        };
        scenario.set_up().await?;
        let rounds = match scenario.plan.is_long {
            true => 6,
            false if scenario.plan.has(Item::SmallDrives) => 2,
            false if scenario.plan.has(Item::LiveImport) => 2,
            false => scenario.pick(&[1, 1, 2]),
        };
        for _ in 0..rounds {
            scenario.round().await?;
        }
        scenario.conclude().await
    }

    /// Clients, the operator and faults work at once. Then time passes.
    async fn round(&self) -> Result<()> {
        self.say("a round begins");
        self.is_disturbed.set(true);
        let end = Instant::now() + self.between(10 * SECOND..20 * SECOND);
        let clients = self.work_all(&GATEWAYS, end);
        let (import, key) = (self.follow_source(end), self.use_limited_key(end));
        try_join5(clients, self.operate(end), self.disturb(end), import, key).await?;
        IS_HASTY.set(false);
        self.is_disturbed.set(false);
        let idle = match self.plan.is_long {
            true => 15 * DAY + self.between(HOUR..DAY),
            false => self.pick(&[GRACE, GRACE, 2 * HOUR, 3 * DAY]),
        };
        self.pass(idle).await;
        Ok(())
    }

    async fn conclude(&self) -> Result<()> {
        self.end_faults().await;
        self.say("the faults end");
        if self.chance(80) {
            self.world.calm().await;
        }
        self.settle().await?;
        self.finish_import().await?;
        self.check_widened().await?;
        self.check_fragments().await?;
        self.write_over_corrupt_links().await?;
        self.lose_second_drive().await?;
        self.drain_during_bad_reads().await?;
        self.repair_during_bad_downloads().await?;
        self.endure().await?;
        self.drill().await?;
        self.check_quota().await?;
        self.replace_old_version().await?;
        self.outlive_limited_key().await?;
        self.audit(Host::GATEWAY).await?;
        self.check_replicas().await?;
        self.fail_over().await?;
        self.reveal_bad_sectors().await?;
        self.restore().await?;
        self.restore_under_fire().await?;
        self.check_redundancy().await?;
        let owner = self.recover().await?;
        self.empty(owner).await?;
        let mut missed = self.plan.among(&Item::ALL);
        missed.retain(|item| !BY_CHANCE.contains(item) && !trace::has_occurred(*item));
        ensure!(
            missed.is_empty(),
            "the planned items {missed:?} never occurred"
        );
        Ok(())
    }

    /// Records an event in the trace and in the history.
    fn say(&self, what: impl Display) {
        trace::note(&what);
        self.history.fault(&what.to_string());
    }

    /// Records an action or a fault as it occurs.
    fn occur(&self, item: Item, what: impl Display) {
        trace::mark(item);
        self.say(format_args!("{item:?}: {what}"));
    }

    fn dice(&self) -> RefMut<'_, StdRng> {
        self.dice.borrow_mut()
    }

    fn chance(&self, percent: u32) -> bool {
        self.dice().random_ratio(percent, 100)
    }

    fn between(&self, range: Range<Duration>) -> Duration {
        Duration::from_millis(self.dice().random_range(range).as_millis() as u64)
    }

    fn pick<T: Clone>(&self, all: &[T]) -> T {
        all.choose(&mut *self.dice()).expect("a choice").clone()
    }

    /// The hosts of the first cluster.
    fn hosts(&self) -> Vec<Host> {
        [&self.enclosures.borrow()[..], &[Host::GATEWAY]].concat()
    }

    /// Jumps over at least [`GRACE`] of idle time.
    ///
    /// The requests that a long jump wakes miss their deadline of 10 minutes (PROTOCOLS 2). Two
    /// short jumps at the end wake the periodic workers again.
    async fn idle(&self, time: Duration) {
        while self.has_traffic.get() {
            sleep(SECOND).await;
        }
        for jump in [time.saturating_sub(GRACE), GRACE / 2, GRACE / 2] {
            if !jump.is_zero() {
                self.world.jump(jump).await;
                sleep(SECOND).await;
            }
        }
    }

    /// Waits until `check` passes, for [`PROMPT`].
    async fn until<T>(&self, what: &str, check: impl AsyncFn() -> Result<T>) -> Result<T> {
        self.until_by(PROMPT, what, check).await
    }

    /// Waits until `check` passes, or fails with its last error.
    async fn until_by<T>(
        &self,
        deadline: Duration,
        what: &str,
        check: impl AsyncFn() -> Result<T>,
    ) -> Result<T> {
        trace::note(format_args!("waiting until {what}"));
        let mut jumped = Duration::ZERO;
        for (seconds, jump) in WAITS {
            match self.within(seconds, &check).await {
                Ok(found) => return Ok(found),
                Err(error) => trace::note(format_args!("not yet: {error:#}")),
            }
            if jumped + jump <= deadline {
                jumped += jump;
                self.idle(jump).await;
            }
        }
        // With short pages, a long queue outlasts the polls. It is followed while it moves, for a
        // whole hour, because no work is done while time jumps.
        let minutes = match self.plan.has(Item::ShortPages) {
            true => 60,
            false => ((deadline - jumped).as_secs() / 60).min(60),
        };
        let mut last = self.within(60, &check).await;
        for _ in 1..minutes {
            let Some(before) = last.as_ref().err().map(|error| format!("{error:#}")) else {
                break;
            };
            last = self.within(60, &check).await;
            if matches!(&last, Err(error) if format!("{error:#}") == before) {
                break;
            }
        }
        let deadline = humantime::format_duration(deadline);
        last.with_context(|| format!("it does not happen within {deadline} that {what}"))
    }

    /// Polls until `check` passes, for some seconds of the processes' time.
    async fn within<T>(&self, seconds: u32, check: impl AsyncFn() -> Result<T>) -> Result<T> {
        let (end, mut pause) = (machine::elapsed() + seconds * SECOND, 1);
        loop {
            let result = check().await;
            if result.is_ok() || machine::elapsed() >= end {
                return result;
            }
            self.wait(pause).await;
            pause = (pause + 1).min(5);
        }
    }

    /// Lets seconds pass in which no client works.
    async fn wait(&self, seconds: u32) {
        for _ in 0..seconds {
            match self.is_disturbed.get() || self.has_traffic.get() {
                true => sleep(SECOND).await,
                false => self.world.hurry().await,
            }
        }
    }
}

//! The faults. They overlap freely, but at most m drives ever lose data, and one metadata replica.

use std::time::Duration;

use anyhow::Result;
use chaos_check::tier::Fault;
use enfilade_cluster::simulation as metadata;
use enfilade_meta::testing::simulation::{ATTEMPTS, IS_HASTY};
use enfilade_storage_node::drive::DriveError;
use enfilade_storage_node::drive::memory::Action;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rand::RngExt;
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, sleep, sleep_until};

use super::{GATEWAYS, GRACE, MINUTE, SECOND, Scenario, TIERS};
use crate::plan::Item;
use crate::world::drive::SimDrive;
use crate::world::network::{Noise, Stall};
use crate::world::{Host, machine, trace};

const FAULTS: [Item; 22] = [
    Item::PowerCut,
    Item::Restart,
    Item::LostReplies,
    Item::LateReplies,
    Item::OneWayPartition,
    Item::CorruptDrive,
    Item::BadReads,
    Item::Rollback,
    Item::HungDrive,
    Item::FullDrive,
    Item::LostDrive,
    Item::FailedWrites,
    Item::LostAnswers,
    Item::CorruptLinks,
    Item::FailedCommands,
    Item::EarlyOrphans,
    Item::LostMetadata,
    Item::ClockJump,
    Item::WrongClock,
    Item::TierFails,
    Item::TierThrottles,
    Item::TierLies,
];

/// A place in the header of a log's first record. Random places are nearly all in payloads.
const FIRST_HEADER: u64 = 4096 + 40;

impl Scenario {
    /// Begins faults until `end`, and returns when the last is over. Every planned fault begins
    /// once before any is repeated.
    pub(super) async fn disturb(&self, end: Instant) -> Result<()> {
        let faults = self.plan.among(&FAULTS);
        let mut unused = faults.clone();
        unused.shuffle(&mut *self.dice());
        let mut running = FuturesUnordered::new();
        let mut next = Instant::now() + self.between(SECOND..3 * SECOND);
        loop {
            tokio::select! {
                biased;
                Some(result) = running.next() => result?,
                () = sleep_until(next), if next < end && !faults.is_empty() => {
                    let fault = unused.pop().unwrap_or_else(|| self.pick(&faults));
                    running.push(self.inject(fault));
                    // Leaves time for the unused ones.
                    let longest = (end - next) / (unused.len() as u32 + 1);
                    next += self.between(SECOND / 2..5 * SECOND).min(longest);
                }
                else => return Ok(()),
            }
        }
    }

    /// Lets idle time pass, perhaps with an enclosure down for long enough to be marked out.
    pub(super) async fn pass(&self, idle: Duration) {
        if !self.plan.has(Item::LongOutage)
            || (trace::has_occurred(Item::LongOutage) && self.chance(40))
        {
            self.idle(idle).await;
            return self.wait(6).await;
        }
        let host = self.enclosure();
        self.occur(Item::LongOutage, host);
        self.world.power_off(host).await;
        self.wait(15).await;
        self.idle(idle.max(GRACE)).await;
        self.wait(self.pick(&[3, 10, 20])).await;
        self.world.start(host).await;
    }

    fn enclosure(&self) -> Host {
        self.pick(&self.enclosures.borrow())
    }

    pub(super) fn drives(&self) -> Vec<SimDrive> {
        let hosts = self.enclosures.borrow();
        hosts
            .iter()
            .flat_map(|host| self.world.process(*host).drives.clone())
            .collect()
    }

    /// One of the m drives that may lose data.
    fn victim(&self) -> SimDrive {
        let victims = &mut self.agenda.borrow_mut().victims;
        if victims.len() < self.plan.profile.1.into() {
            victims.push(self.pick(&self.drives()));
        }
        self.pick(victims)
    }

    async fn inject(&self, fault: Item) -> Result<()> {
        let (host, time) = (
            self.pick(&self.hosts()),
            self.between(SECOND / 5..8 * SECOND),
        );
        match fault {
            Item::PowerCut => self.cut_power(host, time).await,
            Item::Restart => {
                let is_killed = self.chance(60);
                self.occur(fault, format_args!("{host}, killed: {is_killed}"));
                if !is_killed {
                    self.world.stop(host).await;
                }
                self.world.start(host).await;
            }
            Item::LostReplies | Item::LateReplies | Item::OneWayPartition => {
                self.stall(fault, host, time).await;
            }
            Item::LostAnswers => self.lose_answers(time / 4).await,
            Item::CorruptLinks => {
                self.occur(fault, format_args!("for {time:?}"));
                let _noise = Noise::new();
                sleep(time).await;
            }
            Item::FailedCommands => {
                self.occur(fault, "every third command to root, until the faults end");
                ATTEMPTS.set(ATTEMPTS.get().or(Some(0)));
            }
            Item::EarlyOrphans => {
                self.occur(
                    fault,
                    "uncommitted blobs are orphans at once, for this round",
                );
                IS_HASTY.set(true);
            }
            Item::LostMetadata => self.lose_metadata().await?,
            Item::BadReads => self.misread(time).await,
            Item::Rollback => self.roll_back(time).await?,
            Item::WrongClock => self.misdate(time).await,
            Item::ClockJump if self.chance(30) => {
                self.occur(fault, "all hosts are suspended");
                self.world.jump(self.between(SECOND..MINUTE)).await;
            }
            Item::ClockJump => {
                let seconds = self.dice().random_range(-300..300);
                self.occur(fault, format_args!("{host} by {seconds} s for {time:?}"));
                machine::skew(host, seconds);
                sleep(time).await;
                machine::skew(host, 0);
            }
            Item::TierFails | Item::TierThrottles | Item::TierLies => {
                self.upset_tier(fault, time).await
            }
            _ => self.damage_drive(fault, time).await,
        }
        Ok(())
    }

    async fn cut_power(&self, host: Host, time: Duration) {
        let hosts = if self.chance(15) {
            self.hosts()
        } else {
            vec![host]
        };
        self.occur(Item::PowerCut, format_args!("{hosts:?} for {time:?}"));
        futures::future::join_all(hosts.iter().map(|host| self.world.power_off(*host))).await;
        sleep(time).await;
        for host in hosts {
            self.world.start(host).await;
        }
    }

    /// Holds back what a host sends to all others or to some, or what they send to it.
    async fn stall(&self, fault: Item, host: Host, time: Duration) {
        let mut others = [self.hosts(), vec![Host::OPERATOR, Host::SECOND]].concat();
        let to_all = self.chance(50);
        others.retain(|other| *other != host && (to_all || self.chance(50)));
        let is_deaf = fault == Item::OneWayPartition && self.chance(50);
        self.occur(
            fault,
            format_args!("{host} and {others:?} for {time:?}, deaf: {is_deaf}"),
        );
        let stall = |other| {
            if is_deaf {
                Stall::new(other, host)
            } else {
                Stall::new(host, other)
            }
        };
        let stalls: Vec<_> = others.into_iter().map(stall).collect();
        sleep(if fault == Item::OneWayPartition {
            2 * time
        } else {
            time
        })
        .await;
        if fault == Item::LostReplies {
            stalls.into_iter().for_each(Stall::lose);
        }
    }

    /// The requests of a gateway take effect, and it never hears so.
    async fn lose_answers(&self, time: Duration) {
        let gateway = self.pick(&GATEWAYS);
        self.occur(Item::LostAnswers, format_args!("{gateway} for {time:?}"));
        let mut others = self.hosts();
        others.retain(|other| *other != gateway);
        let stalls = Vec::from_iter(others.into_iter().map(|from| Stall::new(from, gateway)));
        sleep(time).await;
        stalls.into_iter().for_each(Stall::lose);
    }

    /// Lets more than m enclosures return wrong bytes, for a time or until the faults end.
    async fn misread(&self, time: Duration) {
        let mut hosts = self.enclosures.borrow().clone();
        hosts.shuffle(&mut *self.dice());
        hosts.truncate(usize::from(self.plan.profile.1) + self.pick(&[1, 2]));
        let of_host = |host: &Host| self.world.process(*host).drives.clone();
        let drives = Vec::from_iter(hosts.iter().flat_map(of_host));
        let lasts = self.chance(50);
        let places: usize = drives.iter().map(SimDrive::misread).sum();
        if places > 0 {
            let what = format_args!("{places} places on {hosts:?}, lasting: {lasts}");
            self.occur(Item::BadReads, what);
        }
        if !lasts {
            sleep(2 * time).await;
            drives.iter().for_each(SimDrive::read_right);
        }
    }

    /// Ends the faults that outlast the rounds. Garbage collection and compaction first get time to
    /// meet a misread.
    pub(super) async fn end_faults(&self) {
        if trace::has_occurred(Item::BadReads) {
            self.wait(25).await;
        }
        self.drives().iter().for_each(SimDrive::read_right);
        ATTEMPTS.set(None);
    }

    /// Takes a snapshot of a drive's logs, and puts it back after a power cut.
    async fn roll_back(&self, time: Duration) -> Result<()> {
        let drive = self.victim();
        let hosts = self.enclosures.borrow().clone();
        let holds = |host: &Host| {
            let drives = &self.world.process(*host).drives;
            drives.iter().any(|one| one.id == drive.id)
        };
        let Some(host) = hosts.into_iter().find(holds) else {
            return Ok(());
        };
        let snapshot = drive.logs();
        sleep(time).await;
        self.world.power_off(host).await;
        if !self.world.process(host).is_running() && !snapshot.is_empty() {
            self.occur(Item::Rollback, format_args!("{} by {time:?}", drive.id));
            drive.roll_back(&snapshot)?;
        }
        self.world.start(host).await;
        Ok(())
    }

    /// Sets the clock of one enclosure 400 days ahead. It is the same one for the whole run.
    async fn misdate(&self, time: Duration) {
        let host = Host(1 + (self.plan.seed % u64::from(self.plan.enclosures)) as u8);
        self.occur(Item::WrongClock, format_args!("{host} for {time:?}"));
        machine::skew(host, 400 * 86_400);
        sleep(time).await;
        machine::skew(host, 0);
    }

    async fn lose_metadata(&self) -> Result<()> {
        if std::mem::replace(&mut self.agenda.borrow_mut().has_lost_metadata, true) {
            return Ok(());
        }
        let host = self.enclosure();
        self.occur(Item::LostMetadata, host);
        let folder = self.world.process(host).meta_folder();
        self.world.power_off(host).await;
        if folder.exists() && !self.world.process(host).is_running() {
            std::fs::remove_dir_all(folder)?;
        }
        self.world.start(host).await;
        Ok(())
    }

    async fn damage_drive(&self, fault: Item, time: Duration) {
        let drive = match fault {
            Item::CorruptDrive | Item::LostDrive => self.victim(),
            _ => self.pick(&self.drives()),
        };
        match fault {
            Item::HungDrive if self.chance(40) => {
                let host = self.enclosure();
                self.occur(
                    fault,
                    format_args!("the metadata device of {host} for {time:?}"),
                );
                metadata::stall(&self.world.process(host).meta_folder(), time);
            }
            Item::HungDrive => {
                // After a minute, the node gives the drive up.
                let time = 2 * time + MINUTE * u32::from(self.chance(10));
                self.occur(fault, format_args!("{} for {time:?}", drive.id));
                let _hang = drive.hang();
                sleep(time).await;
            }
            Item::FullDrive => {
                self.occur(fault, format_args!("{} for {time:?}", drive.id));
                drive.memory.set_capacity(0);
                sleep(time).await;
                drive.memory.set_capacity(drive.capacity);
            }
            Item::FailedWrites => {
                let action = self.pick(&[Action::Write, Action::Sync]);
                self.occur(fault, format_args!("{action:?} on {}", drive.id));
                let error = DriveError::Io("an injected failure".to_owned());
                drive.memory.fail(action, self.pick(&[0, 1, 2]), 1, error);
                sleep(time).await;
                drive.memory.mend();
            }
            Item::LostDrive => {
                self.occur(fault, drive.id);
                drive.set_absent(true);
                self.agenda.borrow_mut().lost.insert(drive.id);
            }
            _ => self.corrupt(&drive),
        }
    }

    /// Flips bits in some logs, or makes blocks of them unreadable.
    fn corrupt(&self, drive: &SimDrive) {
        self.agenda.borrow_mut().rotten.insert(drive.id);
        // Damage in the last commit groups looks like a torn tail (PROTOCOLS 24).
        for (name, log) in drive.logs().into_iter().filter(|it| it.1.len() > 64 << 10) {
            let anywhere = self.dice().random_range(0..log.len() as u64 / 2);
            let offset = self.pick(&[anywhere, anywhere, FIRST_HEADER]);
            let how = match self.dice().random_range(0..3) {
                0 if drive.memory.rot(&name, offset) => "flipped",
                1 if drive.memory.spoil(&name, offset) => "unreadable",
                _ => continue,
            };
            self.occur(
                Item::CorruptDrive,
                format_args!("{} {name} {how} at {offset}", drive.id),
            );
        }
    }

    async fn upset_tier(&self, item: Item, time: Duration) {
        let fault = self.pick(match item {
            Item::TierFails => &[Fault::Down, Fault::LostResponse, Fault::BrokenDownload],
            Item::TierThrottles => &[Fault::Throttling, Fault::Slow],
            _ => &[
                Fault::CorruptUpload,
                Fault::LostUpload,
                Fault::CorruptDownload,
                Fault::FalseNotFound,
            ],
        });
        let index = usize::from(self.chance(30));
        let (tier, share) = (&self.tiers[index], self.pick(&[0.2, 0.5, 1.0]));
        self.say(format_args!(
            "{}: {} for {time:?}, share {share}",
            TIERS[index],
            fault.name()
        ));
        tier.inject(fault, share);
        sleep(time).await;
        tier.stop_faults();
        if tier.injected(fault) > 0 {
            trace::mark(item);
        }
    }
}

//! What an operator does: founds the cluster, splits partitions, changes replicas.

use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::moves::Subject;
use enfilade_meta::api::root::{Addresses, RootCommand, RootOutcome, RootReply, RootView};
use enfilade_meta::client::Remote;
use enfilade_placement::{BucketId, ChainId, EnclosureId, Epoch, RequestId};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use super::process::{CLUSTER, addresses};
use super::trace::Trace;
use crate::raft::groups::FIRST_PARTITION;

/// The time between two orders.
const PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));
/// How often it is looked whether something has come to its end.
const LOOK: Duration = Duration::from_millis(200);

/// An operator.
pub(super) struct Operator {
    remote: Remote,
    trace: Trace,
    dice: StdRng,
}

/// What an operator orders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Orders {
    /// Nothing.
    None,
    /// Splits of partitions, again and again.
    Splits,
    /// Other replicas, again and again.
    Moves,
    /// Both.
    Both,
    /// One split of the first partition.
    OneSplit,
    /// One replica of the first partition is to go to the last enclosure.
    OneMove,
}

impl Operator {
    pub(super) fn new(remote: Remote, trace: Trace, seed: u64) -> Self {
        let dice = StdRng::seed_from_u64(seed);
        Self {
            remote,
            trace,
            dice,
        }
    }

    /// Has the root group do something, however often it must be asked.
    async fn insist(&mut self, command: RootCommand) -> RootOutcome {
        let request = RequestId::new(self.dice.random());
        loop {
            match self.remote.root(request, command.clone()).await {
                Ok(outcome) => return outcome,
                Err(_) => tokio::time::sleep(LOOK).await,
            }
        }
    }

    /// The root state, however often it must be asked for.
    pub(super) async fn view(&self) -> RootView {
        loop {
            match self.remote.watch(0, Duration::ZERO).await {
                Ok(view) if view.cluster == CLUSTER => return view,
                _ => tokio::time::sleep(LOOK).await,
            }
        }
    }

    /// Enters the enclosures of a cluster that is being born, and a bucket; waits until its groups
    /// have so many replicas, and all vote.
    pub(super) async fn found(&mut self, processes: u32, replicas: u32) -> BucketId {
        self.view().await;
        for (id, meta) in addresses(processes) {
            let addresses = Addresses {
                meta,
                ..Addresses::default()
            };
            let join = RootCommand::JoinEnclosure {
                id: Some(id),
                chain: ChainId::new(1),
                addresses,
            };
            self.insist(join).await.expect("an enclosure is entered");
        }
        let most = RootCommand::SetReplicas { most: replicas };
        self.insist(most).await.expect("it is a number of replicas");
        let create = RootCommand::CreateBucket {
            name: "bucket".to_owned(),
            owner: "owner".to_owned(),
            created_ms: 1,
        };
        let Ok(RootReply::Bucket(bucket)) = self.insist(create).await else {
            panic!("a bucket is not created");
        };
        let replicas = usize::try_from(replicas).expect("a small number");
        self.until_settled(|has| has == replicas).await;
        bucket.id
    }

    /// Waits until no change of groups is under way, each has as many replicas as it should, and
    /// all of these vote.
    pub(super) async fn until_settled(&self, is_right: impl Fn(usize) -> bool) {
        loop {
            let view = self.view().await;
            let sized = |group| is_right(view.replicas_of(group).len());
            let left = view.replicas.leftovers.is_empty() && view.replicas.changes.is_empty();
            if left && view.splits.is_empty() && view.groups().all(sized) {
                let held = self.remote.groups().await.unwrap_or_default();
                let votes = |group, id: &EnclosureId| {
                    let mut held = held.iter();
                    held.any(|one| one.group == group && one.replica == *id && one.votes)
                };
                let all_vote = |group| view.replicas_of(group).iter().all(|id| votes(group, id));
                if view.groups().all(all_vote) {
                    return;
                }
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Gives orders until a time has passed. Those that cannot be followed are refused.
    pub(super) async fn work(&mut self, bucket: BucketId, orders: Orders, time: Duration) {
        let end = tokio::time::Instant::now() + time;
        if orders == Orders::None {
            return;
        }
        if matches!(orders, Orders::OneSplit | Orders::OneMove) {
            return self.order_once(bucket, orders).await;
        }
        while tokio::time::Instant::now() < end {
            let pause = self.dice.random_range(PAUSE.0..PAUSE.1);
            tokio::time::sleep(pause).await;
            let Ok(view) = self.remote.watch(0, Duration::ZERO).await else {
                continue;
            };
            let either = orders == Orders::Both && self.dice.random_ratio(1, 2);
            let order = match orders == Orders::Splits || either {
                true => self.split(&view, bucket),
                false => self.change_replicas(&view),
            };
            let Some(order) = order else { continue };
            self.trace.note(|| format!("order {order:?}"));
            let request = RequestId::new(self.dice.random());
            let outcome = self.remote.root(request, order).await;
            self.trace.note(|| format!("order -> {outcome:?}"));
        }
    }

    /// Gives one order, once all is settled.
    async fn order_once(&mut self, bucket: BucketId, orders: Orders) {
        self.until_settled(|replicas| replicas > 0).await;
        let view = self.view().await;
        let from = view.replicas_of(FIRST_PARTITION).to_vec();
        let order = if orders == Orders::OneSplit {
            RootCommand::BeginSplit {
                partition: FIRST_PARTITION,
                epoch: Epoch::FIRST,
                at: RowPrefix::of_keys_from(bucket, "m"),
            }
        } else {
            let last = view.topology.enclosures.keys().last().copied();
            let to = from.iter().skip(1).copied().chain(last).collect();
            let (group, replaces) = (FIRST_PARTITION, None);
            RootCommand::BeginReplicas {
                group,
                from,
                to,
                replaces,
                placed: last,
            }
        };
        self.trace.note(|| format!("order {order:?}"));
        self.insist(order).await.expect("the order is fit");
    }

    /// Splits a partition somewhere between the keys, or at one.
    fn split(&mut self, view: &RootView, bucket: BucketId) -> Option<RootCommand> {
        let key = char::from(self.dice.random_range(b'a'..=b'z')).to_string();
        let at = RowPrefix::of_keys_from(bucket, &key);
        let partition = view.partition_of(at.as_bytes())?;
        Some(RootCommand::BeginSplit {
            partition: partition.id,
            epoch: partition.epoch,
            at,
        })
    }

    fn change_replicas(&mut self, view: &RootView) -> Option<RootCommand> {
        let enclosure = view
            .topology
            .enclosures
            .keys()
            .choose(&mut self.dice)
            .copied()?;
        if self.dice.random_ratio(1, 3) {
            let most = *[1, 3, 5].iter().choose(&mut self.dice)?;
            return Some(RootCommand::SetReplicas { most });
        }
        if self.dice.random_ratio(1, 2) {
            // At most one at a time: what was to be emptied is not any more.
            let subject = view.moves.drains.first().copied();
            let on = subject.is_none();
            let subject = subject.unwrap_or(Subject::Enclosure(enclosure));
            return Some(RootCommand::Drain { subject, on });
        }
        // One replica of a group goes elsewhere.
        let group = view.groups().choose(&mut self.dice)?;
        let from = view.replicas_of(group).to_vec();
        if from.contains(&enclosure) {
            return None;
        }
        let one = from.iter().choose(&mut self.dice)?;
        let mut to = from.clone();
        to.retain(|id| id != one);
        to.push(enclosure);
        Some(RootCommand::BeginReplicas {
            group,
            from,
            to,
            replaces: view.replicas.changes.get(&group).map(|change| change.id),
            placed: Some(enclosure),
        })
    }
}

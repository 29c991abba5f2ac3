//! The plan of a seed: a random subset of the features, operator actions and faults.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares each item with the percentage of seeds that choose it, and the items that it needs.
macro_rules! items {
    ($($name:ident $percent:literal [$($needs:ident),*],)*) => {
        /// A feature, an operator action or a fault.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub(crate) enum Item {
            $($name,)*
        }

        impl Item {
            pub(crate) const ALL: [Self; [$($percent),*].len()] = [$(Self::$name),*];

            const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            const fn odds(self) -> (u32, &'static [Self]) {
                match self {
                    $(Self::$name => ($percent, &[$(Self::$needs),*]),)*
                }
            }
        }
    };
}

items! {
    // Features.
    Versions 50 [],
    Multipart 50 [],
    Encryption 40 [],
    Compression 40 [],
    Locks 30 [],
    Classes 35 [],
    Lifecycle 35 [],
    TierMoves 30 [],
    TierRules 25 [TierMoves],
    TierChecksums 15 [TierMoves],
    Import 15 [],
    LiveImport 10 [],
    Replication 15 [Versions],
    Quotas 25 [],
    SmallDrives 25 [],
    ShortPages 50 [],
    WideProfile 10 [],
    Users 30 [],
    KeyLimits 50 [],
    Tls 25 [],
    // Actions.
    Grow 25 [],
    GrowUnequally 35 [],
    Widen 15 [],
    Drain 30 [],
    Split 40 [],
    MoveReplica 25 [],
    Merge 35 [],
    RotateKeys 20 [Encryption],
    Security 15 [],
    RaiseLevel 20 [],
    CancelJob 10 [TierMoves],
    Archive 6 [TierMoves],
    Repack 6 [TierMoves],
    ResumeTransfer 4 [TierMoves],
    Budget 8 [],
    Failover 6 [Replication],
    BackUp 15 [],
    Restore 12 [BackUp],
    UndoSync 10 [],
    Recover 6 [TierMoves],
    Claim 6 [Recover],
    MergeClass 20 [Classes],
    RetainedExpiry 30 [],
    // Faults.
    PowerCut 45 [],
    Restart 30 [],
    LongOutage 15 [],
    LostReplies 35 [],
    LateReplies 35 [],
    OneWayPartition 35 [],
    CorruptDrive 25 [],
    BadReads 25 [],
    Rollback 35 [],
    HungDrive 30 [],
    FullDrive 20 [],
    LostDrive 20 [],
    SecondLoss 8 [LostDrive],
    FailedWrites 25 [],
    LostAnswers 25 [],
    CorruptLinks 20 [],
    FailedCommands 25 [],
    EarlyOrphans 20 [],
    LostMetadata 15 [],
    OldMetadata 6 [Restore],
    Disaster 15 [],
    ClockJump 25 [],
    WrongClock 35 [],
    SlowClient 20 [],
    Pause 30 [],
    DeposedLeader 25 [],
    SplitInDoubt 25 [],
    BusyCompaction 20 [],
    TierFails 12 [TierMoves],
    TierThrottles 12 [TierMoves],
    TierLies 12 [TierMoves],
}

/// The items that a seed may plan without reaching them, because they depend on the requests that
/// it draws, or on their success under faults. A seed fails if another planned item does not occur.
pub(crate) const BY_CHANCE: &[Item] = &[
    Item::Versions,
    Item::Multipart,
    Item::Encryption,
    Item::Locks,
    Item::Classes,
    Item::Lifecycle,
    Item::TierMoves,
    Item::Replication,
    Item::Quotas,
    Item::SmallDrives,
    Item::Split,
    Item::MoveReplica,
    Item::Merge,
    Item::RotateKeys,
    Item::Security,
    Item::CancelJob,
    Item::CorruptDrive,
    Item::BadReads,
    Item::Rollback,
    Item::SecondLoss,
    Item::SlowClient,
    Item::TierFails,
    Item::TierThrottles,
    Item::TierLies,
];

/// The drills of transfers, which do not run on small drives.
pub(crate) const TRANSFERS: [Item; 4] = [
    Item::Archive,
    Item::Repack,
    Item::ResumeTransfer,
    Item::Budget,
];

/// A number below 100 that depends only on the seed and the name of a choice.
///
/// It is built from SplitMix64, because `rand` and `std` may change their algorithms.
pub(crate) fn draw(seed: u64, name: &str) -> u32 {
    let mix = |state: u64| {
        let state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        state ^ (state >> 31)
    };
    let absorb = |state: u64, byte: u8| mix(state ^ u64::from(byte));
    (name.bytes().fold(mix(seed), absorb) % 100) as u32
}

/// The choices of a seed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    items: BTreeSet<Item>,
    /// The data and parity fragments of the class `STANDARD`.
    pub(crate) profile: (u8, u8),
    /// The enclosures at the start.
    pub(crate) enclosures: u8,
    /// Whether the rounds cover 90 days.
    pub(crate) is_long: bool,
}

impl Plan {
    pub(crate) fn of(seed: u64) -> Self {
        Self::choose(seed, &Item::ALL)
    }

    /// The plan that the seed would have if only these items were declared.
    pub(crate) fn choose(seed: u64, declared: &[Item]) -> Self {
        let mut items = BTreeSet::new();
        // An item needs only earlier ones.
        for item in declared.iter().copied().rev() {
            let (percent, needs) = item.odds();
            if draw(seed, item.name()) < percent || items.contains(&item) {
                items.insert(item);
                items.extend(needs);
            }
        }
        if items.contains(&Item::SmallDrives) {
            items.retain(|item| !TRANSFERS.contains(item) && *item != Item::LiveImport);
        }
        // The drills share a tier, and that of a budget counts downloads without restores.
        if items.contains(&Item::Archive) {
            items.remove(&Item::Budget);
        }
        if !items.contains(&Item::Users) {
            items.remove(&Item::KeyLimits);
        }
        // These need room for their copies.
        if items.contains(&Item::SmallDrives) {
            items.remove(&Item::MergeClass);
            items.remove(&Item::BusyCompaction);
            items.remove(&Item::UndoSync);
            items.remove(&Item::Widen);
        }
        if !items.contains(&Item::Grow) {
            items.remove(&Item::GrowUnequally);
        }
        let parity = 1 + u8::from(draw(seed, "parity") < 25);
        let data = 2 + u8::from(items.contains(&Item::WideProfile));
        let spare = items.contains(&Item::MoveReplica) || draw(seed, "spare") < 33;
        let widens = u8::from(items.contains(&Item::Widen));
        Self {
            seed,
            items,
            profile: (data, parity),
            enclosures: data + widens + parity + u8::from(spare),
            is_long: seed % 20 == 19,
        }
    }

    pub(crate) fn has(&self, item: Item) -> bool {
        self.items.contains(&item)
    }

    /// The profile of the default class at the end.
    pub(crate) fn last_profile(&self) -> (u8, u8) {
        let (k, m) = self.profile;
        (k + u8::from(self.has(Item::Widen)), m)
    }

    /// Whether the metadata is restored.
    pub(crate) fn restores(&self) -> bool {
        self.has(Item::Restore) || self.has(Item::Disaster)
    }

    /// Those of `items` that the seed has chosen.
    pub(crate) fn among(&self, items: &[Item]) -> Vec<Item> {
        let chosen = items.iter().filter(|item| self.has(**item));
        chosen.copied().collect()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            items,
            profile: (k, m),
            enclosures,
            ..
        } = self;
        write!(
            f,
            "seed {seed}: {k}+{m} on {enclosures} enclosures, with {items:?}"
        )
    }
}

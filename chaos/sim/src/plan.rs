//! The plan of a seed: a random subset of the features, operator actions and faults.

use std::collections::BTreeSet;
use std::fmt;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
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
    Replication 15 [Versions],
    Quotas 25 [],
    SmallDrives 25 [],
    // Actions.
    Grow 25 [],
    Drain 30 [],
    Split 40 [],
    MoveReplica 25 [],
    Merge 35 [],
    RotateKeys 20 [Encryption],
    RaiseLevel 20 [],
    CancelJob 10 [TierMoves],
    Archive 6 [TierMoves],
    Repack 6 [TierMoves],
    ResumeTransfer 4 [TierMoves],
    Failover 6 [Replication],
    BackUp 15 [],
    Restore 12 [BackUp],
    Recover 6 [TierMoves],
    Claim 6 [Recover],
    // Faults.
    PowerCut 45 [],
    Restart 30 [],
    LongOutage 15 [],
    LostReplies 35 [],
    LateReplies 35 [],
    OneWayPartition 35 [],
    CorruptDrive 25 [],
    HungDrive 30 [],
    FullDrive 20 [],
    LostDrive 20 [],
    LostMetadata 15 [],
    ClockJump 25 [],
    SlowClient 20 [],
    TierFails 12 [TierMoves],
    TierThrottles 12 [TierMoves],
    TierLies 12 [TierMoves],
}

/// The choices of a seed.
#[derive(Debug)]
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
        let mut dice = StdRng::seed_from_u64(seed);
        let mut items = BTreeSet::new();
        // An item needs only earlier ones.
        for item in Item::ALL.into_iter().rev() {
            let (percent, needs) = item.odds();
            if dice.random_ratio(percent, 100) || items.contains(&item) {
                items.insert(item);
                items.extend(needs);
            }
        }
        let (profile, least) = match dice.random_range(0..4) {
            0 => ((2, 2), 4),
            _ => ((2, 1), 3),
        };
        let spare = items.contains(&Item::MoveReplica) || dice.random_ratio(1, 3);
        Self {
            seed,
            items,
            profile,
            enclosures: least + u8::from(spare),
            is_long: seed % 20 == 19,
        }
    }

    pub(crate) fn has(&self, item: Item) -> bool {
        self.items.contains(&item)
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

//! Chooses the profile of a storage class from its intent, or finds out what the cluster lacks.
//!
//! An object is lost with its fragments or with its metadata, so the replicas of the metadata bound
//! the protection of every class (PROTOCOLS 1). Enclosures are assumed to fail independently.

mod resources;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

pub use self::resources::Resources;
use crate::durability::{Layout, Rates, annual_loss, nines};
use crate::profile::Profile;
use crate::rebuild::RebuildSpeed;
use crate::replicas::{REPLICAS_MAX, replica_count, tolerates};

/// The most enclosures whose loss the metadata can survive.
pub const SURVIVE_MAX: usize = tolerates(REPLICAS_MAX);

/// A chosen profile has more data fragments only if its overhead requires it. Wider stripes save
/// little more space, and every repair reads `k` fragments.
pub const DATA_PREFERRED: usize = 16;

/// The most data fragments of a chosen profile.
pub const DATA_CHOSEN_MAX: u8 = 32;

/// The most parity fragments of a chosen profile. With more, the metadata is lost first.
const PARITY_CHOSEN_MAX: u8 = 6;

/// A wider profile is suggested if it saves at least this share of the raw space.
pub(crate) const SAVING_MIN: f64 = 0.05;

/// With fewer parity fragments, one corrupt block during a rebuild loses data.
const PARITY_MIN: usize = 2;

/// A suggested profile has at most this many parity fragments, since small objects are stored in
/// one more copy than that. With more data fragments than the second, it has more than two.
const PARITY_SUGGESTED_MAX: usize = 4;
const DATA_WITH_LEAST_PARITY_MAX: usize = 12;

/// A wider profile may cost one nine, or any above this many.
const NINES_ENOUGH: f64 = 11.0;

/// The protection and overhead that a storage class must have. Every part is optional.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClassIntent {
    /// The number of enclosures that may be lost at once.
    pub survive_enclosures: Option<u8>,
    /// The minimum annual durability, in nines.
    pub nines: Option<u8>,
    /// The maximum ratio of raw to stored bytes, in thousandths: 1400 is 1.4.
    pub max_overhead_permille: Option<u32>,
}

impl ClassIntent {
    /// Whether it demands nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn survive(&self) -> usize {
        self.survive_enclosures.map_or(0, usize::from)
    }

    fn affords(&self, profile: Profile) -> bool {
        let (width, k) = (profile.width() as u64, profile.k() as u64);
        (self.max_overhead_permille).is_none_or(|max| width * 1000 <= u64::from(max) * k)
    }

    fn accepts(&self, protection: Protection) -> bool {
        protection.enclosures >= self.survive()
            && protection.nines >= self.nines.map_or(0.0, f64::from)
    }
}

/// The ratio of raw to stored bytes of a profile.
pub fn overhead(profile: Profile) -> f64 {
    profile.width() as f64 / profile.k() as f64
}

/// The failures that data survives.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Protection {
    /// The number of enclosures that may be lost at once.
    pub enclosures: usize,
    /// The estimated annual durability.
    pub nines: f64,
}

impl Protection {
    /// The protection of `spare` redundant members among those of each enclosure.
    fn of(spare: usize, members: Vec<u8>, rates: Rates) -> Self {
        Self {
            enclosures: enclosures_survived(spare, members.iter().copied().map(usize::from)),
            nines: nines(annual_loss(&Layout::intact(spare, members), rates)),
        }
    }

    fn min(self, other: Self) -> Self {
        Self {
            enclosures: self.enclosures.min(other.enclosures),
            nines: self.nines.min(other.nines),
        }
    }
}

/// The number of enclosures that a volume can lose, given its spare members and the number of its
/// members in each enclosure.
pub fn enclosures_survived(spare: usize, members: impl IntoIterator<Item = usize>) -> usize {
    let mut members: Vec<usize> = members.into_iter().collect();
    members.sort_unstable_by_key(|count| Reverse(*count));
    let lost = members.into_iter().scan(0, |lost, count| {
        *lost += count;
        Some(*lost)
    });
    lost.take_while(|lost| *lost <= spare).count()
}

/// The inputs that determine the number of metadata replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetadataHosts {
    /// The enclosures that can hold a replica.
    pub enclosures: usize,
    /// The largest `m` of the existing classes.
    pub widest_m: usize,
    /// The operator's limit on replicas per group; 0 if there is none.
    pub most: usize,
}

impl MetadataHosts {
    /// The number of replicas of a group, once a class has `profile`.
    pub fn replicas(self, profile: Profile) -> usize {
        let hosts = match self.most {
            0 => self.enclosures,
            most => self.enclosures.min(most),
        };
        replica_count(self.widest_m.max(profile.m()), hosts).max(1)
    }

    fn protection(self, profile: Profile, rates: Rates) -> Protection {
        let replicas = self.replicas(profile);
        Protection::of(tolerates(replicas), vec![1; replicas], rates)
    }
}

/// The reason why an intent or a profile is not possible.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Unmet {
    /// More hardware would make it possible.
    Hardware(Missing),
    /// The operator's limit on metadata replicas is too low.
    ReplicaLimit {
        /// The lowest limit that is enough.
        needed: usize,
    },
    /// No metadata group survives so many enclosures; see [`SURVIVE_MAX`].
    TooManyEnclosures,
    /// The given profile has fewer parity fragments than the enclosures to survive.
    TooLittleParity(Profile),
    /// The overhead limit is too low. The profile is the cheapest that meets the rest.
    Overhead(Profile),
    /// No number of enclosures gives the durability at the present failure and repair rates.
    Nines {
        /// The most that is possible.
        best: f64,
    },
}

/// The hardware that a profile lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Missing {
    /// The given profile, or else the narrowest that meets the intent.
    pub profile: Profile,
    /// More drives in the pool.
    pub drives: usize,
    /// More enclosures with drives in the pool.
    pub enclosures: usize,
    /// More enclosures that can hold metadata replicas.
    pub metadata_enclosures: usize,
}

/// The hardware that is available to a class.
#[derive(Debug, Clone, PartialEq)]
pub struct ClassHardware {
    /// The number of usable drives in each enclosure that has any.
    pub drives: Vec<usize>,
    /// The enclosures that can hold metadata.
    pub metadata: MetadataHosts,
    /// The failure and repair rates.
    pub rates: Rates,
    /// The speed of rebuilds and the bytes of a drive, which give each profile its own repair time.
    pub rebuilds: Option<(RebuildSpeed, u64)>,
}

impl ClassHardware {
    /// The protection of objects in a new volume of `profile`.
    pub fn protection(&self, profile: Profile) -> Protection {
        let metadata = self.metadata.protection(profile, self.rates);
        self.data_protection(profile, 0).min(metadata)
    }

    /// Checks that `profile` has a drive for each member and meets `intent`.
    ///
    /// # Errors
    /// With the cause, if it does not.
    pub fn check(&self, profile: Profile, intent: &ClassIntent) -> Result<(), Unmet> {
        if intent.survive() > profile.m() {
            return Err(Unmet::TooLittleParity(profile));
        }
        self.possible(vec![profile], intent)?;
        self.require(profile, intent)
    }

    /// Chooses the profile with the least overhead that meets `intent`, with at least two parity
    /// fragments where the drives allow. If the intent demands no protection, profiles with
    /// `usual_m` parity fragments are preferred to those with fewer.
    ///
    /// An intent that names no number of enclosures survives as many as the best profile with one
    /// member per enclosure.
    ///
    /// # Errors
    /// With the cause, if there is none.
    pub fn choose(&self, intent: &ClassIntent, usual_m: usize) -> Result<Profile, Unmet> {
        let possible = self.possible(candidates().collect(), intent)?;
        let usual_m = match intent.survive_enclosures.or(intent.nines) {
            Some(_) => 0,
            None => usual_m,
        };
        let mut fitting = possible.clone();
        fitting.retain(|profile| {
            profile.width() <= self.drives.iter().sum()
                && self.meets(*profile, 0, intent)
                && intent.accepts(self.metadata.protection(*profile, self.rates))
        });
        let rank = |profile: &Profile| (usual_m.saturating_sub(profile.m()), cost(*profile));
        if intent.survive_enclosures.is_none() {
            let spread = fitting.iter().filter(|it| it.width() <= self.drives.len());
            let least = spread
                .copied()
                .min_by_key(rank)
                .map_or(0, |it| self.survived(it));
            fitting.retain(|profile| self.survived(*profile) >= least);
        }
        let best = fitting.into_iter().min_by_key(|profile| {
            (
                profile.m() < PARITY_MIN,
                !self.fits(*profile),
                rank(profile),
            )
        });
        best.map_or_else(|| self.least_missing(possible, intent), Ok)
    }

    /// Refuses with the fewest further enclosures that make one of the `possible` profiles fit.
    fn least_missing(
        &self,
        possible: Vec<Profile>,
        intent: &ClassIntent,
    ) -> Result<Profile, Unmet> {
        let rank = |unmet: &(Profile, Unmet)| match unmet.1 {
            Unmet::Hardware(lack) => {
                let enclosures = lack.enclosures.max(lack.metadata_enclosures);
                (enclosures, unmet.0.width(), unmet.0.m())
            }
            _ => (usize::MAX, unmet.0.width(), unmet.0.m()),
        };
        let refused = |profile: &Profile| Some((*profile, self.require(*profile, intent).err()?));
        let least = possible.iter().filter_map(refused).min_by_key(rank);
        least.map_or(Ok(possible[0]), |(_, unmet)| Err(unmet))
    }

    /// Whether `wider` saves space compared with `current`, and survives as many lost drives and
    /// enclosures. Its longer rebuilds may cost one nine, or any above eleven.
    pub fn improves(&self, current: Profile, wider: Profile) -> bool {
        let nines = |profile| self.protection(profile).nines;
        self.fits(wider)
            && wider.m() >= current.m()
            && overhead(wider) <= overhead(current) * (1.0 - SAVING_MIN)
            && self.survived(wider) >= self.survived(current)
            && nines(wider) >= NINES_ENOUGH.min(nines(current) - 1.0)
    }

    /// The cheapest profile that [improves](Self::improves) on `current`.
    pub fn wider(&self, current: Profile) -> Option<Profile> {
        let mut profiles = self.wide_profiles().into_iter();
        profiles.find(|one| self.improves(current, *one))
    }

    /// The profiles that may be suggested, by their overhead; of equal ones, the safest first.
    pub(crate) fn wide_profiles(&self) -> Vec<Profile> {
        let mut profiles = Vec::from_iter(candidates().filter(|profile| {
            let least = PARITY_MIN + usize::from(profile.k() > DATA_WITH_LEAST_PARITY_MAX);
            (least..=PARITY_SUGGESTED_MAX).contains(&profile.m()) && self.fits(*profile)
        }));
        profiles.sort_by_key(|profile| (overhead_key(*profile), Reverse(profile.m())));
        profiles
    }

    /// Whether each member has its own enclosure, or else a drive is left to rebuild on.
    fn fits(&self, profile: Profile) -> bool {
        profile.width() <= self.drives.len() || profile.width() < self.drives.iter().sum()
    }

    /// The enclosures of [`Self::protection`], without the cost of the durability estimate.
    pub(crate) fn survived(&self, profile: Profile) -> usize {
        let metadata = tolerates(self.metadata.replicas(profile));
        self.data_survived(profile, 0).min(metadata)
    }

    /// Keeps the profiles that meet `intent` on unlimited hardware. The result is not empty.
    fn possible(
        &self,
        profiles: Vec<Profile>,
        intent: &ClassIntent,
    ) -> Result<Vec<Profile>, Unmet> {
        if intent.survive() > SURVIVE_MAX {
            return Err(Unmet::TooManyEnclosures);
        }
        let unlimited = MetadataHosts {
            enclosures: REPLICAS_MAX,
            most: 0,
            ..self.metadata
        };
        let (mut protective, mut best) = (Vec::new(), 0.0f64);
        for profile in profiles {
            let data = self.data_protection(profile, profile.width());
            let protection = data.min(unlimited.protection(profile, self.rates));
            best = best.max(protection.nines);
            protective.extend(intent.accepts(protection).then_some(profile));
        }
        let cheapest = protective.iter().min_by_key(|one| overhead_key(**one));
        let cheapest = *cheapest.ok_or(Unmet::Nines { best })?;
        protective.retain(|profile| intent.affords(*profile));
        match protective.is_empty() {
            true => Err(Unmet::Overhead(cheapest)),
            false => Ok(protective),
        }
    }

    /// Checks the hardware for a profile that is [possible](Self::possible).
    fn require(&self, profile: Profile, intent: &ClassIntent) -> Result<(), Unmet> {
        let lacks = |more: &usize| !self.meets(profile, *more, intent);
        let enclosures = match intent.survive_enclosures.or(intent.nines) {
            Some(_) if lacks(&0) => {
                let for_full_spread = profile.width().saturating_sub(self.drives.len());
                let more: Vec<usize> = (0..for_full_spread).collect();
                more.partition_point(lacks)
            }
            _ => 0,
        };
        let missing = Missing {
            profile,
            drives: profile.width().saturating_sub(self.drives.iter().sum()),
            enclosures,
            metadata_enclosures: self.missing_hosts(profile, intent)?,
        };
        match missing.drives + missing.enclosures + missing.metadata_enclosures {
            0 => Ok(()),
            _ => Err(Unmet::Hardware(missing)),
        }
    }

    /// The number of further metadata hosts that `intent` needs.
    fn missing_hosts(&self, profile: Profile, intent: &ClassIntent) -> Result<usize, Unmet> {
        let hosts = self.metadata;
        let is_enough = |enclosures: &usize| {
            let hosts = MetadataHosts {
                enclosures: *enclosures,
                most: 0,
                ..hosts
            };
            intent.accepts(hosts.protection(profile, self.rates))
        };
        let needed = (1..REPLICAS_MAX).find(is_enough).unwrap_or(REPLICAS_MAX);
        match (1..needed).contains(&hosts.most) {
            true => Err(Unmet::ReplicaLimit { needed }),
            false => Ok(needed.saturating_sub(hosts.enclosures.max(1))),
        }
    }

    /// Whether the fragments meet `intent`, if there were `more` enclosures with enough drives.
    fn meets(&self, profile: Profile, more: usize, intent: &ClassIntent) -> bool {
        self.data_survived(profile, more) >= intent.survive()
            && (intent.nines.is_none() || intent.accepts(self.data_protection(profile, more)))
    }

    fn data_survived(&self, profile: Profile, more: usize) -> usize {
        let survived = |(spare, members): (usize, Vec<u8>)| {
            enclosures_survived(spare, members.into_iter().map(usize::from))
        };
        self.layout(profile, more).map_or(0, survived)
    }

    /// The protection of the fragments, if there were `more` enclosures with enough drives.
    fn data_protection(&self, profile: Profile, more: usize) -> Protection {
        let Some((spare, members)) = self.layout(profile, more) else {
            return Protection {
                enclosures: 0,
                nines: 0.0,
            };
        };
        let rates = self.rebuilds.map_or(self.rates, |(speed, drive_bytes)| {
            let largest = self.drives.iter().copied().max().unwrap_or(1);
            let drives = [self.drives.clone(), vec![largest; more]].concat();
            let times = speed.times(profile, &drives, drive_bytes);
            times.rates(self.rates.drive_a_year, self.rates.enclosure_a_year)
        });
        Protection::of(spare, members, rates)
    }

    /// The spare members of a new volume, and the members in each of its enclosures. `None` if it
    /// would have fewer than `k`.
    fn layout(&self, profile: Profile, more: usize) -> Option<(usize, Vec<u8>)> {
        let added = std::iter::repeat_n(profile.width(), more);
        let drives: Vec<usize> = self.drives.iter().copied().chain(added).collect();
        // Members go to the enclosures in turn, as in `choose::choose`.
        let turns = (0..profile.width()).flat_map(|turn| {
            let with_drive = drives.iter().enumerate();
            with_drive.filter_map(move |(index, count)| (*count > turn).then_some(index))
        });
        let mut members = vec![0u8; drives.len()];
        let mut vacant = profile.width();
        for index in turns.take(profile.width()) {
            members[index] += 1;
            vacant -= 1;
        }
        members.retain(|count| *count > 0);
        Some((profile.m().checked_sub(vacant)?, members))
    }
}

/// All profiles that may be chosen.
fn candidates() -> impl Iterator<Item = Profile> {
    let with_data = |k| (1..=PARITY_CHOSEN_MAX).filter_map(move |m| Profile::new(k, m).ok());
    (1..=DATA_CHOSEN_MAX).flat_map(with_data)
}

/// Orders profiles by their overhead.
fn overhead_key(profile: Profile) -> usize {
    profile.width() * 1_000_000 / profile.k()
}

/// Orders profiles from the most to the least preferred.
fn cost(profile: Profile) -> (usize, usize, usize) {
    let excess = profile.k().saturating_sub(DATA_PREFERRED);
    (excess, overhead_key(profile), profile.width())
}

#[cfg(test)]
mod tests;

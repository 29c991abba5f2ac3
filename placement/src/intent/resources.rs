//! The choice of a profile for callers that give one repair time for all profiles.

use super::{ClassHardware, ClassIntent, MetadataHosts, Protection, Unmet};
use crate::durability::Rates;
use crate::profile::Profile;

/// A [`ClassHardware`] without rebuild speeds. It gains no field: programs use literals.
#[derive(Debug, Clone, PartialEq)]
pub struct Resources {
    /// The number of usable drives in each enclosure that has any.
    pub drives: Vec<usize>,
    /// The enclosures that can hold metadata.
    pub metadata: MetadataHosts,
    /// The failure and repair rates.
    pub rates: Rates,
}

impl Resources {
    /// See [`ClassHardware::protection`].
    pub fn protection(&self, profile: Profile) -> Protection {
        self.hardware().protection(profile)
    }

    /// See [`ClassHardware::check`].
    ///
    /// # Errors
    /// With the cause, if `profile` does not meet `intent`.
    pub fn check(&self, profile: Profile, intent: &ClassIntent) -> Result<(), Unmet> {
        self.hardware().check(profile, intent)
    }

    /// See [`ClassHardware::choose`].
    ///
    /// # Errors
    /// With the cause, if no profile meets `intent`.
    pub fn choose(&self, intent: &ClassIntent, usual_m: usize) -> Result<Profile, Unmet> {
        self.hardware().choose(intent, usual_m)
    }

    /// See [`ClassHardware::improves`].
    pub fn improves(&self, current: Profile, wider: Profile) -> bool {
        self.hardware().improves(current, wider)
    }

    /// See [`ClassHardware::wider`].
    pub fn wider(&self, current: Profile) -> Option<Profile> {
        self.hardware().wider(current)
    }

    fn hardware(&self) -> ClassHardware {
        ClassHardware {
            drives: self.drives.clone(),
            metadata: self.metadata,
            rates: self.rates,
            rebuilds: None,
        }
    }
}

//! The bytes that a leader may write to a metadata device until its next check (PROTOCOLS 8).
//!
//! A measurement allows a part of the space that the device has left. Commands therefore slow down
//! as it fills, however fast they arrive, and never reach the space that reclamation needs.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_meta::api::Result;
use enfilade_meta::api::device::{DeviceStatus, FillLevel};
use enfilade_meta::api::error::MetadataError;
use enfilade_placement::EnclosureId;

/// Commands wait this long for reclamation on a device that has no space left.
const PATIENCE: Duration = Duration::from_secs(5);

/// The last percents are for commands that free space, so that no others can close the way out.
const FREEING_PERCENT: u64 = 95;

/// The lasting effect of a command on the stored data. Each adds a log entry and a result first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// It stores new data.
    Adds,
    /// It adds little, and protects data, finishes a write or prepares a deletion.
    Changes,
    /// It removes data from the device.
    Frees,
}

/// The allowances of this process's device, and of those of other replicas.
#[derive(Default)]
pub(super) struct Allowances(BTreeMap<EnclosureId, Allowance>);

struct Allowance {
    device: DeviceStatus,
    bytes: u64,
    /// Since when the device has had no space left.
    exhausted_since: Option<Duration>,
}

impl Allowance {
    /// Whether reclamation does not help, as when another program has filled the file system.
    fn is_hopeless(&self, now: Duration) -> bool {
        (self.exhausted_since).is_some_and(|since| now.saturating_sub(since) >= PATIENCE)
    }

    fn refuses(&self, effect: Effect, now: Duration) -> bool {
        if self.exhausted_since.is_some() {
            return self.is_hopeless(now);
        }
        match effect {
            Effect::Adds => self.device.room == FillLevel::Full,
            Effect::Changes => self.device.used >= self.device.capacity / 100 * FREEING_PERCENT,
            Effect::Frees => false,
        }
    }

    fn describe(&self) -> String {
        let DeviceStatus {
            replica,
            used,
            capacity,
            ..
        } = self.device;
        format!("enclosure {replica} uses {used} of {capacity} bytes")
    }
}

impl Allowances {
    /// Allows the space that a device has left, divided by `parts`.
    pub(super) fn renew(&mut self, device: DeviceStatus, parts: u64, now: Duration) {
        let left = device.capacity.saturating_sub(device.used);
        let earlier = self.0.get(&device.replica);
        let since = earlier.and_then(|earlier| earlier.exhausted_since);
        let allowance = Allowance {
            bytes: left.div_ceil(parts),
            exhausted_since: (left == 0).then(|| since.unwrap_or(now)),
            device,
        };
        self.0.insert(allowance.device.replica, allowance);
    }

    /// Forgets the other devices. An unknown device limits nothing.
    pub(super) fn retain(&mut self, is_known: impl Fn(EnclosureId) -> bool) {
        self.0.retain(|id, _| is_known(*id));
    }

    pub(super) fn are_ample(&self) -> bool {
        let mut all = self.0.values();
        all.all(|one| one.device.room == FillLevel::Ample)
    }

    /// Takes `bytes` from every device, if all have ample space and some allowance. The usual
    /// command then needs to know neither its group nor its effect.
    pub(super) fn take_if_ample(&mut self, bytes: u64) -> bool {
        let is_ample = |one: &Allowance| one.device.room == FillLevel::Ample && one.bytes > 0;
        if !self.0.values().all(is_ample) {
            return false;
        }
        for one in self.0.values_mut() {
            one.bytes = one.bytes.saturating_sub(bytes);
        }
        true
    }

    /// Takes `bytes` from the devices of a group's voters. A minority that has failed or is
    /// hopeless is left out, because a group must survive it.
    ///
    /// # Errors
    /// [`MetadataError::Full`] if a device is too full for the effect, and
    /// [`MetadataError::Unavailable`], which clients retry, until its next measurement.
    pub(super) fn take(
        &mut self,
        voters: &[EnclosureId],
        effect: Effect,
        bytes: u64,
        now: Duration,
    ) -> Result<()> {
        let is_lost = |one: &Allowance| !one.device.failure.is_empty() || one.is_hopeless(now);
        let known = self.0.iter_mut().filter(|(id, _)| voters.contains(id));
        let mut devices = Vec::from_iter(known.map(|(_, one)| one));
        let lost = devices.iter().filter(|one| is_lost(one)).count();
        if lost * 2 < voters.len() {
            devices.retain(|one| !is_lost(one));
        }
        if let Some(full) = devices.iter().find(|one| one.refuses(effect, now)) {
            return Err(MetadataError::Full(full.describe()));
        }
        if let Some(spent) = devices.iter().find(|one| one.bytes == 0) {
            return Err(MetadataError::Unavailable(format!(
                "writes wait for space on a metadata device: {}; retry later",
                spent.describe()
            )));
        }
        for one in devices {
            one.bytes = one.bytes.saturating_sub(bytes);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EFFECTS: [Effect; 3] = [Effect::Adds, Effect::Changes, Effect::Frees];

    fn measure(allowances: &mut Allowances, percents: &[u64], now: Duration) -> Vec<EnclosureId> {
        let voters = Vec::from_iter((1..).map(EnclosureId::new).take(percents.len()));
        for (replica, percent) in voters.iter().zip(percents) {
            let device = DeviceStatus {
                replica: *replica,
                capacity: 100_000,
                used: percent * 1000,
                room: FillLevel::Ample.after(*percent),
                ..DeviceStatus::default()
            };
            allowances.renew(device, 2, now);
        }
        voters
    }

    fn verdict(result: &Result<()>) -> &'static str {
        match result {
            Ok(()) => "go",
            Err(MetadataError::Full(_)) => "full",
            Err(_) => "wait",
        }
    }

    #[test]
    fn the_fullest_voter_decides_unless_it_is_in_a_hopeless_minority() {
        for (percents, seconds, expected) in [
            (&[89][..], 0, ["go", "go", "go"]),
            (&[90], 0, ["full", "go", "go"]),
            (&[10, 10, 95], 9, ["full", "full", "go"]),
            (&[100], 0, ["wait"; 3]),
            (&[100], 9, ["full"; 3]),
            (&[10, 10, 100], 0, ["wait"; 3]),
            (&[10, 10, 100], 9, ["go"; 3]),
            (&[90, 10, 100], 9, ["full", "go", "go"]),
            (&[10, 100, 100], 9, ["full"; 3]),
            (&[10, 100], 9, ["full"; 3]),
        ] {
            let mut allowances = Allowances::default();
            let now = Duration::from_secs(seconds);
            measure(&mut allowances, percents, Duration::ZERO);
            let voters = measure(&mut allowances, percents, now);
            let found = EFFECTS.map(|effect| verdict(&allowances.take(&voters, effect, 1, now)));
            assert_eq!(found, expected, "{percents:?} after {seconds} s");
        }
    }

    #[test]
    fn commands_take_a_part_of_the_space_left_and_then_wait_for_a_measurement() {
        let mut allowances = Allowances::default();
        let now = Duration::ZERO;
        let voters = measure(&mut allowances, &[10, 80], now);
        let taken = (0..100).filter(|_| allowances.take_if_ample(1000)).count();
        assert_eq!(taken, 10);
        let mut take = |voters| verdict(&allowances.take(voters, Effect::Frees, 1, now));
        assert_eq!(take(&voters), "wait");
        assert_eq!(take(&voters[..1]), "go", "a group on other devices");
        measure(&mut allowances, &[10, 80], now);
        assert!(allowances.take_if_ample(1000));
    }
}

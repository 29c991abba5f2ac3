//! Decides where a version belongs. Everything here is pure.

use std::time::Duration;

use enfilade_meta::api::class::STANDARD;
use enfilade_meta::api::record::{ObjectRecord, Place, VersionKind};
use enfilade_meta::api::residency::{CopyState, RemoteId, Restore};

use crate::path::watermarks::Watermarks;
use crate::store::rules::tiering::{Policy, Rule, is_resident};
use crate::tasks::tiering::{Goal, Local};

const DAY_SECONDS: u64 = 24 * 3600;

/// The least time that a transfer gets before its remains count as abandoned.
const ABANDONED_MIN_MS: u64 = 60_000;

/// The slowest transfer that is not taken for abandoned: about 1 MB/s.
const BYTES_PER_MS_MIN: u64 = 1000;

/// The current time, and the length of a day under the `lifecycle_day` setting.
#[derive(Debug, Clone, Copy)]
pub(super) struct Calendar {
    pub(super) now_ms: u64,
    pub(super) day: Duration,
}

impl Calendar {
    /// A duration of a rule in milliseconds, shortened like the day.
    fn scaled(self, seconds: u64) -> u64 {
        let ms = u128::from(seconds).saturating_mul(self.day.as_millis());
        u64::try_from(ms / u128::from(DAY_SECONDS)).unwrap_or(u64::MAX)
    }

    fn since(self, then_ms: u64) -> u64 {
        self.now_ms.saturating_sub(then_ms)
    }

    /// The precision of access times: an hour, or a tenth of a shorter idle time.
    pub(super) fn access_step_ms(self, rule: Option<&Rule>) -> u64 {
        let quiet = rule.and_then(Rule::quiet_seconds);
        let hour = self.scaled(3600);
        quiet.map_or(hour, |quiet| hour.min(self.scaled(quiet) / 10))
    }

    /// Whether a transfer of `len` bytes that was last active at `then_ms` has been given up.
    pub(super) fn is_abandoned(self, then_ms: u64, len: u64) -> bool {
        let allowed = self.scaled(DAY_SECONDS).max(ABANDONED_MIN_MS);
        self.since(then_ms) > allowed.saturating_add(len / BYTES_PER_MS_MIN)
    }
}

/// When a version was last written or read.
pub(crate) fn last_use_ms(record: &ObjectRecord) -> u64 {
    record.modified_ms.max(record.residency().accessed_ms)
}

/// The change that a version needs under a policy; `None` if it is where it belongs.
pub(super) fn goal(
    policy: &Policy,
    key: &str,
    record: &ObjectRecord,
    calendar: Calendar,
) -> Option<Goal> {
    if record.kind != VersionKind::Object {
        return None;
    }
    let copies = missing_copies(policy.rule_for(key), record);
    let local = local_goal(policy, key, record, calendar);
    (!copies.is_empty() || local != Local::Unchanged).then_some(Goal { copies, local })
}

/// The tiers that lack a required copy, or whose copy is damaged and can be replaced.
fn missing_copies(rule: Option<&Rule>, record: &ObjectRecord) -> Vec<RemoteId> {
    let residency = record.residency();
    let in_state = |state| residency.in_state(state);
    let has_source = record.is_local() || in_state(CopyState::Verified).next().is_some();
    let damaged = in_state(CopyState::Damaged).filter(|_| has_source);
    let required = rule.iter().flat_map(|rule| rule.copies.iter().copied());
    let mut missing: Vec<RemoteId> = required
        .chain(damaged.map(|copy| copy.remote))
        .filter(|tier| residency.verified_on(*tier).is_none())
        .collect();
    missing.sort_unstable();
    missing.dedup();
    missing
}

fn local_goal(policy: &Policy, key: &str, record: &ObjectRecord, calendar: Calendar) -> Local {
    let residency = record.residency();
    if policy.keeps_local(key) {
        return match record.is_local() && residency.class.is_none() {
            true => Local::Unchanged,
            false => Local::Recall { until_ms: None },
        };
    }
    let class = match residency.restore {
        Some(Restore::Requested { days }) => {
            let kept = calendar.scaled(u64::from(days) * DAY_SECONDS);
            let until_ms = (days > 0).then(|| calendar.now_ms.saturating_add(kept));
            return Local::Recall { until_ms };
        }
        Some(Restore::Until(end)) => residency.class.filter(|_| end <= calendar.now_ms),
        None => policy
            .rule_for(key)
            .filter(|rule| is_due(rule, record, calendar))
            .and_then(|rule| rule.tier),
    };
    match class.filter(|_| record.is_local()) {
        Some(class) => Local::Drop { class },
        None => Local::Unchanged,
    }
}

/// The class to which a version must move under a policy, where [`STANDARD`] is the bucket's
/// class; `None` if it stays. Only a pin or a read brings a version back, so none can oscillate.
pub(super) fn class_goal<'a>(
    policy: &'a Policy,
    key: &str,
    record: &ObjectRecord,
    calendar: Calendar,
) -> Option<&'a str> {
    let rule = policy.rule_for(key)?;
    let class = rule.class.as_deref()?;
    if policy.pin_for(key).is_some() {
        return is_demoted(rule, record).then_some(STANDARD);
    }
    let moves = is_resident(record) && record.extensions().class_name() != class;
    (moves && is_due(rule, record, calendar)).then_some(class)
}

/// As [`class_goal`], for a version that was just read.
pub(super) fn class_after_read<'a>(
    policy: &'a Policy,
    key: &str,
    record: &ObjectRecord,
    calendar: Calendar,
) -> Option<&'a str> {
    let rule = policy.rule_for(key).filter(|rule| rule.recall_on_read)?;
    // The request may have waited in its queue until the version was idle again.
    (is_demoted(rule, record) && !is_due(rule, record, calendar)).then_some(STANDARD)
}

/// Whether a version is in the class of a rule, as if the rule had moved it there.
pub(super) fn is_demoted(rule: &Rule, record: &ObjectRecord) -> bool {
    let chosen = record.extensions().class().filter(|class| class.chosen);
    chosen.is_some_and(|class| Some(&class.name) == rule.class.as_ref())
        && is_resident(record)
        && record.len >= rule.min_size
}

/// Whether a version meets every condition of a rule that migrates by age or by last access.
fn is_due(rule: &Rule, record: &ObjectRecord, calendar: Calendar) -> bool {
    let old = |seconds| calendar.since(record.modified_ms) >= calendar.scaled(seconds);
    // Reads within one step of the recorded time left no trace.
    let last_read_ms = last_use_ms(record).saturating_add(calendar.access_step_ms(Some(rule)));
    let quiet = |seconds| calendar.since(last_read_ms) >= calendar.scaled(seconds);
    rule.after_seconds.or(rule.idle_seconds).is_some()
        && record.len >= rule.min_size
        && rule.after_seconds.is_none_or(old)
        && rule.quiet_seconds().is_none_or(quiet)
}

/// The tier to which a version would spill; `None` if it must stay, or frees no drive space.
pub(super) fn spill_tier(
    marks: Watermarks,
    policy: &Policy,
    key: &str,
    record: &ObjectRecord,
) -> Option<RemoteId> {
    let rule = policy.rule_for(key);
    let allowed = marks.tier.is_some() || rule.is_some_and(|rule| rule.spill);
    let on_drives = record.is_local()
        && (record.content.in_record())
            .is_none_or(|blobs| blobs.iter().any(|blob| blob.place != Place::Inline));
    let movable = allowed
        && on_drives
        && record.residency().restore.is_none()
        && record.len >= rule.map_or(0, |rule| rule.min_size)
        && !policy.keeps_local(key);
    let tier = rule.and_then(|rule| rule.tier).or(marks.tier);
    tier.filter(|_| movable)
}

#[cfg(test)]
mod tests;

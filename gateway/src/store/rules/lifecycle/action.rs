//! Decides which action of a lifecycle configuration is due for a version. Pure.

use enfilade_meta::api::command::Position;
use enfilade_meta::api::query::ListedUpload;
use enfilade_meta::api::record::VersionKind;
use enfilade_meta::api::work::ScannedVersion;

use super::Lifecycle;
use super::rule::{Due, Noncurrent, Rule};

/// As in S3, smaller objects are transitioned only by a rule with a size filter.
const TRANSITION_LEN_MIN: u64 = 128 << 10;

/// The time at which rules are evaluated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Calendar {
    pub(crate) now_ms: u64,
    pub(crate) day_ms: u64,
}

impl Calendar {
    fn has_passed(self, due: Due, since_ms: u64) -> bool {
        due.at_ms(since_ms, self.day_ms) <= self.now_ms
    }
}

/// The actions that are due for a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Actions<'a> {
    /// Expiration, which applies while the version is in this position.
    pub(crate) expire: Option<Position>,
    /// The storage class of the latest transition. It applies unless the version is deleted.
    pub(crate) transition: Option<&'a str>,
}

impl Lifecycle {
    /// The actions of all enabled rules that are due for a version.
    pub(crate) fn actions(&self, version: &ScannedVersion, calendar: Calendar) -> Actions<'_> {
        let record = &version.record;
        let (mut actions, mut latest) = (Actions::default(), 0);
        for rule in self.rules.iter().filter(|rule| rule.enabled) {
            if !(rule.filter).matches(&version.key, record.len, &record.attributes.tags) {
                continue;
            }
            actions.expire = actions.expire.or_else(|| expiry(rule, version, calendar));
            if record.kind == VersionKind::DeleteMarker || !self.admits(rule, record.len) {
                continue;
            }
            for (at_ms, class) in transitions(rule, version, calendar.day_ms) {
                if (latest..=calendar.now_ms).contains(&at_ms) {
                    (latest, actions.transition) = (at_ms, Some(class));
                }
            }
        }
        actions
    }

    /// Whether an object is large enough for the transitions of a rule.
    fn admits(&self, rule: &Rule, len: u64) -> bool {
        len >= TRANSITION_LEN_MIN
            || self.minimum_size != super::MINIMUM_SIZES[0]
            || rule
                .filter
                .larger_than
                .or(rule.filter.smaller_than)
                .is_some()
    }

    /// Whether an incomplete upload is due to be aborted.
    pub(crate) fn aborts(&self, upload: &ListedUpload, calendar: Calendar) -> bool {
        self.upload_rules().any(|(prefix, days)| {
            upload.key.starts_with(prefix)
                && calendar.has_passed(Due::Days(days), upload.created_ms)
        })
    }

    /// The prefix and the days of each enabled rule that aborts uploads.
    pub(crate) fn upload_rules(&self) -> impl Iterator<Item = (&str, u64)> {
        let enabled = self.rules.iter().filter(|rule| rule.enabled);
        enabled.filter_map(|rule| Some((rule.filter.prefix(), rule.abort_upload_days?)))
    }

    /// The prefixes of the enabled rules that act on versions.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = &str> {
        let acts = |rule: &&Rule| {
            rule.expiration.is_some()
                || rule.noncurrent_expiration.is_some()
                || !rule.transitions.is_empty()
                || !rule.noncurrent_transitions.is_empty()
        };
        let enabled = self.rules.iter().filter(|rule| rule.enabled);
        enabled.filter(acts).map(|rule| rule.filter.prefix())
    }
}

fn expiry(rule: &Rule, version: &ScannedVersion, calendar: Calendar) -> Option<Position> {
    let record = &version.record;
    if !version.current {
        let action = rule.noncurrent_expiration.as_ref()?;
        // A delete marker has no size, so a size filter says nothing about it.
        let applies = record.kind == VersionKind::Object || !rule.filter.needs_object();
        let is_due = noncurrent_ms(action, version, calendar.day_ms)? <= calendar.now_ms;
        let newer = u32::try_from(action.newer_versions.unwrap_or(0)).ok()?;
        // The successor may expire first. The next one qualifies too if it is old enough.
        let age_ms = action
            .days
            .saturating_add(1)
            .saturating_mul(calendar.day_ms);
        let superseded_by_ms = (version.superseded_ms?).max(calendar.now_ms.saturating_sub(age_ms));
        return (applies && is_due).then_some(Position::Noncurrent {
            newer,
            superseded_by_ms,
        });
    }
    let action = rule.expiration.as_ref()?;
    let is_due = (action.due).is_some_and(|due| calendar.has_passed(due, record.modified_ms));
    match record.kind {
        VersionKind::Object => is_due.then_some(Position::Current),
        VersionKind::DeleteMarker => {
            let is_due = is_due || action.expired_delete_marker == Some(true);
            (is_due && version.oldest && !rule.filter.needs_object())
                .then_some(Position::LoneMarker)
        }
    }
}

/// The time of an action on a noncurrent version; `None` if it is among the exempt newest ones.
fn noncurrent_ms(action: &Noncurrent, version: &ScannedVersion, day_ms: u64) -> Option<u64> {
    // The successor's clock may have been behind.
    let since = version.superseded_ms?.max(version.record.modified_ms);
    let is_exempt = u64::from(version.newer) < action.newer_versions.unwrap_or(0);
    (!is_exempt).then(|| Due::Days(action.days).at_ms(since, day_ms))
}

/// The time and the storage class of each of a rule's transitions for a version.
fn transitions<'a>(
    rule: &'a Rule,
    version: &ScannedVersion,
    day_ms: u64,
) -> impl Iterator<Item = (u64, &'a str)> {
    let current = rule.transitions.iter().filter(|_| version.current);
    let current = current.map(move |one| {
        let at_ms = one.due.at_ms(version.record.modified_ms, day_ms);
        (at_ms, one.storage_class.as_str())
    });
    let older = rule.noncurrent_transitions.iter();
    let older = older.filter_map(move |(action, class)| {
        Some((noncurrent_ms(action, version, day_ms)?, class.as_str()))
    });
    current.chain(older)
}

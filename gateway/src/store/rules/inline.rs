//! The age at which inline objects move into volumes.

use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents, Unreadable, from_text};
use enfilade_meta::api::root::RootView;
use enfilade_meta::typed_document;

/// The age in days at which inline objects move, unless an operator has set another.
pub const COLD_DAYS_DEFAULT: u32 = 30;

/// The largest age that can be set.
pub const COLD_DAYS_MAX: u32 = 36_500;

/// The kind of the cluster document that holds the age: decimal days, or `off`.
pub(crate) const KIND: &str = "inline-days";

/// `None` for `off`.
pub(crate) struct ColdDays(Option<u32>);

typed_document!(ColdDays, KIND, |body: &[u8]| match body {
    b"off" => Ok(ColdDays(None)),
    _ => from_text(body).map(|days| ColdDays(Some(days))),
});

/// The age in [days](super::day) at which inline objects move; `None` if the schedule is off.
pub fn cold_days(documents: &Documents) -> Result<Option<u32>, Unreadable> {
    let stored = documents.read("")?;
    Ok(stored.map_or(Some(COLD_DAYS_DEFAULT), |ColdDays(days)| days))
}

/// The edit that sets [`cold_days`]; `None` if `days` exceeds [`COLD_DAYS_MAX`].
pub fn set_cold_days(days: Option<u32>) -> Option<DocumentEdit> {
    let body = match days {
        Some(days) if days > COLD_DAYS_MAX => return None,
        Some(days) => days.to_string(),
        None => "off".to_owned(),
    };
    Some(DocumentEdit::put(DocumentKey::cluster(KIND, ""), body))
}

/// Whether the standing job can have work. It has none while all buckets are too young.
pub(crate) fn is_scheduled(root: &RootView, documents: &Documents, now_ms: u64) -> bool {
    let Ok(Some(days)) = cold_days(documents) else {
        return false;
    };
    let cutoff_ms = cutoff_ms(documents, days, now_ms);
    let mut buckets = root.buckets.values();
    buckets.any(|bucket| root.tight || bucket.created_ms <= cutoff_ms)
}

/// The latest Unix time that is `days` old. For 0 days, that includes times from fast clocks.
pub(crate) fn cutoff_ms(documents: &Documents, days: u32, now_ms: u64) -> u64 {
    if days == 0 {
        return u64::MAX;
    }
    let age = super::day(documents).saturating_mul(days).as_millis();
    now_ms.saturating_sub(u64::try_from(age).unwrap_or(u64::MAX))
}

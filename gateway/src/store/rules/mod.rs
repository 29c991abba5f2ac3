//! The documents that say what happens to objects. Requests apply them, and jobs execute them.

pub(crate) mod encryption;
pub(crate) mod extraction;
pub(crate) mod inline;
pub(crate) mod lifecycle;
pub(crate) mod lock;
pub(crate) mod notification;
pub(crate) mod prefixes;
pub(crate) mod replication;
pub(crate) mod tiering;

use std::num::NonZeroU64;
use std::time::Duration;

use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents, from_text};
use enfilade_meta::typed_document;

/// The default and the maximum of [`day`].
pub const REAL_DAY: Duration = Duration::from_secs(86_400);

/// The kind of the cluster document that holds a shortened day, in decimal seconds.
const DAY: &str = "lifecycle-day";

/// A shortened day.
pub(crate) struct Day(NonZeroU64);

typed_document!(Day, DAY, |body| from_text(body).map(Day));

/// The length of a day in lifecycle and tiering rules. Object lock never uses it.
///
/// An unreadable setting gives the longest day that it could hold, so that no rule acts early.
pub fn day(documents: &Documents) -> Duration {
    match documents.read("") {
        Ok(Some(Day(seconds))) => Duration::from_secs(seconds.get()).min(REAL_DAY),
        Ok(None) | Err(_) => REAL_DAY,
    }
}

/// The edit that sets [`day`]; `None` unless `day` is from one second to [`REAL_DAY`].
pub fn set_day(day: Duration) -> Option<DocumentEdit> {
    let key = DocumentKey::cluster(DAY, "");
    match day.as_secs() {
        _ if day == REAL_DAY => Some(DocumentEdit::delete(key)),
        seconds @ 1.. if day < REAL_DAY => Some(DocumentEdit::put(key, seconds.to_string())),
        _ => None,
    }
}

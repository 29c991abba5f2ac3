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

use std::time::Duration;

use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};

/// The default and the maximum of [`day`].
pub const REAL_DAY: Duration = Duration::from_secs(86_400);

/// The kind of the cluster document that holds a shortened day, in decimal seconds.
const DAY: &str = "lifecycle-day";

/// The length of a day in lifecycle and tiering rules. Object lock never uses it.
pub fn day(documents: &Documents) -> Duration {
    let document = documents.get(&DocumentKey::cluster(DAY, ""));
    let seconds = document.and_then(|one| std::str::from_utf8(&one.body).ok()?.parse().ok());
    let day = seconds.map(Duration::from_secs);
    day.filter(|day| !day.is_zero())
        .map_or(REAL_DAY, |day| day.min(REAL_DAY))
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

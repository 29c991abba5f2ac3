//! Notices that a tier will delete an object by itself, as a bucket's lifecycle rule does.

use serde::{Deserialize, Serialize};

use super::TierStore;
use super::archive::RESTORED;
use super::provider::Headers;
use crate::RemoteError;
use crate::error::printable;

/// The response headers in which S3, Google Cloud Storage and Azure announce an expiry.
const HEADERS: [&str; 3] = ["x-amz-expiration", "x-goog-expiration", "x-ms-expiry-time"];

/// A tier's announcement that it will delete an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// The name of the object, relative to the tier's root.
    pub object: String,
    /// The header, which gives the date and usually the rule.
    pub header: String,
}

/// The announcements that the clones of a client have received.
#[derive(Default)]
pub(super) struct Expiries {
    count: u64,
    last: Option<Expiry>,
}

impl TierStore {
    /// The number of responses to this client and its clones that announced an expiry.
    pub fn expiry_count(&self) -> u64 {
        self.expiries.lock().count
    }

    /// The last announcement, unless [`Self::expiry_of`] has found it outdated.
    pub fn last_expiry(&self) -> Option<Expiry> {
        self.expiries.lock().last.clone()
    }

    /// Asks whether the tier will expire an object.
    pub async fn expiry_of(&self, name: &str) -> Result<Option<Expiry>, RemoteError> {
        let found = self.stat(name).await;
        let found = found.map(|(_, headers)| announcement(name, &headers));
        if matches!(found, Ok(None) | Err(RemoteError::NotFound(_))) {
            self.expiries
                .lock()
                .last
                .take_if(|last| last.object == name);
        }
        self.finish("find", name, found).await
    }

    /// Records the announcement in a response about an object.
    pub(super) fn note_expiry(&self, name: &str, response: &Headers) {
        if let Some(expiry) = announcement(name, response) {
            let mut expiries = self.expiries.lock();
            expiries.count += 1;
            expiries.last = Some(expiry);
        }
    }
}

/// The announcement in a response about an object. Probes and restored copies may expire.
fn announcement(name: &str, response: &Headers) -> Option<Expiry> {
    let mut values = HEADERS.iter().filter_map(|name| response.0.get(*name));
    let header = values.find(|value| !value.is_empty())?;
    let is_lasting = !name.starts_with("probes/") && !name.starts_with(RESTORED);
    is_lasting.then(|| Expiry {
        object: name.to_owned(),
        header: printable(&String::from_utf8_lossy(header.as_bytes())),
    })
}

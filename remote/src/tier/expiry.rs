//! Notices that a tier will delete an object by itself, as a bucket's lifecycle rule does.

use async_trait::async_trait;
use http::Extensions;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use serde::{Deserialize, Serialize};

use super::TierStore;
use crate::RemoteError;
use crate::error::printable;
use crate::transport::Transport;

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

/// The value of the header, in the extensions of a response.
#[derive(Clone)]
struct ExpiryHeader(String);

/// A transport that passes the header through object_store, which keeps only extensions.
#[derive(Debug, Clone)]
pub(super) struct TierTransport(pub(super) Transport);

#[async_trait]
impl HttpService for TierTransport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut response = self.0.call(request).await?;
        let mut values = HEADERS
            .iter()
            .filter_map(|name| response.headers().get(*name));
        let value = values.find(|value| !value.is_empty());
        if let Some(text) = value.map(|it| printable(&String::from_utf8_lossy(it.as_bytes()))) {
            response.extensions_mut().insert(ExpiryHeader(text));
        }
        Ok(response)
    }
}

impl HttpConnector for TierTransport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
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
        let found = self.stat(name).await.map(|(_, expiry)| expiry);
        if matches!(found, Ok(None) | Err(RemoteError::NotFound(_))) {
            self.expiries
                .lock()
                .last
                .take_if(|last| last.object == name);
        }
        self.finish("find", name, found).await
    }

    /// Records the announcement in a response about an object. Probes may expire.
    pub(super) fn note_expiry(&self, name: &str, response: &Extensions) -> Option<Expiry> {
        let header = response.get::<ExpiryHeader>();
        let ExpiryHeader(header) = header.filter(|_| !name.starts_with("probes/"))?;
        let expiry = Expiry {
            object: name.to_owned(),
            header: header.clone(),
        };
        let mut expiries = self.expiries.lock();
        expiries.count += 1;
        expiries.last = Some(expiry.clone());
        Some(expiry)
    }
}

//! Delivers JSON documents to an HTTP endpoint.

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, Uri};
use object_store::client::HttpRequest;

use crate::endpoint::http_url;
use crate::transport::{Reply, TIMEOUT, Transport, collect};
use crate::{Credentials, Endpoint, Location, Meter, Options, RemoteError, RemoteFailure};

/// A response up to this length is read, so that its connection can be used again.
const RESPONSE_MAX: usize = 64 << 10;

/// The client of one webhook. Clones share the connections.
#[derive(Clone)]
pub struct Webhook {
    transport: Transport,
    url: Uri,
    headers: HeaderMap,
}

impl Webhook {
    /// Creates the client, without a request.
    pub fn open(endpoint: &Endpoint, credentials: &Credentials) -> Result<Self, RemoteError> {
        Self::open_with(endpoint, credentials, &Options::default(), Meter::default())
    }

    /// Like [`Self::open`], with options and a meter.
    pub fn open_with(
        endpoint: &Endpoint,
        credentials: &Credentials,
        options: &Options,
        meter: Meter,
    ) -> Result<Self, RemoteError> {
        let invalid = |text: &str| RemoteError::Rejected(text.to_owned());
        let Location::Webhook(url) = &endpoint.location else {
            return Err(invalid("a webhook needs an http:// or https:// URL"));
        };
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        match credentials {
            Credentials::None => {}
            Credentials::Secret(token) => {
                let mut value = HeaderValue::from_bytes(format!("Bearer {token}").as_bytes())
                    .map_err(|_| invalid("the bearer token must be one line of text"))?;
                value.set_sensitive(true);
                headers.insert(AUTHORIZATION, value);
            }
            _ => return Err(invalid("a webhook takes only a bearer token")),
        }
        Ok(Self {
            transport: Transport::new(endpoint, options, meter)?,
            url: http_url(url).map_err(RemoteError::Rejected)?,
            headers,
        })
    }

    /// Posts the document once. Only a 2xx status is a success; a redirect is not followed.
    /// After an error, the receiver may still have processed the document.
    pub async fn post(&self, json: Bytes) -> Result<(), RemoteFailure> {
        let mut request = HttpRequest::new(json.into());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.clone();
        *request.headers_mut() = self.headers.clone();
        match self.transport.send(request, TIMEOUT).await? {
            Reply::Success(response) => {
                // The status alone acknowledges the document.
                let _ = collect(response.into_body(), RESPONSE_MAX).await;
                Ok(())
            }
            Reply::Failure(response) => {
                Err(RemoteFailure::from(response).context("the webhook responded"))
            }
        }
    }
}

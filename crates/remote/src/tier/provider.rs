//! Sends the headers and operations that object_store lacks, through its clients.
//!
//! A request carries its [`Addition`] as an extension. The transport applies it and signs the
//! request again, and returns the headers of the response as an extension.

use std::sync::Arc;

use async_trait::async_trait;
use http::header::{AUTHORIZATION, ETAG};
use http::{Extensions, HeaderMap, HeaderValue, Method};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::azure::{AzureAuthorizer, AzureCredential, AzureCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

use crate::RemoteError;
use crate::transport::Transport;

/// The kind of a tier, with what its own requests need.
pub(super) enum Provider {
    S3 {
        keys: Option<AwsCredentialProvider>,
        region: String,
        bucket: String,
    },
    Azure {
        keys: AzureCredentialProvider,
        account: String,
        /// The URL of the container.
        container: String,
        /// Empty, or `?` and a shared access signature.
        signature: String,
    },
    Google,
    Folder,
}

impl Provider {
    /// The prefix of the provider's own headers.
    pub(super) const fn prefix(&self) -> &'static str {
        match self {
            Self::S3 { .. } | Self::Folder => "x-amz",
            Self::Azure { .. } => "x-ms",
            Self::Google => "x-goog",
        }
    }

    async fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        match self {
            Self::S3 {
                keys: Some(keys),
                region,
                ..
            } => {
                let keys = keys.get_credential().await?;
                request.headers_mut().remove(AUTHORIZATION);
                let signer = AwsAuthorizer::new(&keys, "s3", region).with_sign_payload(false);
                signer.try_authorize(request, None)
            }
            Self::Azure { keys, account, .. } => match &*keys.get_credential().await? {
                key @ AzureCredential::AccessKey(_) => {
                    request.headers_mut().remove(AUTHORIZATION);
                    AzureAuthorizer::new(key, account).try_authorize(request)
                }
                // Tokens do not cover the request.
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

/// The changes to a request of object_store.
#[derive(Clone)]
pub(super) struct Addition {
    provider: Arc<Provider>,
    headers: Vec<(&'static str, String)>,
    /// The method and the parameter that turn a PUT into another operation on the object.
    operation: Option<(Method, &'static str)>,
}

impl Addition {
    pub(super) fn new(provider: &Arc<Provider>, headers: Vec<(&'static str, String)>) -> Self {
        Self {
            provider: Arc::clone(provider),
            headers,
            operation: None,
        }
    }

    pub(super) fn operation(self, method: Method, parameter: &'static str) -> Self {
        let operation = Some((method, parameter));
        Self { operation, ..self }
    }

    pub(super) fn into_extensions(self) -> Extensions {
        let mut extensions = Extensions::new();
        extensions.insert(self);
        extensions
    }

    fn apply(&self, request: &mut HttpRequest) -> Result<(), http::Error> {
        for (name, value) in &self.headers {
            request.headers_mut().insert(*name, value.parse()?);
        }
        let Some((method, parameter)) = &self.operation else {
            return Ok(());
        };
        *request.method_mut() = method.clone();
        // These belong to an upload.
        for name in [
            "x-ms-blob-type",
            "x-amz-server-side-encryption",
            "x-amz-server-side-encryption-aws-kms-key-id",
        ] {
            request.headers_mut().remove(name);
        }
        if !parameter.is_empty() {
            let uri = request.uri();
            let separator = if uri.query().is_some() { '&' } else { '?' };
            *request.uri_mut() = format!("{uri}{separator}{parameter}").parse()?;
        }
        Ok(())
    }
}

/// The headers of a response. A folder has none.
#[derive(Clone, Default)]
pub(super) struct Headers(pub(super) HeaderMap);

impl Headers {
    pub(super) fn of(mut response: Extensions) -> Self {
        response.remove().unwrap_or_default()
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.to_str().ok()
    }
}

#[derive(Debug, Clone)]
pub(super) struct TierTransport(pub(super) Transport);

#[async_trait]
impl HttpService for TierTransport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let addition = request.extensions_mut().remove::<Addition>();
        if let Some(addition) = &addition {
            let invalid = RemoteError::Rejected("the request is invalid".to_owned());
            let applied = addition.apply(&mut request);
            applied.map_err(|_| HttpError::new(HttpErrorKind::Unknown, invalid))?;
            let signed = addition.provider.sign(&mut request).await;
            signed.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        }
        let mut response = self.0.call(request).await?;
        let headers = Headers(response.headers().clone());
        response.extensions_mut().insert(headers);
        if addition.is_some() {
            // object_store requires one in every response to a PUT.
            let etag = response.headers_mut().entry(ETAG);
            etag.or_insert(HeaderValue::from_static("\"\""));
        }
        Ok(response)
    }
}

impl HttpConnector for TierTransport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

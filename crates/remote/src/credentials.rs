//! The credentials of a remote.

use std::fmt;
use std::sync::Arc;

use object_store::StaticCredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::RemoteError;
use crate::error::root_cause;
use crate::transport::{Transport, retry_config};

/// The credentials for a remote.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Credentials {
    /// Requests are not authenticated.
    #[default]
    None,
    /// An S3 key pair, or an Azure storage account and its key.
    Keys {
        access_key: String,
        secret_key: String,
    },
    /// The JSON key of a Google service account, or the bearer token of a webhook.
    Secret(String),
    /// Each process uses the provider's environment variables, or else its instance's identity.
    Ambient,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind())
    }
}

impl Credentials {
    /// The name of the variant, which is no secret.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Keys { .. } => "keys",
            Self::Secret(_) => "secret",
            Self::Ambient => "ambient",
        }
    }

    /// The source of signing keys for S3; `None` for anonymous requests.
    pub(crate) fn for_s3(
        &self,
        region: &str,
        transport: &Transport,
    ) -> Result<Option<AwsCredentialProvider>, RemoteError> {
        match self {
            Self::None => Ok(None),
            Self::Keys {
                access_key,
                secret_key,
            } => {
                // The access key becomes part of a header.
                if access_key.is_empty() || !access_key.chars().all(|c| c.is_ascii_graphic()) {
                    let text = "the access key must be printable ASCII without spaces";
                    return Err(RemoteError::Rejected(text.to_owned()));
                }
                let keys = AwsCredential {
                    key_id: access_key.clone(),
                    secret_key: secret_key.clone(),
                    token: None,
                };
                Ok(Some(Arc::new(StaticCredentialProvider::new(keys))))
            }
            Self::Secret(_) => Err(RemoteError::Rejected(
                "S3 needs an access key and a secret key".to_owned(),
            )),
            Self::Ambient => {
                ambient_s3(|name| std::env::var(name).ok(), region, transport).map(Some)
            }
        }
    }
}

/// Reads only the variables that select credentials: `AWS_ENDPOINT_URL` must not move a remote.
pub(crate) fn ambient_s3(
    variable: impl Fn(&str) -> Option<String>,
    region: &str,
    transport: &Transport,
) -> Result<AwsCredentialProvider, RemoteError> {
    use AmazonS3ConfigKey as Key;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name("unused")
        .with_region(region)
        .with_retry(retry_config())
        .with_http_connector(transport.clone());
    for (name, key) in [
        ("AWS_ACCESS_KEY_ID", Key::AccessKeyId),
        ("AWS_SECRET_ACCESS_KEY", Key::SecretAccessKey),
        ("AWS_SESSION_TOKEN", Key::Token),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
        ("AWS_ROLE_ARN", Key::RoleArn),
        ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
        ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
        (
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
            Key::ContainerCredentialsRelativeUri,
        ),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            Key::ContainerCredentialsFullUri,
        ),
        (
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            Key::ContainerAuthorizationTokenFile,
        ),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
    ] {
        if let Some(value) = variable(name).filter(|value| !value.is_empty()) {
            builder = builder.with_config(key, value.trim());
        }
    }
    let has = |key| builder.get_config_value(&key).is_some();
    let configured = has(Key::AccessKeyId)
        || (has(Key::WebIdentityTokenFile) && has(Key::RoleArn))
        || has(Key::ContainerCredentialsRelativeUri)
        || (has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile));
    let disabled = variable("AWS_EC2_METADATA_DISABLED");
    if !configured && disabled.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        let text = "the server's environment has no AWS credentials, and sets \
                    AWS_EC2_METADATA_DISABLED";
        return Err(RemoteError::Denied(text.to_owned()));
    }
    match builder.build() {
        Ok(store) => Ok(Arc::clone(store.credentials())),
        Err(error) => Err(RemoteError::Denied(format!(
            "cannot use the AWS credentials in the server's environment: {}",
            root_cause(&error)
        ))),
    }
}

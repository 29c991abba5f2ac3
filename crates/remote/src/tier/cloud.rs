//! Opens the object store of a cloud tier.

use std::sync::Arc;

use object_store::ObjectStore;
use object_store::aws::AmazonS3Builder;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;

use super::provider::{Provider, TierTransport};
use crate::error::root_cause;
use crate::transport::{Transport, retry_config};
use crate::{Credentials, Endpoint, Options, RemoteError};

type Store = Result<(Arc<dyn ObjectStore>, Provider), RemoteError>;

fn rejected(text: &str) -> RemoteError {
    RemoteError::Rejected(text.to_owned())
}

pub(super) fn s3(
    (endpoint, options): (&Endpoint, &Options),
    bucket: &str,
    credentials: &Credentials,
    transport: Transport,
) -> Store {
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(endpoint.s3_region())
        // In this style, the endpoint is the complete URL of the bucket.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(endpoint.s3_url(bucket, options))
        // The signature covers the body's checksum, so a second hash would add only processor time.
        .with_unsigned_payload(true)
        .with_disable_bulk_delete(true)
        .with_retry(retry_config());
    if let Some(key) = &options.kms_key {
        builder = builder.with_sse_kms_encryption(key);
    }
    let keys = credentials.for_s3(endpoint.s3_region(), &transport)?;
    let builder = match &keys {
        Some(provider) => builder.with_credentials(Arc::clone(provider)),
        None => builder.with_skip_signature(true),
    };
    let store = builder
        .with_http_connector(TierTransport(transport))
        .build();
    let store = store.map_err(|error| rejected(&root_cause(&error)))?;
    let provider = Provider::S3 {
        keys,
        region: endpoint.s3_region().to_owned(),
        bucket: bucket.to_owned(),
    };
    Ok((Arc::new(store), provider))
}

pub(super) fn gcs(
    endpoint: &Endpoint,
    bucket: &str,
    credentials: &Credentials,
    transport: Transport,
) -> Store {
    // A batch would use the JSON API, which an endpoint need not have, and hide the error code.
    let builder = GoogleCloudStorageBuilder::new().with_disable_bulk_delete(true);
    let builder = match credentials {
        // An empty token keeps the builder from looking for ambient credentials.
        Credentials::None => builder.with_bearer_token("").with_skip_signature(true),
        Credentials::Secret(json) => builder.with_service_account_key(json),
        Credentials::Ambient => match std::env::var("GOOGLE_APPLICATION_CREDENTIALS") {
            Ok(path) => builder.with_application_credentials(path),
            Err(_) => builder,
        },
        Credentials::Keys { .. } => {
            return Err(rejected(
                "gs:// needs the JSON key of a service account; for HMAC keys, use s3://BUCKET \
                 with --endpoint https://storage.googleapis.com",
            ));
        }
    };
    let store = builder
        .with_bucket_name(bucket)
        .with_base_url(
            endpoint
                .server()
                .unwrap_or("https://storage.googleapis.com"),
        )
        .with_retry(retry_config())
        .with_http_connector(TierTransport(transport))
        .build();
    // The parser's error can quote the key.
    let invalid = "the Google credentials are not a readable JSON key of a service account";
    let store = store.map_err(|_| rejected(invalid))?;
    Ok((Arc::new(store), Provider::Google))
}

pub(super) fn azure(
    endpoint: &Endpoint,
    container: &str,
    credentials: &Credentials,
    transport: Transport,
) -> Store {
    let mut signature = String::new();
    let mut builder = match credentials {
        Credentials::Keys {
            access_key,
            secret_key,
        } => {
            let builder = MicrosoftAzureBuilder::new().with_account(access_key);
            // An account key is base64 text, and a shared access signature is a query.
            match secret_key.contains('&') {
                true => {
                    signature = format!("?{}", secret_key.trim_start_matches('?'));
                    builder.with_config(AzureConfigKey::SasKey, secret_key)
                }
                false => builder.with_access_key(secret_key),
            }
        }
        Credentials::Ambient => ambient_azure(),
        Credentials::None | Credentials::Secret(_) => {
            return Err(rejected(
                "az:// needs the storage account as the access key, and its key or a shared \
                 access signature as the secret key",
            ));
        }
    };
    // The account becomes part of a host name and of a header.
    let account = builder.get_config_value(&AzureConfigKey::AccountName);
    let account = account.unwrap_or_default();
    if account.is_empty() || !account.chars().all(|c| c.is_ascii_alphanumeric()) {
        return Err(rejected(
            "the name of the storage account must consist of letters and digits; ambient \
             credentials take it from AZURE_STORAGE_ACCOUNT_NAME",
        ));
    }
    let mut server = format!("https://{account}.blob.core.windows.net");
    if let Some(own) = endpoint.server() {
        own.clone_into(&mut server);
        builder = builder.with_endpoint(server.clone());
    }
    let store = builder
        .with_container_name(container)
        .with_retry(retry_config())
        .with_http_connector(TierTransport(transport))
        .build();
    // The decoder's error can quote a part of the key.
    let invalid = "the Azure credentials are invalid; an account key is base64 text, and a \
                   shared access signature looks like sv=...&sig=...";
    let store = store.map_err(|_| rejected(invalid))?;
    let provider = Provider::Azure {
        keys: Arc::clone(store.credentials()),
        account,
        container: format!("{server}/{container}"),
        signature,
    };
    Ok((Arc::new(store), provider))
}

/// Reads only the variables that select credentials, so that no other can move the tier.
fn ambient_azure() -> MicrosoftAzureBuilder {
    use AzureConfigKey as Key;
    let mut builder = MicrosoftAzureBuilder::new();
    for (name, key) in [
        ("AZURE_STORAGE_ACCOUNT_NAME", Key::AccountName),
        ("AZURE_STORAGE_ACCOUNT_KEY", Key::AccessKey),
        ("AZURE_CLIENT_ID", Key::ClientId),
        ("AZURE_CLIENT_SECRET", Key::ClientSecret),
        ("AZURE_TENANT_ID", Key::AuthorityId),
        ("AZURE_AUTHORITY_HOST", Key::AuthorityHost),
        ("AZURE_FEDERATED_TOKEN_FILE", Key::FederatedTokenFile),
        ("IDENTITY_ENDPOINT", Key::MsiEndpoint),
    ] {
        if let Ok(value) = std::env::var(name) {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

//! Server-side encryption: chooses the key of a new object and recovers the key of a stored one.
//!
//! Every object has a random data key. Its record holds that key wrapped by the cluster keyring
//! (SSE-S3), a named KMS key (SSE-KMS) or the client's own key (SSE-C), which is never stored.

pub(crate) mod default;
mod headers;

use enfilade_crypto::DataKey;
use enfilade_meta::api::extension::{Encryption, KeySource};
use enfilade_meta::api::root::Bucket;
use http::HeaderMap;
use s3s::S3Result;

pub(crate) use self::headers::{CustomerKey, add_headers};
use crate::front::request::RequestContext;
use crate::front::s3::{Backend, errors};
use crate::store::rules::encryption::{DefaultEncryption, managed_source};

/// How a new object is to be encrypted.
pub(crate) enum Mode {
    /// SSE-S3 or SSE-KMS.
    Managed(KeySource),
    /// SSE-C.
    Customer(CustomerKey),
}

impl Mode {
    /// The mode that the request's headers name, if any.
    ///
    /// # Errors
    /// 400 for malformed or contradictory headers.
    pub(crate) fn requested(context: &RequestContext) -> S3Result<Option<Self>> {
        let managed = managed_source(&context.extras.headers)?;
        let mode = match (managed, CustomerKey::of_target(context)?) {
            (None, None) => return Ok(None),
            (Some(source), None) => Self::Managed(source),
            (None, Some(key)) => Self::Customer(key),
            (Some(_), Some(_)) => {
                return Err(errors::invalid_argument(
                    "x-amz-server-side-encryption cannot be combined with a customer-provided key",
                ));
            }
        };
        Ok(Some(mode))
    }

    /// The mode of a new object: the request's, or else the bucket's default.
    ///
    /// # Errors
    /// As [`Self::requested`]; `AccessDenied` for SSE-C in a bucket that blocks it.
    pub(crate) fn of_new_object(
        backend: &Backend,
        context: &RequestContext,
        bucket: &Bucket,
    ) -> S3Result<Option<Self>> {
        let requested = Self::requested(context)?;
        let Some(default) = backend.config::<DefaultEncryption>(bucket)? else {
            return Ok(requested);
        };
        match requested {
            Some(Self::Customer(_)) if default.blocks_customer_keys() => Err(errors::denied(
                "The bucket's encryption configuration blocks uploads with SSE-C",
            )),
            Some(mode) => Ok(Some(mode)),
            None => Ok(default.source().map(Self::Managed)),
        }
    }

    /// Whether an object with this `encryption` is already stored in this mode, under the same key.
    pub(crate) fn matches(&self, encryption: &Encryption) -> bool {
        match self {
            Self::Managed(source) => *source == encryption.source,
            Self::Customer(customer) => {
                encryption.source == KeySource::Customer
                    && customer.key.unwrap_key(&encryption.wrapped_key).is_ok()
            }
        }
    }
}

/// The key of an encrypted object or upload.
pub(crate) struct Cipher {
    pub(crate) key: DataKey,
    /// The part that the record stores.
    pub(crate) encryption: Encryption,
}

impl Cipher {
    /// Generates and wraps the key of a new object; `None` without a `mode`.
    ///
    /// # Errors
    /// See [`errors::kms`].
    pub(crate) async fn generate(backend: &Backend, mode: Option<Mode>) -> S3Result<Option<Self>> {
        let Some(mode) = mode else { return Ok(None) };
        let key = DataKey::generate();
        let (wrapped_key, source) = match mode {
            Mode::Customer(customer) => (customer.key.wrap(&key), KeySource::Customer),
            Mode::Managed(source) => {
                let documents = backend.view.documents();
                let wrapped = Box::pin(backend.kms.wrap(&documents, &source, &key)).await;
                (wrapped.map_err(errors::kms)?, source)
            }
        };
        let encryption = Encryption {
            source,
            wrapped_key,
        };
        Ok(Some(Self { key, encryption }))
    }

    /// Recovers the key of a stored object or upload; `None` if it is not encrypted.
    ///
    /// # Errors
    /// As [`check_customer_key`]; see also [`errors::kms`].
    pub(crate) async fn unlock(
        backend: &Backend,
        encryption: Option<&Encryption>,
        customer: Option<&CustomerKey>,
    ) -> S3Result<Option<Self>> {
        let unwrapped = check_customer_key(encryption, customer)?;
        let Some(encryption) = encryption else {
            return Ok(None);
        };
        let key = match unwrapped {
            Some(key) => key,
            None => Box::pin(backend.kms.unwrap_key(encryption))
                .await
                .map_err(errors::kms)?,
        };
        let encryption = encryption.clone();
        Ok(Some(Self { key, encryption }))
    }

    /// Whether the client holds the key. Then metadata must not reveal digests of the plaintext.
    pub(crate) fn is_customer(&self) -> bool {
        self.encryption.source == KeySource::Customer
    }
}

/// Checks that the request carries a customer key exactly if the object needs one, and returns the
/// data key that it unwraps. Does not contact the key service.
///
/// # Errors
/// 400 when the key is missing, wrong or not applicable.
pub(crate) fn check_customer_key(
    encryption: Option<&Encryption>,
    customer: Option<&CustomerKey>,
) -> S3Result<Option<DataKey>> {
    let needed = encryption.filter(|encryption| encryption.source == KeySource::Customer);
    match (needed, customer) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(errors::invalid_request(
            "The object is not encrypted with a customer-provided key. Omit the SSE-C headers",
        )),
        (Some(_), None) => Err(errors::invalid_request(
            "The object is encrypted with a customer-provided key. Send the key in the SSE-C \
             headers",
        )),
        (Some(encryption), Some(customer)) => {
            let text = "The customer-provided key is not the key that encrypted the object";
            let key = customer.key.unwrap_key(&encryption.wrapped_key);
            key.map(Some).map_err(|_| errors::invalid_argument(text))
        }
    }
}

/// An upload's encryption is chosen when it is created. Some clients repeat the choice with each
/// part, which is ignored, unless it would leave them believing that plaintext is encrypted.
///
/// # Errors
/// 400 when the request names a mode and the upload is not encrypted.
pub(crate) fn check_repeated(request: &HeaderMap, upload: Option<&Encryption>) -> S3Result<()> {
    match (managed_source(request)?, upload) {
        (Some(_), None) => Err(errors::invalid_argument(
            "The upload is not encrypted. Send x-amz-server-side-encryption with \
             CreateMultipartUpload",
        )),
        _ => Ok(()),
    }
}

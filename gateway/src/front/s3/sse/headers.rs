//! The `x-amz-server-side-encryption*` headers of requests and responses.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use enfilade_crypto::DataKey;
use enfilade_meta::api::extension::{Encryption, KeySource};
use http::{HeaderMap, HeaderValue};
use md5::{Digest, Md5};
use s3s::{S3ErrorCode, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::errors;
use crate::store::rules::encryption::{
    AES256, ALGORITHM, AWS_KMS, KMS_CONTEXT, KMS_KEY_ID, invalid,
};

/// The algorithm, the key and the key's MD5, for the object that a request addresses.
const CUSTOMER: [&str; 3] = [
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-server-side-encryption-customer-key-md5",
];

/// The same for the source of a copy.
const SOURCE_CUSTOMER: [&str; 3] = [
    "x-amz-copy-source-server-side-encryption-customer-algorithm",
    "x-amz-copy-source-server-side-encryption-customer-key",
    "x-amz-copy-source-server-side-encryption-customer-key-md5",
];

/// A key that the client sent with the request (SSE-C).
pub(crate) struct CustomerKey {
    pub(super) key: DataKey,
}

impl CustomerKey {
    /// The key for the object that the request addresses.
    ///
    /// # Errors
    /// 400 when the headers are incomplete or malformed, or crossed a network without TLS.
    pub(crate) fn of_target(context: &RequestContext) -> S3Result<Option<Self>> {
        Self::parse(&context.extras.headers, CUSTOMER, is_private(context))
    }

    /// The key for the source of a copy.
    ///
    /// # Errors
    /// As [`Self::of_target`].
    pub(crate) fn of_source(context: &RequestContext) -> S3Result<Option<Self>> {
        let headers = &context.extras.headers;
        Self::parse(headers, SOURCE_CUSTOMER, is_private(context))
    }

    fn parse(headers: &HeaderMap, names: [&str; 3], private: bool) -> S3Result<Option<Self>> {
        if !headers.keys().any(|name| names.contains(&name.as_str())) {
            return Ok(None);
        }
        if !private {
            return Err(errors::invalid_request(
                "Requests with a customer-provided encryption key must use HTTPS",
            ));
        }
        let [algorithm, key, md5] = names.map(|name| {
            let value = headers.get(name).map(HeaderValue::as_bytes);
            value.ok_or_else(|| invalid(name, "is required with a customer-provided key"))
        });
        if algorithm? != AES256.as_bytes() {
            let text = format!("The header {} must be {AES256}", names[0]);
            let code = S3ErrorCode::InvalidEncryptionAlgorithmError;
            return Err(errors::error(code, text));
        }
        let key = STANDARD.decode(key?).ok();
        let key = key.and_then(|key| DataKey::from_opened(key).ok());
        let key = key.ok_or_else(|| invalid(names[1], "must be 32 bytes in base64"))?;
        if STANDARD.decode(md5?).ok() != Some(Md5::digest(key.expose()).to_vec()) {
            return Err(invalid(names[2], "is not the MD5 of the key").into());
        }
        Ok(Some(Self { key }))
    }
}

/// Whether the request could not be read on a network.
fn is_private(context: &RequestContext) -> bool {
    let peer = context.peer.map(|peer| peer.to_canonical());
    context.secure || peer.is_some_and(|peer| peer.is_loopback())
}

/// Adds the headers that report an object's `encryption` to the response to `request`.
pub(crate) fn add_headers(
    encryption: Option<&Encryption>,
    request: &HeaderMap,
    response: &mut HeaderMap,
) {
    let mut set = |name: &'static str, value: &[u8]| {
        if let Some(value) = HeaderValue::from_bytes(value)
            .ok()
            .filter(|v| !v.is_empty())
        {
            response.insert(name, value);
        }
    };
    match encryption.map(|encryption| &encryption.source) {
        None => {}
        Some(KeySource::Cluster) => set(ALGORITHM, AES256.as_bytes()),
        Some(KeySource::Kms { key_id, .. }) => {
            set(ALGORITHM, AWS_KMS.as_bytes());
            set(KMS_KEY_ID, key_id.as_bytes());
            // S3 echoes the context to the request that supplied it, and to no reader.
            if let Some(context) = request.get(KMS_CONTEXT) {
                set(KMS_CONTEXT, context.as_bytes());
            }
        }
        Some(KeySource::Customer) => {
            set(CUSTOMER[0], AES256.as_bytes());
            if let Some(md5) = request.get(CUSTOMER[2]) {
                set(CUSTOMER[2], md5.as_bytes());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use s3s::S3Error;

    use super::*;
    use crate::store::kms::DEFAULT_KEY;
    use crate::store::rules::encryption::managed_source;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pairs = pairs.iter();
        pairs
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    fn customer(key: &[u8]) -> HeaderMap {
        headers(&[
            (CUSTOMER[0], AES256),
            (CUSTOMER[1], &STANDARD.encode(key)),
            (CUSTOMER[2], &STANDARD.encode(Md5::digest(key))),
        ])
    }

    fn refusal(headers: &HeaderMap, private: bool) -> String {
        let error = CustomerKey::parse(headers, CUSTOMER, private)
            .err()
            .unwrap();
        assert_eq!(error.status_code(), Some(http::StatusCode::BAD_REQUEST));
        error.message().unwrap().to_owned()
    }

    #[test]
    fn a_customer_key_requires_a_private_connection() {
        let request = customer(&[7; 32]);
        let parsed = CustomerKey::parse(&request, CUSTOMER, true).unwrap();
        assert_eq!(parsed.unwrap().key.expose(), &[7; 32]);
        assert!(refusal(&request, false).contains("HTTPS"));
        let absent = CustomerKey::parse(&HeaderMap::new(), CUSTOMER, false);
        assert!(absent.unwrap().is_none());
    }

    #[test]
    fn a_missing_or_malformed_customer_header_is_named_but_not_quoted() {
        for name in CUSTOMER {
            let mut request = customer(&[7; 32]);
            request.insert(name, HeaderValue::from_static("c2VjcmV0"));
            let message = refusal(&request, true);
            assert!(message.contains(&format!("{name} ")), "{message}");
            assert!(!message.contains("c2VjcmV0"), "{message}");
            request.remove(name);
            assert!(refusal(&request, true).contains(&format!("{name} ")));
        }
        assert!(refusal(&customer(&[7; 16]), true).contains("32 bytes"));
    }

    #[test]
    fn kms_headers_require_the_kms_algorithm() {
        for (pairs, named) in [
            (vec![(ALGORITHM, "aes:kms")], ALGORITHM),
            (vec![(KMS_KEY_ID, "key")], KMS_KEY_ID),
            (vec![(ALGORITHM, AES256), (KMS_KEY_ID, "key")], KMS_KEY_ID),
            (
                vec![(ALGORITHM, AES256), (KMS_CONTEXT, "e30=")],
                KMS_CONTEXT,
            ),
            (vec![(ALGORITHM, AWS_KMS), (KMS_CONTEXT, "{}")], KMS_CONTEXT),
            (vec![(ALGORITHM, AWS_KMS), (KMS_KEY_ID, "a b")], KMS_KEY_ID),
        ] {
            let error = S3Error::from(managed_source(&headers(&pairs)).unwrap_err());
            assert_eq!(error.code(), &S3ErrorCode::InvalidArgument);
            assert!(error.message().unwrap().contains(named), "{pairs:?}");
        }
        let expected = KeySource::Kms {
            key_id: DEFAULT_KEY.to_owned(),
            context: String::new(),
        };
        let source = managed_source(&headers(&[(ALGORITHM, AWS_KMS)]));
        assert_eq!(source.unwrap(), Some(expected));
    }
}

//! The default encryption of a bucket, and the headers that name a key of the cluster or its KMS.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::extension::KeySource;
use http::{HeaderMap, HeaderValue};

use crate::store::kms::DEFAULT_KEY;
use crate::store::text::xml::{Element, document, leaf, parent};
use crate::store::text::{Code, Invalid, Parsed};

pub(crate) const AES256: &str = "AES256";

pub(crate) const AWS_KMS: &str = "aws:kms";

/// The longest KMS key ID, as in AWS KMS.
const KEY_ID_MAX: usize = 2048;

pub(crate) const ALGORITHM: &str = "x-amz-server-side-encryption";

pub(crate) const KMS_KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";

pub(crate) const KMS_CONTEXT: &str = "x-amz-server-side-encryption-context";

const ROOT: &str = "ServerSideEncryptionConfiguration";

const BY_DEFAULT: &str = "ApplyServerSideEncryptionByDefault";

const BUCKET_KEY: &str = "BucketKeyEnabled";

const BLOCKED: &str = "BlockedEncryptionTypes";

/// The one rule of a bucket's encryption configuration. Stored as the XML that a GET returns.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DefaultEncryption {
    algorithm: Option<&'static str>,
    key_id: Option<String>,
    /// Only reported back: every object has a data key of its own.
    bucket_key: bool,
    /// `SSE-C` or `NONE`.
    blocked: Option<&'static str>,
}

impl DefaultEncryption {
    /// The configuration that encrypts with SSE-S3.
    pub(crate) fn with_cluster_key() -> Self {
        Self {
            algorithm: Some(AES256),
            ..Self::default()
        }
    }

    /// The key of objects whose request names no encryption.
    pub(crate) fn source(&self) -> Option<KeySource> {
        self.algorithm.map(|algorithm| match algorithm {
            AWS_KMS => KeySource::Kms {
                key_id: self.key_id.as_deref().unwrap_or(DEFAULT_KEY).to_owned(),
                context: String::new(),
            },
            _ => KeySource::Cluster,
        })
    }

    pub(crate) fn blocks_customer_keys(&self) -> bool {
        self.blocked == Some("SSE-C")
    }

    pub(crate) fn from_xml(xml: &[u8]) -> Parsed<Self> {
        let root = Element::parse(xml, ROOT)?;
        let rule = root.only(&["Rule"])?.required("Rule")?;
        rule.only(&[BY_DEFAULT, BUCKET_KEY, BLOCKED])?;
        let bucket_key = rule.optional(BUCKET_KEY, |flag| flag.one_of(&["true", "false"]))?;
        let mut parsed = Self {
            bucket_key: bucket_key == Some("true"),
            blocked: rule.optional(BLOCKED, |types| {
                let only = types.only(&["EncryptionType"])?;
                only.required("EncryptionType")?.one_of(&["SSE-C", "NONE"])
            })?,
            ..Self::default()
        };
        if parsed.blocked.is_some() && rule.child(BY_DEFAULT)?.is_none() {
            return Ok(parsed);
        }
        let default = rule.required(BY_DEFAULT)?;
        default.only(&["SSEAlgorithm", "KMSMasterKeyID"])?;
        let algorithm = default.required("SSEAlgorithm")?;
        parsed.algorithm = Some(algorithm.one_of(&[AES256, AWS_KMS])?);
        if let Some(key) = default.child("KMSMasterKeyID")? {
            let invalid = |problem| Err(key.error(Code::InvalidArgument, problem));
            match key.text()?.trim() {
                // Terraform sends the element empty when no key is configured.
                "" => {}
                _ if parsed.algorithm != Some(AWS_KMS) => return invalid("requires aws:kms"),
                id if !is_key_id(id) => return invalid("is not a valid key ID"),
                id => parsed.key_id = Some(id.to_owned()),
            }
        }
        Ok(parsed)
    }

    pub(crate) fn to_xml(&self) -> Bytes {
        let default = self.algorithm.map(|algorithm| {
            let key_id = self.key_id.as_ref().map(|id| leaf("KMSMasterKeyID", id));
            parent(
                BY_DEFAULT,
                &[leaf("SSEAlgorithm", algorithm), key_id.unwrap_or_default()],
            )
        });
        let blocked = self
            .blocked
            .map(|blocked| parent(BLOCKED, &[leaf("EncryptionType", blocked)]));
        let fields = [
            default.unwrap_or_default(),
            leaf(BUCKET_KEY, self.bucket_key),
            blocked.unwrap_or_default(),
        ];
        document(ROOT, &[parent("Rule", &fields)])
    }
}

impl TypedDocument for DefaultEncryption {
    const KIND: &'static str = "encryption";

    fn parse(body: &[u8]) -> Result<Self, String> {
        Self::from_xml(body).map_err(|error| error.to_string())
    }
}

pub(crate) fn invalid(name: &str, problem: &str) -> Invalid {
    Invalid::argument(format!("The header {name} {problem}"))
}

/// Whether `id` may name a KMS key. The key service decides whether that key exists.
fn is_key_id(id: &str) -> bool {
    (1..=KEY_ID_MAX).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The SSE-S3 or SSE-KMS key that a request names.
pub(crate) fn managed_source(headers: &HeaderMap) -> Parsed<Option<KeySource>> {
    let text = |name| {
        let value = headers.get(name).map(HeaderValue::to_str).transpose();
        value.map_err(|_| invalid(name, "must be ASCII"))
    };
    match (text(ALGORITHM)?, text(KMS_KEY_ID)?, text(KMS_CONTEXT)?) {
        (None, None, None) => Ok(None),
        (Some(AES256), None, None) => Ok(Some(KeySource::Cluster)),
        (Some(AWS_KMS), key_id, context) => {
            let key_id = key_id.unwrap_or(DEFAULT_KEY);
            if !is_key_id(key_id) {
                return Err(invalid(KMS_KEY_ID, "is not a valid key ID"));
            }
            if !context.is_none_or(is_context) {
                let problem = "must be a JSON object of strings, in base64";
                return Err(invalid(KMS_CONTEXT, problem));
            }
            Ok(Some(KeySource::Kms {
                key_id: key_id.to_owned(),
                context: context.unwrap_or_default().to_owned(),
            }))
        }
        (None | Some(AES256), key_id, _) => {
            let name = key_id.map_or(KMS_CONTEXT, |_| KMS_KEY_ID);
            Err(invalid(name, &format!("requires {ALGORITHM}: {AWS_KMS}")))
        }
        (Some(_), ..) => Err(invalid(ALGORITHM, "must be AES256 or aws:kms")),
    }
}

fn is_context(text: &str) -> bool {
    let json = STANDARD.decode(text).unwrap_or_default();
    serde_json::from_slice::<BTreeMap<String, String>>(&json).is_ok()
}

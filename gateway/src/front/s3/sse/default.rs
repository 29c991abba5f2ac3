//! A bucket's default encryption: `GetBucketEncryption`, `PutBucketEncryption` and
//! `DeleteBucketEncryption`.

use enfilade_core::api::extension::KeySource;
use http::StatusCode;
use s3s::dto::{
    DeleteBucketEncryptionInput, DeleteBucketEncryptionOutput, GetBucketEncryptionInput,
    GetBucketEncryptionOutput, PutBucketEncryptionInput, PutBucketEncryptionOutput,
};
use s3s::{S3ErrorCode, S3Response, S3Result};

use super::headers::{AES256, AWS_KMS, is_key_id};
use crate::front::request::RequestContext;
use crate::front::s3::config::BucketConfig;
use crate::front::s3::document::Element;
use crate::front::s3::{Backend, Document, errors};
use crate::store::kms::DEFAULT_KEY;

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

    pub(super) fn blocks_customer_keys(&self) -> bool {
        self.blocked == Some("SSE-C")
    }

    pub(crate) fn from_xml(xml: &[u8]) -> S3Result<Self> {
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
            let invalid = |problem| Err(key.error(S3ErrorCode::InvalidArgument, problem));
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

    pub(crate) fn to_xml(&self) -> S3Result<Document> {
        Document::new(ROOT, |xml| {
            xml.element("Rule", |xml| {
                if let Some(algorithm) = self.algorithm {
                    xml.element(BY_DEFAULT, |xml| {
                        xml.content("SSEAlgorithm", algorithm)?;
                        let key_id = self.key_id.as_ref();
                        key_id.map_or(Ok(()), |id| xml.content("KMSMasterKeyID", id))
                    })?;
                }
                xml.content(BUCKET_KEY, &self.bucket_key)?;
                self.blocked.map_or(Ok(()), |blocked| {
                    xml.element(BLOCKED, |xml| xml.content("EncryptionType", blocked))
                })
            })
        })
    }
}

impl BucketConfig for DefaultEncryption {
    const KIND: &'static str = "encryption";

    fn parse(body: &[u8]) -> Result<Self, String> {
        Self::from_xml(body).map_err(|error| error.to_string())
    }
}

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketEncryptionInput,
) -> S3Result<S3Response<GetBucketEncryptionOutput>> {
    let Some(config) = backend.config::<DefaultEncryption>(context.bucket()?)? else {
        return Err(errors::custom(
            "ServerSideEncryptionConfigurationNotFoundError",
            StatusCode::NOT_FOUND,
            "The server side encryption configuration was not found",
        ));
    };
    let output = GetBucketEncryptionOutput::default();
    Ok(config.to_xml()?.replacing(output))
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketEncryptionInput,
) -> S3Result<S3Response<PutBucketEncryptionOutput>> {
    let Document(xml) = DefaultEncryption::from_xml(&context.extras.body)?.to_xml()?;
    let (bucket, kind) = (context.bucket()?, DefaultEncryption::KIND);
    backend.put_config(bucket, kind, xml).await?;
    Ok(S3Response::new(PutBucketEncryptionOutput::default()))
}

pub(crate) async fn delete(
    backend: &Backend,
    context: &RequestContext,
    _input: DeleteBucketEncryptionInput,
) -> S3Result<S3Response<DeleteBucketEncryptionOutput>> {
    let (bucket, kind) = (context.bucket()?, DefaultEncryption::KIND);
    backend.delete_config(bucket, kind).await?;
    Ok(S3Response::new(DeleteBucketEncryptionOutput::default()))
}

//! XML documents that s3s cannot parse or serialize as S3 does.

use bytes::Bytes;
use s3s::xml::{SerResult, Serializer};
use s3s::{S3Response, S3Result};

use crate::front::s3::errors;
use crate::store::text::xml::NAMESPACE;

/// An XML document in the extensions of a response, which the service sends as the body.
#[derive(Clone)]
pub(crate) struct Document(pub(crate) Bytes);

impl Document {
    /// Serializes a document with this root element.
    pub(crate) fn new(
        root: &str,
        content: impl FnOnce(&mut Serializer<&mut Vec<u8>>) -> SerResult,
    ) -> S3Result<Self> {
        let mut bytes = Vec::new();
        let mut xml = Serializer::new(&mut bytes);
        xml.decl()
            .and_then(|()| xml.element_with_ns(root, NAMESPACE, content))
            .map_err(|error| errors::internal("failed to serialize the response", error))?;
        Ok(Self(bytes.into()))
    }

    /// A response with the headers of `output` and this body.
    pub(crate) fn replacing<T>(self, output: T) -> S3Response<T> {
        let mut response = S3Response::new(output);
        response.extensions.insert(self);
        response
    }
}

/// The body that s3s gets for an operation whose handler parses the real one as an [`Element`].
/// s3s would skip unknown elements, and its errors name no field.
pub(crate) fn stand_in(operation: &str) -> Option<&'static str> {
    Some(match operation {
        "PutBucketTagging" | "PutObjectTagging" => "<Tagging><TagSet></TagSet></Tagging>",
        "PutBucketCors" => {
            "<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod>\
             <AllowedOrigin>*</AllowedOrigin></CORSRule></CORSConfiguration>"
        }
        "PutBucketLifecycleConfiguration" => {
            "<LifecycleConfiguration><Rule><Status>Disabled</Status></Rule>\
             </LifecycleConfiguration>"
        }
        "PutObjectLockConfiguration" => "<ObjectLockConfiguration></ObjectLockConfiguration>",
        "RestoreObject" => "<RestoreRequest></RestoreRequest>",
        "SelectObjectContent" => {
            "<SelectObjectContentRequest><Expression></Expression><ExpressionType>SQL\
             </ExpressionType><InputSerialization></InputSerialization><OutputSerialization>\
             </OutputSerialization></SelectObjectContentRequest>"
        }
        "PutObjectRetention" => "<Retention></Retention>",
        "PutObjectLegalHold" => "<LegalHold></LegalHold>",
        "PutBucketOwnershipControls" => {
            "<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule>\
             </OwnershipControls>"
        }
        "PutPublicAccessBlock" => {
            "<PublicAccessBlockConfiguration></PublicAccessBlockConfiguration>"
        }
        "PutBucketEncryption" => {
            "<ServerSideEncryptionConfiguration><Rule></Rule></ServerSideEncryptionConfiguration>"
        }
        "PutBucketNotificationConfiguration" => {
            "<NotificationConfiguration></NotificationConfiguration>"
        }
        "PutBucketReplication" => {
            "<ReplicationConfiguration><Role></Role><Rule><Status>Disabled</Status><Destination>\
             <Bucket></Bucket></Destination></Rule></ReplicationConfiguration>"
        }
        "PutBucketAcl" | "PutObjectAcl" => "",
        _ => return None,
    })
}

//! XML documents that s3s cannot parse or serialize as S3 does.

use std::fmt::Write as _;

use bytes::Bytes;
use s3s::xml::{SerResult, Serialize, Serializer};
use s3s::{S3Response, S3Result};

use crate::front::s3::errors;
use crate::store::text::xml::{NAMESPACE, is_forbidden};

/// An XML document in the extensions of a response, which the service sends as the body.
#[derive(Clone)]
pub(crate) struct Document(pub(crate) Bytes);

impl Document {
    /// Serializes a document with this root element.
    pub(crate) fn new(
        root: &str,
        content: impl FnOnce(&mut Serializer<&mut Vec<u8>>) -> SerResult,
    ) -> S3Result<Self> {
        Self::write(|xml| xml.element_with_ns(root, NAMESPACE, content))
    }

    /// Serializes an output that holds keys or other text of the client. s3s would fail on a
    /// control character in them, after the operation has taken effect.
    pub(crate) fn of(output: &impl Serialize) -> S3Result<Self> {
        Self::write(|xml| output.serialize(xml))
    }

    fn write(root: impl FnOnce(&mut Serializer<&mut Vec<u8>>) -> SerResult) -> S3Result<Self> {
        let mut bytes = Vec::with_capacity(1024);
        let mut xml = Serializer::new(&mut bytes);
        xml.decl()
            .and_then(|()| root(&mut xml))
            .map_err(|error| errors::internal("failed to serialize the response", error))?;
        // A response is charged for its length.
        bytes.shrink_to_fit();
        Ok(Self(bytes.into()))
    }

    /// A response with the headers of `output` and this body.
    pub(crate) fn replacing<T>(self, output: T) -> S3Response<T> {
        let mut response = S3Response::new(output);
        response.extensions.insert(self);
        response
    }
}

/// The response for an output that has no header fields; see [`Document::of`].
pub(crate) fn respond<T: Serialize + Default>(output: T) -> S3Result<S3Response<T>> {
    Ok(Document::of(&output)?.replacing(T::default()))
}

/// Writes the characters that XML forbids as references, as S3 does, and also carriage returns,
/// which a parser would turn into line feeds. `None` if the document needs no change.
pub(crate) fn with_references(document: &[u8]) -> Option<Bytes> {
    let needs_reference = |character| character == '\r' || is_forbidden(character);
    // Searching bytes is faster than decoding. U+FFFE and U+FFFF begin with 0xEF.
    if !document.iter().any(|byte| *byte < b' ' || *byte == 0xEF) {
        return None;
    }
    let document = str::from_utf8(document).ok()?;
    let mut written = String::new();
    let mut copied = 0;
    for (at, found) in document.match_indices(needs_reference) {
        written.push_str(&document[copied..at]);
        let code = u32::from(found.chars().next()?);
        write!(written, "&#x{code:x};").expect("a string accepts any text");
        copied = at + found.len();
    }
    if copied == 0 {
        return None;
    }
    written.push_str(&document[copied..]);
    written.shrink_to_fit();
    Some(written.into())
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

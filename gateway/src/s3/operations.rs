//! The table of S3 operations.
//!
//! Routing, the `S3` trait implementation, body buffering, authorization and metric labels all
//! derive from this table. To add an operation, write its handler and add a row:
//!
//! - `route`: the method, the target, and the selectors that a request must all match. The first
//!   matching row wins, so a row goes above those with fewer selectors.
//! - `parameters`: the other query parameters that s3s parses.
//! - `body`, `action`, `flags`: see [`BodyKind`], [`Action`] and [`Flag`].
//! - `s3s`: the trait method, with its input and output types.
//! - `handler`: an `async fn(&Backend, &RequestContext, Input) -> S3Result<S3Response<Output>>`.

use s3s::{S3, S3Request, S3Response, S3Result, dto};
use tracing::Instrument;

use crate::auth::Action;
use crate::request::Selector::{CopySource, Query, QueryValue};
use crate::request::{BodyKind, Flag, Operation, RequestContext, Target};
use crate::s3::{Backend, bucket, errors, list, multipart, object};

/// Generates [`OPERATIONS`] and the `S3` implementation from the same rows.
macro_rules! operations {
    ($($name:ident {
        route: $method:ident $target:ident $selectors:expr,
        parameters: $parameters:expr,
        body: $body:ident,
        action: $action:expr,
        flags: [$($flag:ident),*],
        s3s: $function:ident($input:ident) -> $output:ident,
        handler: $handler:path,
    })*) => {
        /// All implemented operations, in routing order.
        pub(crate) static OPERATIONS: &[Operation] = &[$(
            Operation {
                name: stringify!($name),
                method: stringify!($method),
                target: Target::$target,
                selectors: &$selectors,
                parameters: &$parameters,
                body: BodyKind::$body,
                action: $action,
                flags: &[$(Flag::$flag),*],
            },
        )*];

        #[async_trait::async_trait]
        impl S3 for Backend {$(
            async fn $function(
                &self,
                mut request: S3Request<dto::$input>,
            ) -> S3Result<S3Response<dto::$output>> {
                let context = RequestContext::take(&mut request);
                check_authorized_for(&context, $action)?;
                let span = context.span.clone();
                $handler(self, &context, request.input).instrument(span).await
            }
        )*}
    };
}

/// s3s routes the request a second time. If it ever disagrees with the table, no handler may run
/// under the authorization of another action.
fn check_authorized_for(context: &RequestContext, action: Action) -> S3Result<()> {
    match context.operation.action == action {
        true => Ok(()),
        false => Err(errors::invalid_request(
            "The request matches more than one operation",
        )),
    }
}

/// The query parameters of both versions of `ListObjects`.
const LISTING: [&str; 9] = [
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "list-type",
    "marker",
    "max-keys",
    "prefix",
    "start-after",
];

operations! {
    ListBuckets {
        route: GET Service [],
        parameters: ["bucket-region", "continuation-token", "max-buckets", "prefix"],
        body: Empty,
        action: Action::new("s3:ListAllMyBuckets"),
        flags: [],
        s3s: list_buckets(ListBucketsInput) -> ListBucketsOutput,
        handler: bucket::list,
    }
    GetBucketLocation {
        route: GET Bucket [Query("location")],
        parameters: [],
        body: Empty,
        action: Action::new("s3:GetBucketLocation"),
        flags: [],
        s3s: get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput,
        handler: bucket::location,
    }
    GetBucketVersioning {
        route: GET Bucket [Query("versioning")],
        parameters: [],
        body: Empty,
        action: Action::new("s3:GetBucketVersioning"),
        flags: [],
        s3s: get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput,
        handler: bucket::versioning,
    }
    ListMultipartUploads {
        route: GET Bucket [Query("uploads")],
        parameters: [
            "delimiter", "encoding-type", "key-marker", "max-uploads", "prefix", "upload-id-marker",
        ],
        body: Empty,
        action: Action::new("s3:ListBucketMultipartUploads"),
        flags: [],
        s3s: list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput,
        handler: multipart::list,
    }
    ListObjectVersions {
        route: GET Bucket [Query("versions")],
        parameters: [
            "delimiter", "encoding-type", "key-marker", "max-keys", "prefix", "version-id-marker",
        ],
        body: Empty,
        action: Action::new("s3:ListBucketVersions"),
        flags: [],
        s3s: list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput,
        handler: list::versions::list,
    }
    ListObjectsV2 {
        route: GET Bucket [QueryValue("list-type", "2")],
        parameters: LISTING,
        body: Empty,
        action: Action::new("s3:ListBucket"),
        flags: [],
        s3s: list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output,
        handler: list::objects_v2,
    }
    ListObjects {
        route: GET Bucket [],
        parameters: LISTING,
        body: Empty,
        action: Action::new("s3:ListBucket"),
        flags: [],
        s3s: list_objects(ListObjectsInput) -> ListObjectsOutput,
        handler: list::objects,
    }
    HeadBucket {
        route: HEAD Bucket [],
        parameters: [],
        body: Empty,
        action: Action::new("s3:ListBucket"),
        flags: [],
        s3s: head_bucket(HeadBucketInput) -> HeadBucketOutput,
        handler: bucket::head,
    }
    PutBucketVersioning {
        route: PUT Bucket [Query("versioning")],
        parameters: [],
        body: Xml,
        action: Action::new("s3:PutBucketVersioning"),
        flags: [],
        s3s: put_bucket_versioning(PutBucketVersioningInput) -> PutBucketVersioningOutput,
        handler: bucket::set_versioning,
    }
    CreateBucket {
        route: PUT Bucket [],
        parameters: [],
        body: Xml,
        action: Action::new("s3:CreateBucket"),
        flags: [IgnoresIfAbsent],
        s3s: create_bucket(CreateBucketInput) -> CreateBucketOutput,
        handler: bucket::create,
    }
    DeleteObjects {
        route: POST Bucket [Query("delete")],
        parameters: [],
        body: Xml,
        action: Action::versioned("s3:DeleteObject", "s3:DeleteObjectVersion"),
        flags: [KeysInBody],
        s3s: delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput,
        handler: object::delete::many,
    }
    DeleteBucket {
        route: DELETE Bucket [],
        parameters: [],
        body: Empty,
        action: Action::new("s3:DeleteBucket"),
        flags: [StrictQuery],
        s3s: delete_bucket(DeleteBucketInput) -> DeleteBucketOutput,
        handler: bucket::delete,
    }
    GetObjectAttributes {
        route: GET Object [Query("attributes")],
        parameters: ["versionId"],
        body: Empty,
        action: Action::versioned("s3:GetObjectAttributes", "s3:GetObjectVersionAttributes"),
        flags: [ReadsObject],
        s3s: get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput,
        handler: object::attributes,
    }
    GetObjectTagging {
        route: GET Object [Query("tagging")],
        parameters: ["versionId"],
        body: Empty,
        action: Action::versioned("s3:GetObjectTagging", "s3:GetObjectVersionTagging"),
        flags: [],
        s3s: get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput,
        handler: object::tagging,
    }
    ListParts {
        route: GET Object [Query("uploadId")],
        parameters: ["max-parts", "part-number-marker"],
        body: Empty,
        action: Action::new("s3:ListMultipartUploadParts"),
        flags: [],
        s3s: list_parts(ListPartsInput) -> ListPartsOutput,
        handler: multipart::parts::list,
    }
    GetObject {
        route: GET Object [],
        parameters: ["partNumber", "versionId"],
        body: Empty,
        action: Action::GET_OBJECT,
        flags: [ReadsObject],
        s3s: get_object(GetObjectInput) -> GetObjectOutput,
        handler: object::get,
    }
    HeadObject {
        route: HEAD Object [],
        parameters: ["partNumber", "versionId"],
        body: Empty,
        action: Action::GET_OBJECT,
        flags: [ReadsObject],
        s3s: head_object(HeadObjectInput) -> HeadObjectOutput,
        handler: object::head,
    }
    UploadPartCopy {
        route: PUT Object [Query("partNumber"), Query("uploadId"), CopySource],
        parameters: [],
        body: Empty,
        action: Action::new("s3:PutObject"),
        flags: [IgnoresIfAbsent, CopiesRange],
        s3s: upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput,
        handler: object::copy::part,
    }
    UploadPart {
        route: PUT Object [Query("partNumber"), Query("uploadId")],
        parameters: [],
        body: Stream,
        action: Action::new("s3:PutObject"),
        flags: [IgnoresIfAbsent],
        s3s: upload_part(UploadPartInput) -> UploadPartOutput,
        handler: multipart::parts::put,
    }
    CopyObject {
        route: PUT Object [CopySource],
        parameters: [],
        body: Empty,
        action: Action::new("s3:PutObject"),
        flags: [Conditional],
        s3s: copy_object(CopyObjectInput) -> CopyObjectOutput,
        handler: object::copy::object,
    }
    PutObject {
        route: PUT Object [],
        parameters: [],
        body: Stream,
        action: Action::new("s3:PutObject"),
        flags: [Conditional],
        s3s: put_object(PutObjectInput) -> PutObjectOutput,
        handler: object::put,
    }
    CreateMultipartUpload {
        route: POST Object [Query("uploads")],
        parameters: [],
        body: Empty,
        action: Action::new("s3:PutObject"),
        flags: [Conditional],
        s3s: create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput,
        handler: multipart::create,
    }
    CompleteMultipartUpload {
        route: POST Object [Query("uploadId")],
        parameters: [],
        body: Xml,
        action: Action::new("s3:PutObject"),
        flags: [Conditional, ObjectChecksum],
        s3s: complete_multipart_upload(CompleteMultipartUploadInput)
            -> CompleteMultipartUploadOutput,
        handler: multipart::complete::upload,
    }
    AbortMultipartUpload {
        route: DELETE Object [Query("uploadId")],
        parameters: [],
        body: Empty,
        action: Action::new("s3:AbortMultipartUpload"),
        flags: [],
        s3s: abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput,
        handler: multipart::abort,
    }
    DeleteObject {
        route: DELETE Object [],
        parameters: ["versionId"],
        body: Empty,
        action: Action::versioned("s3:DeleteObject", "s3:DeleteObjectVersion"),
        flags: [Conditional],
        s3s: delete_object(DeleteObjectInput) -> DeleteObjectOutput,
        handler: object::delete::one,
    }
}

//! The rows of the operations on objects.

/// Passes the given rows and these to `operations!`.
macro_rules! with_object_rows { ($($rows:tt)*) => { operations! {
    $($rows)*
    GetObjectAttributes {
        route: GET Object [Query("attributes")],
        parameters: ["versionId"],
        headers: [SSE_C],
        body: Empty,
        action: Action::GET_ATTRIBUTES,
        flags: [ReadsObject, ObjectAccess],
        s3s: get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput,
        handler: object::attributes,
    }
    GetObjectAcl {
        route: GET Object [Query("acl")],
        parameters: ["versionId"],
        body: Empty,
        action: Action::versioned("s3:GetObjectAcl", "s3:GetObjectVersionAcl"),
        flags: [ObjectAccess],
        s3s: get_object_acl(GetObjectAclInput) -> GetObjectAclOutput,
        handler: acl::get_object,
    }
    GetObjectLegalHold {
        route: GET Object [Query("legal-hold")],
        parameters: ["versionId"],
        body: Empty,
        action: Action::new("s3:GetObjectLegalHold"),
        flags: [ObjectAccess],
        s3s: get_object_legal_hold(GetObjectLegalHoldInput) -> GetObjectLegalHoldOutput,
        handler: lock::get_legal_hold,
    }
    GetObjectRetention {
        route: GET Object [Query("retention")],
        parameters: ["versionId"],
        body: Empty,
        action: Action::new("s3:GetObjectRetention"),
        flags: [ObjectAccess],
        s3s: get_object_retention(GetObjectRetentionInput) -> GetObjectRetentionOutput,
        handler: lock::get_retention,
    }
    GetObjectTagging {
        route: GET Object [Query("tagging")],
        parameters: ["versionId"],
        body: Empty,
        action: Action::versioned("s3:GetObjectTagging", "s3:GetObjectVersionTagging"),
        flags: [ObjectAccess],
        s3s: get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput,
        handler: tagging::get_object,
    }
    ListParts {
        route: GET Object [Query("uploadId")],
        parameters: ["max-parts", "part-number-marker"],
        headers: [SSE_C],
        body: Empty,
        action: Action::new("s3:ListMultipartUploadParts"),
        s3s: list_parts(ListPartsInput) -> ListPartsOutput,
        handler: multipart::parts::list,
    }
    GetObject {
        route: GET Object [],
        parameters: ["partNumber", "versionId"],
        headers: [SSE_C],
        body: Empty,
        action: Action::GET_OBJECT,
        flags: [ReadsObject, ObjectAccess],
        s3s: get_object(GetObjectInput) -> GetObjectOutput,
        handler: object::get,
    }
    HeadObject {
        route: HEAD Object [],
        parameters: ["partNumber", "versionId"],
        headers: [SSE_C],
        body: Empty,
        action: Action::GET_OBJECT,
        flags: [ReadsObject, ObjectAccess],
        s3s: head_object(HeadObjectInput) -> HeadObjectOutput,
        handler: object::head,
    }
    PutObjectAcl {
        route: PUT Object [Query("acl")],
        parameters: ["versionId"],
        headers: [ACL],
        body: Xml,
        action: Action::versioned("s3:PutObjectAcl", "s3:PutObjectVersionAcl"),
        flags: [ObjectAccess],
        s3s: put_object_acl(PutObjectAclInput) -> PutObjectAclOutput,
        handler: acl::put_object,
    }
    PutObjectLegalHold {
        route: PUT Object [Query("legal-hold")],
        parameters: ["versionId"],
        body: Xml,
        action: Action::new("s3:PutObjectLegalHold"),
        flags: [ObjectAccess],
        s3s: put_object_legal_hold(PutObjectLegalHoldInput) -> PutObjectLegalHoldOutput,
        handler: lock::put_legal_hold,
    }
    PutObjectRetention {
        route: PUT Object [Query("retention")],
        parameters: ["versionId"],
        headers: [BYPASS],
        body: Xml,
        action: Action::new("s3:PutObjectRetention"),
        flags: [ObjectAccess],
        s3s: put_object_retention(PutObjectRetentionInput) -> PutObjectRetentionOutput,
        handler: lock::put_retention,
    }
    PutObjectTagging {
        route: PUT Object [Query("tagging")],
        parameters: ["versionId"],
        body: Xml,
        action: Action::versioned("s3:PutObjectTagging", "s3:PutObjectVersionTagging"),
        flags: [ObjectAccess],
        s3s: put_object_tagging(PutObjectTaggingInput) -> PutObjectTaggingOutput,
        handler: tagging::put_object,
    }
    UploadPartCopy {
        route: PUT Object [Query("partNumber"), Query("uploadId"), CopySource],
        headers: [SSE, SSE_C, SOURCE_SSE_C],
        body: Empty,
        action: Action::PUT_OBJECT,
        flags: [IgnoresIfAbsent, CopiesRange, ContinuesUpload],
        s3s: upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput,
        handler: object::copy::part,
    }
    UploadPart {
        route: PUT Object [Query("partNumber"), Query("uploadId")],
        headers: [SSE, SSE_C],
        body: Stream,
        action: Action::PUT_OBJECT,
        flags: [IgnoresIfAbsent, ContinuesUpload],
        s3s: upload_part(UploadPartInput) -> UploadPartOutput,
        handler: multipart::parts::put,
    }
    CopyObject {
        route: PUT Object [CopySource],
        headers: [ACL, NEW_OBJECT, SSE, SSE_C, SOURCE_SSE_C, TAGGING_DIRECTIVE],
        body: Empty,
        action: Action::PUT_OBJECT,
        flags: [Conditional],
        s3s: copy_object(CopyObjectInput) -> CopyObjectOutput,
        handler: object::copy::object,
    }
    PutObject {
        route: PUT Object [],
        headers: [ACL, NEW_OBJECT, SSE, SSE_C],
        body: Stream,
        action: Action::PUT_OBJECT,
        flags: [Conditional],
        s3s: put_object(PutObjectInput) -> PutObjectOutput,
        handler: object::put,
    }
    CreateMultipartUpload {
        route: POST Object [Query("uploads")],
        headers: [ACL, NEW_OBJECT, SSE, SSE_C],
        body: Empty,
        action: Action::PUT_OBJECT,
        flags: [Conditional],
        s3s: create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput,
        handler: multipart::create,
    }
    CompleteMultipartUpload {
        route: POST Object [Query("uploadId")],
        headers: [SSE, SSE_C],
        body: Xml,
        action: Action::PUT_OBJECT,
        flags: [Conditional, ObjectChecksum, ContinuesUpload, ReturnsUrl],
        s3s: complete_multipart_upload(CompleteMultipartUploadInput)
            -> CompleteMultipartUploadOutput,
        handler: multipart::complete::upload,
    }
    RestoreObject {
        route: POST Object [Query("restore")],
        parameters: ["versionId"],
        body: Xml,
        action: Action::new("s3:RestoreObject"),
        flags: [ObjectAccess],
        s3s: restore_object(RestoreObjectInput) -> RestoreObjectOutput,
        handler: object::restore,
    }
    SelectObjectContent {
        route: POST Object [Query("select"), QueryValue("select-type", "2")],
        headers: [SSE_C],
        body: Xml,
        action: Action::GET_OBJECT,
        flags: [ObjectAccess],
        s3s: select_object_content(SelectObjectContentInput) -> SelectObjectContentOutput,
        handler: crate::front::select::object_content,
    }
    DeleteObjectTagging {
        route: DELETE Object [Query("tagging")],
        parameters: ["versionId"],
        body: Empty,
        action: Action::versioned("s3:DeleteObjectTagging", "s3:DeleteObjectVersionTagging"),
        flags: [ObjectAccess],
        s3s: delete_object_tagging(DeleteObjectTaggingInput) -> DeleteObjectTaggingOutput,
        handler: tagging::delete_object,
    }
    AbortMultipartUpload {
        route: DELETE Object [Query("uploadId")],
        body: Empty,
        action: Action::new("s3:AbortMultipartUpload"),
        s3s: abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput,
        handler: multipart::abort,
    }
    DeleteObject {
        route: DELETE Object [],
        parameters: ["versionId"],
        headers: [BYPASS],
        body: Empty,
        action: Action::versioned("s3:DeleteObject", "s3:DeleteObjectVersion"),
        flags: [Conditional],
        s3s: delete_object(DeleteObjectInput) -> DeleteObjectOutput,
        handler: object::delete::one,
    }
}}}

pub(super) use with_object_rows;

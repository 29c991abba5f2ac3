//! The rows of the operations on the service and on buckets.

/// Passes the rows to another macro.
macro_rules! bucket_rows { ($next:ident) => { $next! {
    ListBuckets {
        route: GET Service [],
        parameters: ["bucket-region", "continuation-token", "max-buckets", "prefix"],
        body: Empty,
        action: Action::new("s3:ListAllMyBuckets"),
        flags: [OfAccount],
        s3s: list_buckets(ListBucketsInput) -> ListBucketsOutput,
        handler: bucket::list,
    }
    GetBucketAccelerateConfiguration {
        route: GET Bucket [Query("accelerate")],
        body: Empty,
        action: Action::new("s3:GetAccelerateConfiguration"),
        s3s: get_bucket_accelerate_configuration(GetBucketAccelerateConfigurationInput)
            -> GetBucketAccelerateConfigurationOutput,
        handler: fixed::accelerate,
    }
    GetBucketAcl {
        route: GET Bucket [Query("acl")],
        body: Empty,
        action: Action::new("s3:GetBucketAcl"),
        s3s: get_bucket_acl(GetBucketAclInput) -> GetBucketAclOutput,
        handler: acl::get_bucket,
    }
    GetBucketCors {
        route: GET Bucket [Query("cors")],
        body: Empty,
        action: Action::new("s3:GetBucketCORS"),
        s3s: get_bucket_cors(GetBucketCorsInput) -> GetBucketCorsOutput,
        handler: cors::get,
    }
    GetBucketEncryption {
        route: GET Bucket [Query("encryption")],
        body: Empty,
        action: Action::new("s3:GetEncryptionConfiguration"),
        s3s: get_bucket_encryption(GetBucketEncryptionInput) -> GetBucketEncryptionOutput,
        handler: sse::default::get,
    }
    GetBucketLifecycleConfiguration {
        route: GET Bucket [Query("lifecycle")],
        body: Empty,
        action: Action::new("s3:GetLifecycleConfiguration"),
        s3s: get_bucket_lifecycle_configuration(GetBucketLifecycleConfigurationInput)
            -> GetBucketLifecycleConfigurationOutput,
        handler: lifecycle::get,
    }
    GetBucketLogging {
        route: GET Bucket [Query("logging")],
        body: Empty,
        action: Action::new("s3:GetBucketLogging"),
        s3s: get_bucket_logging(GetBucketLoggingInput) -> GetBucketLoggingOutput,
        handler: fixed::logging,
    }
    GetBucketNotificationConfiguration {
        route: GET Bucket [Query("notification")],
        body: Empty,
        action: Action::new("s3:GetBucketNotification"),
        s3s: get_bucket_notification_configuration(GetBucketNotificationConfigurationInput)
            -> GetBucketNotificationConfigurationOutput,
        handler: notification::get,
    }
    GetBucketOwnershipControls {
        route: GET Bucket [Query("ownershipControls")],
        body: Empty,
        action: Action::new("s3:GetBucketOwnershipControls"),
        s3s: get_bucket_ownership_controls(GetBucketOwnershipControlsInput)
            -> GetBucketOwnershipControlsOutput,
        handler: bucket::ownership::get,
    }
    GetBucketPolicy {
        route: GET Bucket [Query("policy")],
        body: Empty,
        action: Action::new("s3:GetBucketPolicy"),
        s3s: get_bucket_policy(GetBucketPolicyInput) -> GetBucketPolicyOutput,
        handler: bucket::policy::get,
    }
    GetBucketPolicyStatus {
        route: GET Bucket [Query("policyStatus")],
        body: Empty,
        action: Action::new("s3:GetBucketPolicyStatus"),
        s3s: get_bucket_policy_status(GetBucketPolicyStatusInput) -> GetBucketPolicyStatusOutput,
        handler: bucket::policy::status,
    }
    GetBucketReplication {
        route: GET Bucket [Query("replication")],
        body: Empty,
        action: Action::new("s3:GetReplicationConfiguration"),
        s3s: get_bucket_replication(GetBucketReplicationInput) -> GetBucketReplicationOutput,
        handler: replication::get,
    }
    GetBucketRequestPayment {
        route: GET Bucket [Query("requestPayment")],
        body: Empty,
        action: Action::new("s3:GetBucketRequestPayment"),
        s3s: get_bucket_request_payment(GetBucketRequestPaymentInput)
            -> GetBucketRequestPaymentOutput,
        handler: fixed::request_payment,
    }
    GetBucketTagging {
        route: GET Bucket [Query("tagging")],
        body: Empty,
        action: Action::new("s3:GetBucketTagging"),
        s3s: get_bucket_tagging(GetBucketTaggingInput) -> GetBucketTaggingOutput,
        handler: tagging::get_bucket,
    }
    GetBucketWebsite {
        route: GET Bucket [Query("website")],
        body: Empty,
        action: Action::new("s3:GetBucketWebsite"),
        s3s: get_bucket_website(GetBucketWebsiteInput) -> GetBucketWebsiteOutput,
        handler: fixed::website,
    }
    GetObjectLockConfiguration {
        route: GET Bucket [Query("object-lock")],
        body: Empty,
        action: Action::new("s3:GetBucketObjectLockConfiguration"),
        s3s: get_object_lock_configuration(GetObjectLockConfigurationInput)
            -> GetObjectLockConfigurationOutput,
        handler: lock::get_configuration,
    }
    GetPublicAccessBlock {
        route: GET Bucket [Query("publicAccessBlock")],
        body: Empty,
        action: Action::new("s3:GetBucketPublicAccessBlock"),
        s3s: get_public_access_block(GetPublicAccessBlockInput) -> GetPublicAccessBlockOutput,
        handler: bucket::public_access::get,
    }
    GetBucketLocation {
        route: GET Bucket [Query("location")],
        body: Empty,
        action: Action::new("s3:GetBucketLocation"),
        s3s: get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput,
        handler: bucket::location,
    }
    GetBucketVersioning {
        route: GET Bucket [Query("versioning")],
        body: Empty,
        action: Action::new("s3:GetBucketVersioning"),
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
        s3s: list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput,
        handler: list::versions::list,
    }
    ListObjectsV2 {
        route: GET Bucket [QueryValue("list-type", "2")],
        parameters: [
            "continuation-token", "delimiter", "encoding-type", "fetch-owner", "list-type",
            "marker", "max-keys", "prefix", "start-after",
        ],
        body: Empty,
        action: Action::new("s3:ListBucket"),
        s3s: list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output,
        handler: list::objects_v2,
    }
    ListObjects {
        route: GET Bucket [],
        parameters: [
            "continuation-token", "delimiter", "encoding-type", "fetch-owner", "list-type",
            "marker", "max-keys", "prefix", "start-after",
        ],
        body: Empty,
        action: Action::new("s3:ListBucket"),
        s3s: list_objects(ListObjectsInput) -> ListObjectsOutput,
        handler: list::objects,
    }
    HeadBucket {
        route: HEAD Bucket [],
        body: Empty,
        action: Action::new("s3:ListBucket"),
        s3s: head_bucket(HeadBucketInput) -> HeadBucketOutput,
        handler: bucket::head,
    }
    PutBucketAcl {
        route: PUT Bucket [Query("acl")],
        headers: [ACL],
        body: Xml,
        action: Action::new("s3:PutBucketAcl"),
        s3s: put_bucket_acl(PutBucketAclInput) -> PutBucketAclOutput,
        handler: acl::put_bucket,
    }
    PutBucketCors {
        route: PUT Bucket [Query("cors")],
        body: Xml,
        action: Action::new("s3:PutBucketCORS"),
        s3s: put_bucket_cors(PutBucketCorsInput) -> PutBucketCorsOutput,
        handler: cors::put,
    }
    PutBucketEncryption {
        route: PUT Bucket [Query("encryption")],
        body: Xml,
        action: Action::new("s3:PutEncryptionConfiguration"),
        s3s: put_bucket_encryption(PutBucketEncryptionInput) -> PutBucketEncryptionOutput,
        handler: sse::default::put,
    }
    PutBucketLifecycleConfiguration {
        route: PUT Bucket [Query("lifecycle")],
        headers: [LIFECYCLE],
        body: Xml,
        action: Action::new("s3:PutLifecycleConfiguration"),
        s3s: put_bucket_lifecycle_configuration(PutBucketLifecycleConfigurationInput)
            -> PutBucketLifecycleConfigurationOutput,
        handler: lifecycle::put,
    }
    PutBucketNotificationConfiguration {
        route: PUT Bucket [Query("notification")],
        body: Xml,
        action: Action::new("s3:PutBucketNotification"),
        s3s: put_bucket_notification_configuration(PutBucketNotificationConfigurationInput)
            -> PutBucketNotificationConfigurationOutput,
        handler: notification::put,
    }
    PutBucketOwnershipControls {
        route: PUT Bucket [Query("ownershipControls")],
        body: Xml,
        action: Action::new("s3:PutBucketOwnershipControls"),
        s3s: put_bucket_ownership_controls(PutBucketOwnershipControlsInput)
            -> PutBucketOwnershipControlsOutput,
        handler: bucket::ownership::put,
    }
    PutBucketPolicy {
        route: PUT Bucket [Query("policy")],
        body: Json,
        action: Action::new("s3:PutBucketPolicy"),
        s3s: put_bucket_policy(PutBucketPolicyInput) -> PutBucketPolicyOutput,
        handler: bucket::policy::put,
    }
    PutBucketReplication {
        route: PUT Bucket [Query("replication")],
        body: Xml,
        action: Action::new("s3:PutReplicationConfiguration"),
        s3s: put_bucket_replication(PutBucketReplicationInput) -> PutBucketReplicationOutput,
        handler: replication::put,
    }
    PutBucketTagging {
        route: PUT Bucket [Query("tagging")],
        body: Xml,
        action: Action::new("s3:PutBucketTagging"),
        s3s: put_bucket_tagging(PutBucketTaggingInput) -> PutBucketTaggingOutput,
        handler: tagging::put_bucket,
    }
    PutObjectLockConfiguration {
        route: PUT Bucket [Query("object-lock")],
        body: Xml,
        action: Action::new("s3:PutBucketObjectLockConfiguration"),
        s3s: put_object_lock_configuration(PutObjectLockConfigurationInput)
            -> PutObjectLockConfigurationOutput,
        handler: lock::put_configuration,
    }
    PutPublicAccessBlock {
        route: PUT Bucket [Query("publicAccessBlock")],
        body: Xml,
        action: Action::new("s3:PutBucketPublicAccessBlock"),
        s3s: put_public_access_block(PutPublicAccessBlockInput) -> PutPublicAccessBlockOutput,
        handler: bucket::public_access::put,
    }
    PutBucketVersioning {
        route: PUT Bucket [Query("versioning")],
        body: Xml,
        action: Action::new("s3:PutBucketVersioning"),
        s3s: put_bucket_versioning(PutBucketVersioningInput) -> PutBucketVersioningOutput,
        handler: bucket::set_versioning,
    }
    CreateBucket {
        route: PUT Bucket [],
        headers: [ACL, NEW_BUCKET],
        body: Xml,
        action: Action::new("s3:CreateBucket"),
        flags: [IgnoresIfAbsent, OfAccount],
        s3s: create_bucket(CreateBucketInput) -> CreateBucketOutput,
        handler: bucket::create::create,
    }
    DeleteObjects {
        route: POST Bucket [Query("delete")],
        headers: [BYPASS],
        body: Xml,
        action: Action::versioned("s3:DeleteObject", "s3:DeleteObjectVersion"),
        flags: [KeysInBody],
        s3s: delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput,
        handler: object::delete::many,
    }
    DeleteBucketCors {
        route: DELETE Bucket [Query("cors")],
        body: Empty,
        action: Action::new("s3:PutBucketCORS"),
        s3s: delete_bucket_cors(DeleteBucketCorsInput) -> DeleteBucketCorsOutput,
        handler: cors::delete,
    }
    DeleteBucketEncryption {
        route: DELETE Bucket [Query("encryption")],
        body: Empty,
        action: Action::new("s3:PutEncryptionConfiguration"),
        s3s: delete_bucket_encryption(DeleteBucketEncryptionInput) -> DeleteBucketEncryptionOutput,
        handler: sse::default::delete,
    }
    DeleteBucketLifecycle {
        route: DELETE Bucket [Query("lifecycle")],
        body: Empty,
        action: Action::new("s3:PutLifecycleConfiguration"),
        s3s: delete_bucket_lifecycle(DeleteBucketLifecycleInput) -> DeleteBucketLifecycleOutput,
        handler: lifecycle::delete,
    }
    DeleteBucketOwnershipControls {
        route: DELETE Bucket [Query("ownershipControls")],
        body: Empty,
        action: Action::new("s3:PutBucketOwnershipControls"),
        s3s: delete_bucket_ownership_controls(DeleteBucketOwnershipControlsInput)
            -> DeleteBucketOwnershipControlsOutput,
        handler: bucket::ownership::delete,
    }
    DeleteBucketPolicy {
        route: DELETE Bucket [Query("policy")],
        body: Empty,
        action: Action::new("s3:DeleteBucketPolicy"),
        s3s: delete_bucket_policy(DeleteBucketPolicyInput) -> DeleteBucketPolicyOutput,
        handler: bucket::policy::delete,
    }
    DeleteBucketReplication {
        route: DELETE Bucket [Query("replication")],
        body: Empty,
        action: Action::new("s3:PutReplicationConfiguration"),
        s3s: delete_bucket_replication(DeleteBucketReplicationInput)
            -> DeleteBucketReplicationOutput,
        handler: replication::delete,
    }
    DeleteBucketTagging {
        route: DELETE Bucket [Query("tagging")],
        body: Empty,
        action: Action::new("s3:PutBucketTagging"),
        s3s: delete_bucket_tagging(DeleteBucketTaggingInput) -> DeleteBucketTaggingOutput,
        handler: tagging::delete_bucket,
    }
    DeleteBucketWebsite {
        route: DELETE Bucket [Query("website")],
        body: Empty,
        action: Action::new("s3:DeleteBucketWebsite"),
        s3s: delete_bucket_website(DeleteBucketWebsiteInput) -> DeleteBucketWebsiteOutput,
        handler: fixed::delete_website,
    }
    DeletePublicAccessBlock {
        route: DELETE Bucket [Query("publicAccessBlock")],
        body: Empty,
        action: Action::new("s3:PutBucketPublicAccessBlock"),
        s3s: delete_public_access_block(DeletePublicAccessBlockInput)
            -> DeletePublicAccessBlockOutput,
        handler: bucket::public_access::delete,
    }
    DeleteBucket {
        route: DELETE Bucket [],
        body: Empty,
        action: Action::new("s3:DeleteBucket"),
        flags: [StrictQuery],
        s3s: delete_bucket(DeleteBucketInput) -> DeleteBucketOutput,
        handler: bucket::delete,
    }
}}}

pub(super) use bucket_rows;

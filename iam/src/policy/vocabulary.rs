//! The actions and condition keys that a policy may name.

use crate::session::CLAIMS;

/// S3's actions on buckets and objects. Those of operations that Enfilade lacks are included, so
/// that policies written for AWS can be stored unchanged.
const S3_ACTIONS: &str = "\
    AbortMultipartUpload BypassGovernanceRetention CreateBucket DeleteBucket \
    DeleteBucketOwnershipControls DeleteBucketPolicy DeleteBucketWebsite DeleteObject \
    DeleteObjectTagging DeleteObjectVersion DeleteObjectVersionTagging DescribeJob \
    GetAccelerateConfiguration GetAccountPublicAccessBlock GetAnalyticsConfiguration GetBucketAcl \
    GetBucketCORS GetBucketLocation GetBucketLogging GetBucketNotification \
    GetBucketObjectLockConfiguration GetBucketOwnershipControls GetBucketPolicy \
    GetBucketPolicyStatus GetBucketPublicAccessBlock GetBucketRequestPayment GetBucketTagging \
    GetBucketVersioning GetBucketWebsite GetEncryptionConfiguration \
    GetIntelligentTieringConfiguration GetInventoryConfiguration GetLifecycleConfiguration \
    GetMetricsConfiguration GetObject GetObjectAcl GetObjectAttributes GetObjectLegalHold \
    GetObjectRetention GetObjectTagging GetObjectTorrent GetObjectVersion GetObjectVersionAcl \
    GetObjectVersionAttributes GetObjectVersionForReplication GetObjectVersionTagging \
    GetObjectVersionTorrent GetReplicationConfiguration InitiateReplication ListAccessPoints \
    ListAllMyBuckets ListBucket ListBucketMultipartUploads ListBucketVersions \
    ListMultipartUploadParts ObjectOwnerOverrideToBucketOwner PutAccelerateConfiguration \
    PutAccountPublicAccessBlock PutAnalyticsConfiguration PutBucketAcl PutBucketCORS \
    PutBucketLogging PutBucketNotification PutBucketObjectLockConfiguration \
    PutBucketOwnershipControls PutBucketPolicy PutBucketPublicAccessBlock PutBucketRequestPayment \
    PutBucketTagging PutBucketVersioning PutBucketWebsite PutEncryptionConfiguration \
    PutIntelligentTieringConfiguration PutInventoryConfiguration PutLifecycleConfiguration \
    PutMetricsConfiguration PutObject PutObjectAcl PutObjectLegalHold PutObjectRetention \
    PutObjectTagging PutObjectVersionAcl PutObjectVersionTagging PutReplicationConfiguration \
    ReplicateDelete ReplicateObject ReplicateTags RestoreObject";

const STS_ACTIONS: &str =
    "AssumeRole AssumeRoleWithWebIdentity GetCallerIdentity GetSessionToken TagSession";

const ADMIN_ACTIONS: &str = "Read Write";

/// The keys that have a value here when they would have one on AWS.
const KEYS: &str = "\
    aws:currenttime aws:epochtime aws:federatedprovider aws:principalaccount aws:principalarn \
    aws:principalisawsservice aws:principaltype aws:referer aws:resourceaccount \
    aws:securetransport aws:sourceip aws:tokenissuetime aws:useragent aws:userid aws:username \
    s3:authtype s3:delimiter s3:if-match s3:if-none-match s3:locationconstraint s3:max-keys \
    s3:object-lock-legal-hold s3:object-lock-mode s3:object-lock-remaining-retention-days \
    s3:object-lock-retain-until-date s3:prefix s3:requestobjecttagkeys s3:resourceaccount \
    s3:signatureage s3:signatureversion s3:versionid s3:x-amz-acl s3:x-amz-content-sha256 \
    s3:x-amz-copy-source s3:x-amz-grant-full-control s3:x-amz-grant-read s3:x-amz-grant-read-acp \
    s3:x-amz-grant-write s3:x-amz-grant-write-acp s3:x-amz-metadata-directive \
    s3:x-amz-object-ownership s3:x-amz-server-side-encryption \
    s3:x-amz-server-side-encryption-aws-kms-key-id \
    s3:x-amz-server-side-encryption-customer-algorithm s3:x-amz-storage-class \
    s3:x-amz-website-redirect-location sts:externalid sts:rolesessionname";

/// Keys that AWS sets only for requests made by its own services, which never occur here.
const SERVICE_KEYS: [&str; 2] = ["aws:sourceaccount", "aws:sourcearn"];

/// Keys that are followed by `/` and the name of a tag.
const TAG_KEYS: [&str; 2] = ["s3:existingobjecttag", "s3:requestobjecttag"];

/// Keys whose value a stranger cannot choose.
pub(super) const AUDIENCE_KEYS: [&str; 7] = [
    "aws:principalaccount",
    "aws:principalarn",
    "aws:sourceaccount",
    "aws:sourcearn",
    "aws:sourceip",
    "aws:userid",
    "aws:username",
];

pub(super) fn actions(service: &str) -> impl Iterator<Item = &'static str> {
    let names = match service {
        "s3" => S3_ACTIONS,
        "sts" => STS_ACTIONS,
        "admin" => ADMIN_ACTIONS,
        _ => "",
    };
    names.split_ascii_whitespace()
}

/// Whether `name` is an action, in any case and without wildcards.
pub fn is_action(name: &str) -> bool {
    name.to_ascii_lowercase()
        .split_once(':')
        .is_some_and(|(service, name)| {
            actions(service).any(|action| action.eq_ignore_ascii_case(name))
        })
}

/// The form in which a [`crate::Context`] is asked for the key `name`, if the key is known.
pub fn canonical_key(name: &str) -> Option<String> {
    if let Some((prefix, tag)) = name.split_once('/')
        && let Some(prefix) = TAG_KEYS.iter().find(|key| key.eq_ignore_ascii_case(prefix))
    {
        return (!tag.is_empty()).then(|| format!("{prefix}/{tag}"));
    }
    let key = name.to_ascii_lowercase();
    let is_claim = key.rsplit_once(':').is_some_and(|(issuer, claim)| {
        let host = issuer.split(['/', ':']).next().unwrap_or_default();
        CLAIMS.contains(&claim)
            && !issuer.contains("://")
            && !["", "aws", "s3", "sts"].contains(&host)
    });
    let known = KEYS
        .split_ascii_whitespace()
        .chain(SERVICE_KEYS)
        .any(|known| known == key);
    (known || is_claim).then_some(key)
}

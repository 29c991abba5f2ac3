//! The actions and condition keys that a policy may name.

use crate::session::{CLAIMS, ROLES_CLAIM};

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

/// Further actions of S3. Only `TagResource` has a use here.
const UNUSED_ACTIONS: &str = "\
    CreateAccessPoint CreateJob CreateMultiRegionAccessPoint DeleteAccessPoint \
    DeleteAccessPointPolicy DeleteJobTagging GetAccessPoint GetAccessPointPolicy \
    GetAccessPointPolicyStatus GetBucketAbac GetDataAccess GetJobTagging \
    GetStorageLensConfiguration GetStorageLensDashboard HeadBucket ListJobs \
    ListMultiRegionAccessPoints ListStorageLensConfigurations ListTagsForResource \
    PauseReplication PutAccessPointPolicy PutBucketAbac PutJobTagging \
    PutStorageLensConfiguration TagResource UntagResource UpdateJobPriority UpdateJobStatus";

/// The starts of the ARNs of this cluster's resources.
pub(super) const RESOURCES: [&str; 3] = ["arn:aws:s3:::", "arn:aws:iam::", ADMIN_RESOURCE];
pub(super) const ADMIN_RESOURCE: &str = "arn:enfilade:admin:::";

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

/// Further keys. After the first five, they describe what does not
/// exist here, and so have no value, as on AWS for an account without it.
const FURTHER_KEYS: &str = "\
    aws:multifactorauthpresent aws:requestedregion aws:viaawsservice s3:objectcreationoperation \
    s3:tlsversion aws:calledvia aws:calledviafirst aws:calledvialast aws:multifactorauthage \
    aws:principalorgid aws:principalorgpaths aws:principalservicename \
    aws:principalservicenameslist aws:resourceorgid aws:resourceorgpaths aws:sourceidentity \
    aws:sourceorgid aws:sourceorgpaths aws:sourcevpc aws:sourcevpce aws:vpcsourceip \
    s3:accesspointnetworkorigin s3:dataaccesspointaccount s3:dataaccesspointarn \
    s3:inventoryaccessibleoptionalfields kms:viaservice";

/// This key is `true` while a part or a completion that was refused is tested
/// again, with the headers that created its upload.
pub(super) const HEADERS_FROM_UPLOAD: &str = "s3:headersfromupload";

/// Keys that AWS sets only for requests made by its own services, which never occur here.
const SERVICE_KEYS: [&str; 2] = ["aws:sourceaccount", "aws:sourcearn"];

/// Keys that are followed by `/` and the name of a tag.
const TAG_KEYS: [&str; 3] = ["s3:existingobjecttag", "s3:requestobjecttag", PRINCIPAL_TAG];

/// No principal has tags here.
const PRINCIPAL_TAG: &str = "aws:principaltag";

/// Keys whose value a stranger cannot choose.
pub(super) const AUDIENCE_KEYS: [&str; 11] = [
    "aws:principalaccount",
    "aws:principalarn",
    "aws:principalorgid",
    "aws:sourceaccount",
    "aws:sourcearn",
    "aws:sourceip",
    "aws:sourceorgid",
    "aws:sourcevpc",
    "aws:sourcevpce",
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
    let later = if service == "s3" { UNUSED_ACTIONS } else { "" };
    [names, later]
        .into_iter()
        .flat_map(str::split_ascii_whitespace)
}

/// Every action, with its service.
pub(super) fn all_actions() -> impl Iterator<Item = String> {
    let of = |service| actions(service).map(move |name| format!("{service}:{name}"));
    ["s3", "sts", "admin"].into_iter().flat_map(of)
}

/// Whether a name in lower case can be that of another AWS service. None resembles `s3`.
pub(super) fn is_other_service(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
    name.len() > 1
        && name.chars().all(is_plain)
        && (name.len() > 3 || !name.contains('3'))
        && actions(name).next().is_none()
}

/// Whether `text` names a resource of another service, or one of S3 that is not in a bucket.
pub(super) fn is_other_resource(text: &str) -> bool {
    let kinds = ["accesspoint", "access-grants", "job", "storage-lens"];
    match text.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", "aws", "s3", _, _, name] => kinds.iter().any(|kind| name.starts_with(kind)),
        ["arn", "aws", service, _, _, name] => is_other_service(service) && !name.is_empty(),
        _ => false,
    }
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
        (CLAIMS.contains(&claim) || claim == ROLES_CLAIM)
            && !issuer.contains("://")
            && !["", "aws", "s3", "sts"].contains(&host)
    });
    let known = KEYS
        .split_ascii_whitespace()
        .chain(FURTHER_KEYS.split_ascii_whitespace())
        .chain(SERVICE_KEYS)
        .chain([HEADERS_FROM_UPLOAD])
        .any(|known| known == key);
    (known || is_claim).then_some(key)
}

//! The action that MinIO checks for each request. Its names are case-sensitive.

use super::policy::{Holder, Statement};
use crate::policy::wildcard_matches;

/// What an action applies to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Account,
    Bucket,
    Object,
}

/// The actions that can be granted. `OURS=THEIRS` stands where MinIO checks another name. Setting
/// ACLs is absent: MinIO accepts only private ones, whereas here they can publish data.
const ACTIONS: [(Target, &str); 3] = [
    (Target::Account, "ListAllMyBuckets"),
    (
        Target::Bucket,
        "CreateBucket DeleteBucket DeleteBucketPolicy GetAccelerateConfiguration=GetBucketPolicy \
         GetBucketAcl=GetBucketPolicy GetBucketCORS=GetBucketCors GetBucketLocation \
         GetBucketLogging=GetBucketPolicy GetBucketNotification GetBucketObjectLockConfiguration \
         GetBucketPolicy GetBucketPolicyStatus GetBucketRequestPayment=GetBucketPolicy \
         GetBucketTagging GetBucketVersioning GetBucketWebsite=GetBucketPolicy \
         GetEncryptionConfiguration GetLifecycleConfiguration GetReplicationConfiguration \
         ListBucket ListBucketMultipartUploads ListBucketVersions=ListBucket \
         PutBucketCORS=PutBucketCors PutBucketNotification PutBucketObjectLockConfiguration \
         PutBucketPolicy PutBucketTagging PutBucketVersioning PutEncryptionConfiguration \
         PutLifecycleConfiguration PutReplicationConfiguration",
    ),
    (
        Target::Object,
        "AbortMultipartUpload BypassGovernanceRetention DeleteObject DeleteObjectTagging \
         DeleteObjectVersion=DeleteObject DeleteObjectVersionTagging=DeleteObjectTagging GetObject \
         GetObjectAttributes GetObjectLegalHold GetObjectRetention GetObjectTagging \
         GetObjectVersion=GetObject GetObjectVersionAttributes \
         GetObjectVersionTagging=GetObjectTagging ListMultipartUploadParts PutObject \
         PutObjectLegalHold PutObjectRetention PutObjectTagging \
         PutObjectVersionTagging=PutObjectTagging ReplicateDelete ReplicateObject ReplicateTags \
         RestoreObject",
    ),
];

/// MinIO's actions on operations that do not exist here.
const EXTENSIONS: [&str; 5] = [
    "s3:ForceDeleteBucket",
    "s3:ListenBucketNotification",
    "s3:ListenNotification",
    "s3:PutObjectFanOut",
    "s3:ResetBucketReplicationState",
];

impl Statement {
    /// Whether MinIO applies the statement to the action `s3:NAME`.
    fn selects(&self, name: &str) -> bool {
        let action = format!("s3:{name}");
        let matches = |pattern: &String| {
            wildcard_matches(pattern, &action)
                || (name == "GetObject" && pattern == "s3:GetObjectVersion")
        };
        (self.action.is_empty() || self.action.iter().any(matches))
            && !self.not_action.iter().any(matches)
    }

    /// Whether it names an action outside S3.
    pub(super) fn administers(&self) -> bool {
        let is_other = |action: &String| {
            let service = action.split_once(':').map(|(service, _)| service);
            service.is_some_and(|service| ["admin", "kms", "sts"].contains(&service))
        };
        self.action.iter().any(is_other)
    }

    /// The actions here that the statement may allow, or must deny.
    pub(super) fn actions(&self, target: Target, holder: Holder<'_>) -> Vec<String> {
        let rows = ACTIONS.iter().filter(|(of, _)| *of == target);
        let names = rows.flat_map(|(_, names)| names.split_ascii_whitespace());
        let applies = |(ours, theirs): &(&str, &str)| {
            let is_selected = self.selects(theirs);
            match (*ours, self.allows(), holder) {
                ("DeleteObjectVersion" | "ListBucketVersions", false, _) => {
                    is_selected || self.selects(ours)
                }
                // MinIO's later releases ask a service account's policy for both.
                ("DeleteObjectVersion", true, Holder::Key) => is_selected && self.selects(ours),
                ("GetObjectVersionAttributes", true, _) => {
                    is_selected && self.selects("GetObjectVersion")
                }
                ("GetObjectVersionAttributes", false, _) => {
                    is_selected || self.selects("GetObjectVersion")
                }
                // MinIO changes a retention only for a signed request.
                ("BypassGovernanceRetention" | "PutObjectRetention", true, Holder::Bucket(_)) => {
                    false
                }
                _ => is_selected,
            }
        };
        let pairs = names.map(|name| name.split_once('=').unwrap_or((name, name)));
        let applicable = pairs.filter(applies);
        applicable.map(|(ours, _)| format!("s3:{ours}")).collect()
    }

    /// What [`Self::actions`] loses.
    pub(super) fn lost_actions(&self, holder: Holder<'_>) -> Vec<String> {
        let (allows, is_public) = (self.allows(), matches!(holder, Holder::Bucket(_)));
        let only = |one, other| self.selects(one) && !self.selects(other);
        let losses = [
            (
                allows && self.administers(),
                "administrative actions are dropped; attach the policy admin or monitor instead",
            ),
            (
                only("ListBucketVersions", "ListBucket")
                    || (!allows && only("ListBucket", "ListBucketVersions")),
                "listing versions needs both an Allow of s3:ListBucket and no Deny of it or of \
                 s3:ListBucketVersions",
            ),
            (
                allows && only("HeadBucket", "ListBucket"),
                "HeadBucket needs s3:ListBucket",
            ),
            (
                allows && only("GetObjectVersionAttributes", "GetObjectVersion"),
                "the attributes of a version need s3:GetObjectVersion in the same statement",
            ),
            (
                allows && holder == Holder::Key && only("DeleteObject", "DeleteObjectVersion"),
                "deleting a version needs s3:DeleteObjectVersion in the same statement",
            ),
            (
                !allows && is_public && only("DeleteObjectVersion", "DeleteObject"),
                "the Deny of s3:DeleteObjectVersion now binds anonymous requests",
            ),
            (
                allows
                    && is_public
                    && (self.selects("PutObjectRetention")
                        || self.selects("BypassGovernanceRetention")),
                "anonymous requests cannot set or bypass a retention",
            ),
        ];
        let lost = losses.into_iter().filter(|(is_lost, _)| *is_lost);
        let is_extension = |action: &&String| allows && EXTENSIONS.contains(&action.as_str());
        let extensions = self.action.iter().filter(is_extension);
        lost.map(|(_, text)| text.to_owned())
            .chain(extensions.map(|action| format!("{action} has no counterpart")))
            .collect()
    }
}

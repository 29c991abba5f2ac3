//! IAM actions, and the ACL permissions that stand for them.

use enfilade_meta::api::extension::Permission;

/// The IAM action of an operation. IAM has separate actions for requests with a version ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Action {
    current: &'static str,
    version: &'static str,
}

impl Action {
    /// Reading an object, directly or as the source of a copy.
    pub(crate) const GET_OBJECT: Self = Self::versioned("s3:GetObject", "s3:GetObjectVersion");

    /// Reading an object's attributes, which also requires [`Self::GET_OBJECT`].
    pub(crate) const GET_ATTRIBUTES: Self =
        Self::versioned("s3:GetObjectAttributes", "s3:GetObjectVersionAttributes");

    /// Writing an object, or a part of one.
    pub(crate) const PUT_OBJECT: Self = Self::new("s3:PutObject");

    /// An action that does not depend on a version ID.
    pub(crate) const fn new(name: &'static str) -> Self {
        Self::versioned(name, name)
    }

    /// An action that is `version` for a request with a version ID, and `current` otherwise.
    pub(crate) const fn versioned(current: &'static str, version: &'static str) -> Self {
        Self { current, version }
    }

    /// The name that policies use for a request with this version ID.
    pub(crate) fn name(self, version_id: Option<&str>) -> &'static str {
        version_id.map_or(self.current, |_| self.version)
    }
}

/// The ACL that can allow an action, and the permission that it must grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AclRule {
    Bucket(Permission),
    Object(Permission),
    /// Only policies can allow the action.
    None,
}

impl AclRule {
    /// The rule for an action. Whoever may create an object may also choose its tags and its ACL,
    /// so these actions follow the bucket's ACL if `is_creation`.
    pub(super) fn of(action: &str, is_creation: bool) -> Self {
        match action {
            "s3:GetObject"
            | "s3:GetObjectVersion"
            | "s3:GetObjectAttributes"
            | "s3:GetObjectVersionAttributes" => Self::Object(Permission::Read),
            "s3:PutObjectAcl" | "s3:PutObjectTagging" if is_creation => {
                Self::Bucket(Permission::Write)
            }
            "s3:GetObjectAcl" | "s3:GetObjectVersionAcl" => Self::Object(Permission::ReadAcp),
            "s3:PutObjectAcl" | "s3:PutObjectVersionAcl" => Self::Object(Permission::WriteAcp),
            "s3:ListBucket" | "s3:ListBucketVersions" | "s3:ListBucketMultipartUploads" => {
                Self::Bucket(Permission::Read)
            }
            "s3:PutObject"
            | "s3:DeleteObject"
            | "s3:AbortMultipartUpload"
            | "s3:ListMultipartUploadParts" => Self::Bucket(Permission::Write),
            "s3:GetBucketAcl" => Self::Bucket(Permission::ReadAcp),
            "s3:PutBucketAcl" => Self::Bucket(Permission::WriteAcp),
            _ => Self::None,
        }
    }
}

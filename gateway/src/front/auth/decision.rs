//! Authorization: decides whether the caller may perform an action on a bucket or an object.
//!
//! [`RequestContext::evaluate`] is the only place that decides. It reads the cached view and the
//! record that the handler has fetched anyway, so it adds no metadata request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use enfilade_iam::{Decision, Request, decide};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::root::Bucket;
use s3s::{S3Error, S3ErrorCode, S3Result};

use crate::front::auth::action::AclRule;
use crate::front::auth::conditions::Conditions;
use crate::front::auth::{Action, signature_required};
use crate::front::request::RequestContext;
use crate::front::s3::acl::{self, BucketAcl};
use crate::front::s3::bucket::ownership::Ownership;
use crate::front::s3::bucket::policy::BucketPolicy;
use crate::front::s3::bucket::public_access::PublicAccessBlock;
use crate::front::s3::{Backend, errors};
use crate::store::owner::account_of;

/// An action on a bucket, or on one of its objects.
#[derive(Clone, Copy)]
pub(super) struct Access<'a> {
    pub(super) action: &'a str,
    pub(super) bucket: &'a Bucket,
    pub(super) key: Option<&'a str>,
    pub(super) version_id: Option<&'a str>,
    pub(super) record: Option<&'a ObjectRecord>,
    /// The value of `s3:prefix`, if it is not the request's parameter.
    pub(super) prefix: Option<&'a str>,
}

impl<'a> Access<'a> {
    pub(super) fn new(action: &'a str, bucket: &'a Bucket) -> Self {
        Self {
            action,
            bucket,
            key: None,
            version_id: None,
            record: None,
            prefix: None,
        }
    }
}

/// The outcome of an evaluation.
pub(super) struct Verdict {
    pub(super) is_allowed: bool,
    /// Whether the object's record or the request's body could change the outcome.
    pub(super) is_provisional: bool,
}

/// The configurations of a bucket that control access to it.
#[derive(Default)]
pub(super) struct Controls {
    pub(super) policy: Option<Arc<BucketPolicy>>,
    pub(super) acl: Option<Arc<BucketAcl>>,
    block: PublicAccessBlock,
    has_acls_disabled: bool,
}

impl Controls {
    pub(super) fn of(backend: &Backend, bucket: &Bucket, action: &str) -> S3Result<Self> {
        let documents = backend.view.documents();
        if documents.of_bucket(bucket.id).next().is_none() {
            return Ok(Self::default());
        }
        Ok(Self {
            policy: match backend.config(bucket) {
                // Otherwise nobody could remove a policy that no longer parses.
                Err(_) if action == "s3:DeleteBucketPolicy" => None,
                policy => policy?,
            },
            acl: backend.config(bucket)?,
            block: PublicAccessBlock::of(backend, bucket)?,
            has_acls_disabled: Ownership::of(backend, bucket)? == Ownership::BucketOwnerEnforced,
        })
    }
}

impl RequestContext {
    /// Decides whether the caller may perform `action` on a bucket or on one of its objects.
    /// `record` supplies the object's owner, ACL and tags.
    ///
    /// # Errors
    /// `AccessDenied`; 500 when a configuration of the bucket does not parse.
    pub(crate) fn authorize(
        &self,
        backend: &Backend,
        action: &str,
        bucket: &Bucket,
        key: Option<&str>,
        version_id: Option<&str>,
        record: Option<&ObjectRecord>,
    ) -> S3Result<()> {
        let access = Access {
            key,
            version_id,
            record,
            ..Access::new(action, bucket)
        };
        let is_own_action = action == self.operation.action.name(version_id);
        if !self.evaluate(backend, access)?.is_allowed {
            let is_lookup = record.is_some()
                && (is_own_action || matches!(AclRule::of(action, false), AclRule::Object(_)));
            return Err(match key.filter(|_| is_lookup) {
                Some(key) => self.object_refusal(bucket, key),
                None => self.refusal(action, &arn(&bucket.name, key)),
            });
        }
        if record.is_some() && is_own_action {
            self.is_record_authorized.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Whether [`Self::authorize`] would succeed.
    pub(crate) fn allows(
        &self,
        backend: &Backend,
        action: &str,
        bucket: &Bucket,
        key: Option<&str>,
        version_id: Option<&str>,
        record: Option<&ObjectRecord>,
    ) -> bool {
        let access = Access {
            key,
            version_id,
            record,
            ..Access::new(action, bucket)
        };
        let verdict = self.evaluate(backend, access);
        verdict.is_ok_and(|verdict| verdict.is_allowed)
    }

    /// Decides on an action that the caller's account performs for itself: listing its buckets,
    /// or creating the bucket `name`.
    ///
    /// # Errors
    /// `AccessDenied`.
    pub(crate) fn authorize_in_account(
        &self,
        backend: &Backend,
        action: &str,
        name: &str,
    ) -> S3Result<()> {
        let caller = self.caller().ok_or_else(signature_required)?;
        let (resource, account) = (arn(name, None), caller.account());
        let conditions = self.conditions(backend, account);
        let request = Request {
            action,
            resource: &resource,
            context: &conditions,
        };
        match decide(Some(caller), &request, account, None, false) {
            Decision::Allow(_) => Ok(()),
            _ => Err(self.refusal(action, &resource)),
        }
    }

    /// Decides whether the caller may point a configuration at a remote bucket or a webhook, which
    /// the cluster then calls with an administrator's credentials.
    ///
    /// # Errors
    /// `AccessDenied`.
    pub(crate) fn authorize_remote(&self, backend: &Backend, name: &str) -> S3Result<()> {
        let caller = self.caller().ok_or_else(signature_required)?;
        let resource = format!("arn:enfilade:admin:::remotes/{name}");
        let request = Request {
            action: "admin:Write",
            resource: &resource,
            context: &self.conditions(backend, caller.account()),
        };
        if caller.is_granted(&request) {
            return Ok(());
        }
        Err(errors::denied(format!(
            "Access Denied. {} is not authorized to use the remote {name:?}. Ask an administrator \
             for a policy that allows admin:Write on {}",
            caller.arn(),
            resource.escape_debug()
        )))
    }

    /// Looks up an object and authorizes `action` on it.
    ///
    /// # Errors
    /// `AccessDenied`, or an error of [`Backend::found`] after [`Self::conceal`].
    pub(crate) async fn readable(
        &self,
        backend: &Backend,
        action: Action,
        bucket: &Bucket,
        key: &str,
        version_id: Option<&str>,
    ) -> S3Result<FetchedObject> {
        let at = ObjectKey::new(bucket.id, key);
        let found = backend.found(&at, version_id, self.operation).await;
        let found = found.map_err(|error| self.conceal(backend, bucket, key, error))?;
        let authorize = |action: Action| {
            let (name, record) = (action.name(version_id), Some(&found.record));
            self.authorize(backend, name, bucket, Some(key), version_id, record)
        };
        if action == Action::GET_ATTRIBUTES {
            authorize(Action::GET_OBJECT)?;
        }
        authorize(action)?;
        Ok(found)
    }

    /// Replaces an error that says that an object does not exist with `AccessDenied`, unless the
    /// caller could learn as much from a listing.
    pub(crate) fn conceal(
        &self,
        backend: &Backend,
        bucket: &Bucket,
        key: &str,
        error: S3Error,
    ) -> S3Error {
        use S3ErrorCode::{MethodNotAllowed, NoSuchKey, NoSuchVersion};
        if !matches!(error.code(), NoSuchKey | NoSuchVersion | MethodNotAllowed) {
            return error;
        }
        let listing = Access {
            prefix: Some(key),
            ..Access::new("s3:ListBucket", bucket)
        };
        match self.evaluate(backend, listing) {
            Ok(verdict) if verdict.is_allowed => error,
            Ok(_) => self.object_refusal(bucket, key),
            Err(error) => error,
        }
    }

    /// Applies the caller's policies, the bucket policy and the ACLs, as AWS does.
    pub(super) fn evaluate(&self, backend: &Backend, access: Access<'_>) -> S3Result<Verdict> {
        let (caller, bucket_account) = (self.caller(), account_of(access.bucket));
        let controls = Controls::of(backend, access.bucket, access.action)?;
        let rule = match controls.has_acls_disabled {
            true => AclRule::None,
            false => AclRule::of(access.action, self.operation.action == Action::PUT_OBJECT),
        };
        let object_acl = access.record.and_then(|record| record.extensions().acl());
        let (owner, grants) = match (rule, object_acl, &controls.acl) {
            (AclRule::Object(_), Some(acl), _) => (acl.owner.as_str(), &acl.grants[..]),
            (AclRule::Bucket(_), _, Some(acl)) => (bucket_account, &acl.grants[..]),
            _ => (bucket_account, &[][..]),
        };
        let acl_allows = match rule {
            AclRule::Bucket(needed) | AclRule::Object(needed) => grants
                .iter()
                .filter(|grant| !(controls.block.ignore_public_acls && acl::is_public(grant)))
                .any(|grant| acl::allows(grant, caller, needed)),
            AclRule::None => false,
        };
        let conditions = Conditions {
            version_id: access.version_id,
            record: access.record,
            prefix: access.prefix,
            ..self.conditions(backend, bucket_account)
        };
        let request = Request {
            action: access.action,
            resource: &arn(&access.bucket.name, access.key),
            context: &conditions,
        };
        // A bucket policy cannot give away another account's object, but its denials apply.
        let is_outsider = caller.is_none_or(|caller| caller.account() != bucket_account);
        let only_denies = |stored: &&BucketPolicy| {
            owner != bucket_account
                || (is_outsider && controls.block.restrict_public_buckets && stored.is_public)
        };
        let stored = controls.policy.as_deref();
        let decision = match stored.filter(only_denies) {
            None => {
                let policy = stored.map(|stored| &stored.policy);
                decide(caller, &request, owner, policy, acl_allows)
            }
            Some(stored) => match stored.policy.evaluate(caller, &request) {
                denial @ Decision::Deny(_) if !self.is_root_repair(access.action) => denial,
                _ => decide(caller, &request, owner, None, acl_allows),
            },
        };
        let awaits_acl = matches!((rule, &decision), (AclRule::Object(_), Decision::Default));
        Ok(Verdict {
            is_allowed: matches!(decision, Decision::Allow(_)),
            is_provisional: awaits_acl || conditions.read_late_key.load(Ordering::Relaxed),
        })
    }

    /// Whether this is the root user managing a bucket policy, which no policy can deny.
    fn is_root_repair(&self, action: &str) -> bool {
        action.ends_with("BucketPolicy") && self.caller().is_some_and(|caller| caller.is_root())
    }

    fn conditions<'a>(&'a self, backend: &'a Backend, account: &'a str) -> Conditions<'a> {
        Conditions {
            backend,
            context: self,
            account,
            version_id: None,
            record: None,
            prefix: None,
            read_late_key: AtomicBool::new(false),
        }
    }

    /// The error for an object that the caller may not access. It must read the same whether or
    /// not the object exists.
    fn object_refusal(&self, bucket: &Bucket, key: &str) -> S3Error {
        let action = match self.operation.is_copy() {
            true => Action::GET_OBJECT,
            false => self.operation.action,
        };
        let action = action.name(self.parameter("versionId"));
        self.refusal(action, &arn(&bucket.name, Some(key)))
    }

    /// The error for a denied action.
    pub(super) fn refusal(&self, action: &str, resource: &str) -> S3Error {
        self.span
            .in_scope(|| tracing::debug!(action, ?resource, "access denied"));
        let Some(caller) = self.caller() else {
            return signature_required();
        };
        let (caller, resource) = (caller.arn(), resource.escape_debug());
        errors::denied(format!(
            "Access Denied. {caller} is not authorized to perform {action} on {resource}"
        ))
    }
}

/// The ARN of a bucket or an object.
pub(super) fn arn(bucket: &str, key: Option<&str>) -> String {
    match key {
        Some(key) => ["arn:aws:s3:::", bucket, "/", key].concat(),
        None => ["arn:aws:s3:::", bucket].concat(),
    }
}

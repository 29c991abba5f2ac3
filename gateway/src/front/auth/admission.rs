//! The authorization of a request before its body is read.

use std::collections::BTreeMap;

use enfilade_iam::Caller;
use enfilade_meta::api::extension::{Extensions, Grantee, KeySource, Permission};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::root::Bucket;
use http::header::{IF_MATCH, IF_NONE_MATCH, REFERER, USER_AGENT};
use http::{HeaderMap, HeaderValue, StatusCode};
use s3s::S3Result;

use crate::front::auth::decision::{Access, Controls, arn};
use crate::front::auth::{Action, Signed, signature_required};
use crate::front::request::{Extras, Flag, RequestContext, headers};
use crate::front::s3::bucket::owner;
use crate::front::s3::{Backend, POST_OBJECT, acl, errors};
use crate::front::service::Client;
use crate::jobs::read_only;
use crate::store::owner::account_of;

/// The operations that remove a bucket whose job was cancelled or has failed.
const REMOVALS: [&str; 3] = ["DeleteBucket", "DeleteObject", "DeleteObjects"];

impl RequestContext {
    /// Authorizes the operation on the bucket and key that the request names, and keeps the bucket
    /// for the handler. For [`Flag::ObjectAccess`] and [`Flag::KeysInBody`], refuses only what the
    /// handler would certainly refuse.
    ///
    /// # Errors
    /// `AccessDenied`; `NoSuchBucket`; 503 when the cluster view is stale.
    pub(crate) async fn admit(
        &mut self,
        backend: &Backend,
        bucket: Option<&str>,
        key: Option<&str>,
    ) -> S3Result<()> {
        let operation = self.operation;
        self.drop_ignored_tags();
        let version_id = self.parameter("versionId");
        let action = operation.action.name(version_id);
        let Some(name) = bucket.filter(|_| !operation.has(Flag::OfAccount)) else {
            return self.authorize_in_account(backend, action, bucket.unwrap_or("*"));
        };
        let expected = self.extras.headers.get("x-amz-expected-bucket-owner");
        let expected = expected.map(|owner| owner.to_str().unwrap_or_default());
        let bucket = self.other_bucket(backend, name, expected).await?;
        let access = Access {
            key,
            version_id,
            ..Access::new(action, &bucket)
        };
        let is_admitted = if operation.has(Flag::KeysInBody) {
            self.may_have_access(backend, access)?
        } else {
            let verdict = self.evaluate(backend, access)?;
            verdict.is_allowed
                || (operation.has(Flag::ObjectAccess) && verdict.is_provisional)
                || (operation.has(Flag::ContinuesUpload)
                    && self.may_have_access(backend, access)?
                    && self.could_create_upload(backend, access).await?)
        };
        if !is_admitted {
            return Err(self.refusal(action, &arn(name, key)));
        }
        if operation.has(Flag::Conditional) && self.tests_etag() {
            self.authorize_if_match(backend, access)?;
        }
        if !matches!(operation.method, "GET" | "HEAD") {
            let removes = REMOVALS.contains(&operation.name);
            if let Some(text) = read_only::objection(&backend.view.documents(), &bucket, removes) {
                return Err(errors::custom(
                    "InvalidBucketState",
                    StatusCode::CONFLICT,
                    text,
                ));
            }
        }
        self.admitted = Some(bucket);
        Ok(())
    }

    /// Looks up a bucket by name, without authorizing anything on it.
    ///
    /// # Errors
    /// `NoSuchBucket`; `AccessDenied` when the client expects another owner; 503 when the cluster
    /// view is stale.
    pub(crate) async fn other_bucket(
        &self,
        backend: &Backend,
        name: &str,
        expected_owner: Option<&str>,
    ) -> S3Result<Bucket> {
        let root = backend.view.wait_fresh().await;
        let mut root = root.map_err(errors::stale_view)?;
        // The bucket may be newer than the view. Anonymous callers cannot force a refresh.
        if self.caller().is_some() && !root.buckets.contains_key(name) {
            root = backend.root().await?;
        }
        let bucket = root.buckets.get(name).ok_or_else(errors::no_such_bucket)?;
        if expected_owner.is_some_and(|expected| !owner::is_named(backend, bucket, expected)) {
            let text = "The bucket is not owned by the expected owner";
            return Err(errors::denied(text));
        }
        Ok(bucket.clone())
    }

    /// Authorizes a browser's upload. `fields` are the form's fields as headers of `PutObject`.
    ///
    /// # Errors
    /// As for [`Self::admit`]; 400 or 501 for a field that a put would refuse as a header.
    #[expect(
        clippy::too_many_arguments,
        reason = "each is a separate part of the form"
    )]
    pub(crate) async fn for_form(
        backend: &Backend,
        client: Client,
        caller: Option<Caller>,
        signature_version: Option<&'static str>,
        http_headers: &HeaderMap,
        bucket: &str,
        key: &str,
        mut fields: HeaderMap,
    ) -> S3Result<(Self, Bucket)> {
        for name in [REFERER, USER_AGENT] {
            fields.remove(&name);
            fields.extend(http_headers.get(&name).map(|value| (name, value.clone())));
        }
        let extras = Extras {
            headers: headers::filter(&fields, &POST_OBJECT, &backend.ignored_headers.load())?,
            ..Extras::default()
        };
        let signed = match (caller, signature_version) {
            (Some(caller), Some(version)) => Some(Signed {
                caller,
                version,
                auth_type: "POST",
                time: super::v4::time_of(&fields),
            }),
            (None, _) => None,
            (Some(_), None) => return Err(signature_required()),
        };
        let mut context = Self::new(&POST_OBJECT, client, signed, extras);
        context.admit(backend, Some(bucket), Some(key)).await?;
        context.await_qos(backend, 0).await?;
        let bucket = context.bucket()?.clone();
        Ok((context, bucket))
    }

    /// A copy that keeps the tags of its source ignores `x-amz-tagging`, so the header must not
    /// satisfy a condition.
    fn drop_ignored_tags(&mut self) {
        let headers = &mut self.extras.headers;
        let directive = || headers.get("x-amz-tagging-directive");
        if self.operation.is_copy() && directive().is_none_or(|value| value != "REPLACE") {
            headers.remove("x-amz-tagging");
        }
    }

    /// Whether the request has a precondition on the object's ETag.
    fn tests_etag(&self) -> bool {
        let headers = &self.extras.headers;
        let not_matching = headers.get(IF_NONE_MATCH).map(HeaderValue::as_bytes);
        headers.contains_key(IF_MATCH)
            || not_matching.is_some_and(|value| !matches!(value.trim_ascii(), b"" | b"*"))
    }

    /// An ETag condition on a write tells whether the object has a guessed content, so it requires
    /// permission to read, as in S3. Another account may have that through the object's ACL, which
    /// a write does not fetch, so it is refused only if that is impossible.
    fn authorize_if_match(&self, backend: &Backend, access: Access<'_>) -> S3Result<()> {
        let action = Action::GET_OBJECT.name(access.version_id);
        let verdict = self.evaluate(backend, Access { action, ..access })?;
        let account = account_of(access.bucket);
        let is_outsider = self
            .caller()
            .is_none_or(|caller| caller.account() != account);
        match verdict.is_allowed || (verdict.is_provisional && is_outsider) {
            true => Ok(()),
            false => Err(self.refusal(action, &arn(&access.bucket.name, access.key))),
        }
    }

    /// False if no policy or ACL can allow the caller to write to any object of the bucket.
    fn may_have_access(&self, backend: &Backend, access: Access<'_>) -> S3Result<bool> {
        let (caller, account) = (self.caller(), account_of(access.bucket));
        if caller.is_some_and(|caller| caller.account() == account) {
            return Ok(true);
        }
        let controls = Controls::of(backend, access.bucket, access.action)?;
        let mut grants = controls.acl.iter().flat_map(|acl| &acl.grants);
        Ok(controls.policy.is_some()
            || grants.any(|grant| acl::allows(grant, caller, Permission::Write)))
    }

    /// Whether the request is allowed with the headers that created its upload. Parts and
    /// completions do not repeat them, so a policy that requires encryption would refuse them all.
    async fn could_create_upload(&self, backend: &Backend, access: Access<'_>) -> S3Result<bool> {
        let id = self.parameter("uploadId").and_then(|id| id.parse().ok());
        let (Some(key), Some(id)) = (access.key, id) else {
            return Ok(false);
        };
        let at = ObjectKey::new(access.bucket.id, key);
        let found = backend.metadata.upload(&at, id).await;
        let Some((upload, extensions)) = found.map_err(errors::metadata)? else {
            return Ok(false);
        };
        let mut context = self.clone();
        context.extras.has_upload_headers = true;
        let account = account_of(access.bucket);
        for (name, value) in creation_headers(account, &upload.attributes.tags, &extensions) {
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                context.extras.headers.insert(name, value);
            }
        }
        Ok(context.evaluate(backend, access)?.is_allowed)
    }
}

/// The headers that would create an upload with these properties in a bucket of `account`.
fn creation_headers(
    account: &str,
    tags: &BTreeMap<String, String>,
    extensions: &Extensions,
) -> Vec<(&'static str, String)> {
    const SSE: &str = "x-amz-server-side-encryption";
    let mut headers = match extensions.encryption().map(|stored| &stored.source) {
        None => Vec::new(),
        Some(KeySource::Cluster) => vec![(SSE, "AES256".to_owned())],
        Some(KeySource::Kms { key_id, .. }) => vec![
            (SSE, "aws:kms".to_owned()),
            (
                "x-amz-server-side-encryption-aws-kms-key-id",
                key_id.clone(),
            ),
        ],
        Some(KeySource::Customer) => vec![(
            "x-amz-server-side-encryption-customer-algorithm",
            "AES256".to_owned(),
        )],
    };
    if !tags.is_empty() {
        let mut query = form_urlencoded::Serializer::new(String::new());
        headers.push(("x-amz-tagging", query.extend_pairs(tags).finish()));
    }
    let owner = Grantee::Account(account.to_owned());
    let is_controlled_by_owner = extensions.acl().is_none_or(|acl| {
        let mut grants = acl.grants.iter();
        !acl.grants.iter().any(acl::is_public)
            && grants.any(|one| one.grantee == owner && one.permission == Permission::FullControl)
    });
    if is_controlled_by_owner {
        headers.push(("x-amz-acl", "bucket-owner-full-control".to_owned()));
    }
    headers
}

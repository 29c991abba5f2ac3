//! Reads the ACL that a request asks for: canned, in grant headers, or in XML.

use enfilade_meta::api::extension::{Grant, Grantee, Permission};
use enfilade_meta::api::root::Bucket;
use http::HeaderMap;
use s3s::{S3ErrorCode, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::bucket::owner;
use crate::front::s3::{Backend, errors};
use crate::store::owner::account_of;
use crate::store::text::xml::Element;

/// The most grants of one ACL, as in S3.
const GRANTS_MAX: usize = 100;

/// Longer than any ID, URI or email address.
const GRANTEE_LEN_MAX: usize = 320;

pub(super) const BUCKET_OWNER_FULL_CONTROL: &str = "bucket-owner-full-control";

/// Each permission with its name in XML and its header.
pub(super) const PERMISSIONS: [(&str, &str, Permission); 5] = [
    ("READ", "x-amz-grant-read", Permission::Read),
    ("WRITE", "x-amz-grant-write", Permission::Write),
    ("READ_ACP", "x-amz-grant-read-acp", Permission::ReadAcp),
    ("WRITE_ACP", "x-amz-grant-write-acp", Permission::WriteAcp),
    (
        "FULL_CONTROL",
        "x-amz-grant-full-control",
        Permission::FullControl,
    ),
];

/// Each group with its URI.
pub(super) static GROUPS: [(&str, Grantee); 3] = [
    (
        "http://acs.amazonaws.com/groups/global/AllUsers",
        Grantee::AllUsers,
    ),
    (
        "http://acs.amazonaws.com/groups/global/AuthenticatedUsers",
        Grantee::AuthenticatedUsers,
    ),
    (
        "http://acs.amazonaws.com/groups/s3/LogDelivery",
        Grantee::LogDelivery,
    ),
];

/// The grants that the headers ask for on a resource of `owner`; `None` if they ask for nothing.
///
/// # Errors
/// 400 for an unknown canned ACL or grantee, or for both kinds of headers together.
pub(crate) fn of_headers(
    backend: &Backend,
    headers: &HeaderMap,
    owner: &str,
    bucket_owner: &str,
) -> S3Result<Option<Vec<Grant>>> {
    let mut grants = Vec::new();
    for (_, name, permission) in PERMISSIONS {
        let Some(value) = headers.get(name) else {
            continue;
        };
        for item in String::from_utf8_lossy(value.as_bytes()).split(',') {
            let (kind, value) = item.split_once('=').unwrap_or_default();
            let value = value.trim().trim_matches('"');
            let grantee = grantee(backend, name, kind.trim(), value)?;
            grants.push(Grant {
                grantee,
                permission,
            });
        }
    }
    match headers.get("x-amz-acl") {
        None if grants.is_empty() => Ok(None),
        None => bounded(grants).map(Some),
        Some(name) if grants.is_empty() => {
            canned(name.to_str().unwrap_or_default(), owner, bucket_owner).map(Some)
        }
        Some(_) => Err(errors::invalid_request(
            "Specify either x-amz-acl or x-amz-grant-* headers, not both",
        )),
    }
}

/// The grants that `PutBucketAcl` or `PutObjectAcl` asks for on a resource of `owner`.
pub(super) fn of_put(
    backend: &Backend,
    context: &RequestContext,
    bucket: &Bucket,
    owner: &str,
) -> S3Result<Vec<Grant>> {
    let (headers, body) = (&context.extras.headers, context.extras.body.trim_ascii());
    match of_headers(backend, headers, owner, account_of(bucket))? {
        Some(grants) if body.is_empty() => Ok(grants),
        None if !body.is_empty() => of_xml(backend, body, bucket, owner),
        Some(_) => Err(errors::error(
            S3ErrorCode::UnexpectedContent,
            "Specify the ACL either in headers or in the body, not both",
        )),
        None => Err(errors::error(
            S3ErrorCode::MissingSecurityHeader,
            "Specify the ACL in x-amz-acl, in x-amz-grant-* headers or in the body",
        )),
    }
}

fn canned(name: &str, owner: &str, bucket_owner: &str) -> S3Result<Vec<Grant>> {
    use Permission::{FullControl, Read, ReadAcp, Write};
    let to_bucket_owner = Grantee::Account(bucket_owner.to_owned());
    let (grantee, permissions): (_, &[Permission]) = match name {
        "private" | "aws-exec-read" => return Ok(super::private(owner)),
        "public-read" => (Grantee::AllUsers, &[Read]),
        "public-read-write" => (Grantee::AllUsers, &[Read, Write]),
        "authenticated-read" => (Grantee::AuthenticatedUsers, &[Read]),
        "log-delivery-write" => (Grantee::LogDelivery, &[Write, ReadAcp]),
        "bucket-owner-read" | BUCKET_OWNER_FULL_CONTROL if owner == bucket_owner => {
            return Ok(super::private(owner));
        }
        "bucket-owner-read" => (to_bucket_owner, &[Read]),
        BUCKET_OWNER_FULL_CONTROL => (to_bucket_owner, &[FullControl]),
        _ => {
            let text = format!("x-amz-acl names no canned ACL: {name:?}");
            return Err(errors::invalid_argument(text));
        }
    };
    let grants = permissions.iter().map(|&permission| Grant {
        grantee: grantee.clone(),
        permission,
    });
    Ok(grants.chain(super::private(owner)).collect())
}

fn of_xml(backend: &Backend, body: &[u8], bucket: &Bucket, owner: &str) -> S3Result<Vec<Grant>> {
    let root = Element::parse(body, "AccessControlPolicy")?;
    root.only(&["Owner", "AccessControlList"])?;
    if let Some(named) = root.child("Owner")?
        && let Some(id) = named.only(&["ID", "DisplayName"])?.child("ID")?
    {
        let id = id.text()?.trim();
        if id != owner && !(owner == account_of(bucket) && owner::is_named(backend, bucket, id)) {
            let text = "Owner.ID is not the current owner. An ACL cannot change the owner";
            return Err(errors::denied(text));
        }
    }
    let mut grants = Vec::new();
    let Some(list) = root.child("AccessControlList")? else {
        return Ok(grants);
    };
    for grant in list.only(&["Grant"])?.all("Grant") {
        grant.only(&["Grantee", "Permission"])?;
        let name = grant.required("Permission")?;
        let text = name.text()?.trim();
        let Some(&(.., permission)) = PERMISSIONS.iter().find(|row| row.0 == text) else {
            return Err(name
                .malformed("must be READ, WRITE, READ_ACP, WRITE_ACP or FULL_CONTROL")
                .into());
        };
        let grantee = grantee_of_xml(backend, grant.required("Grantee")?)?;
        grants.push(Grant {
            grantee,
            permission,
        });
    }
    bounded(grants)
}

fn grantee_of_xml(backend: &Backend, element: &Element) -> S3Result<Grantee> {
    element.only(&["ID", "URI", "EmailAddress", "DisplayName", "Type"])?;
    // Some clients write all the elements and leave the unused ones empty.
    for kind in ["ID", "URI", "EmailAddress"] {
        let value = element.child(kind)?.map(Element::text).transpose()?;
        if let Some(value) = value.map(str::trim).filter(|value| !value.is_empty()) {
            return grantee(backend, "Grantee", kind, value);
        }
    }
    Err(element
        .malformed("needs an ID, a URI or an EmailAddress")
        .into())
}

/// Resolves a grantee. `field` names its place in the request.
fn grantee(backend: &Backend, field: &str, kind: &str, value: &str) -> S3Result<Grantee> {
    let directory = backend.identities.directory(&backend.view.documents());
    let invalid = |cause: &str| errors::invalid_argument(format!("{field}: {cause}"));
    if value.len() > GRANTEE_LEN_MAX {
        return Err(invalid("the grantee is too long"));
    }
    match kind.to_ascii_lowercase().as_str() {
        "id" => match directory.account(value) {
            Some(account) => Ok(Grantee::Account(account.id)),
            None => Err(invalid(&format!("no account has the ID {value:?}"))),
        },
        "emailaddress" => match directory.account_by_email(value) {
            Some(account) => Ok(Grantee::Account(account.id)),
            None => Err(errors::error(
                S3ErrorCode::UnresolvableGrantByEmailAddress,
                format!("{field}: no account has the email address {value:?}"),
            )),
        },
        "uri" => match GROUPS.iter().find(|(uri, _)| *uri == value) {
            Some((_, group)) => Ok(group.clone()),
            None => Err(invalid(&format!("no group has the URI {value:?}"))),
        },
        _ => Err(invalid("a grantee must be id=, uri= or emailAddress=")),
    }
}

fn bounded(grants: Vec<Grant>) -> S3Result<Vec<Grant>> {
    if grants.len() > GRANTS_MAX {
        let text = format!("An ACL has at most {GRANTS_MAX} grants");
        return Err(errors::error(S3ErrorCode::MalformedACLError, text));
    }
    Ok(grants)
}

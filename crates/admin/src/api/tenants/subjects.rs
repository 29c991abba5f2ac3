//! Resolves the buckets and users that quotas and QoS policies name, and stores their documents.

use enfilade_gateway::subject::{ROOT_USER, Subject};
use enfilade_iam::directory::USER;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::root::RootView;
use http::Uri;

use crate::api::buckets::catalog::bucket_id;
use crate::api::error::AdminError;
use crate::api::extract::{Cluster, query_value};
use crate::api::identity;
use crate::model::subject::SubjectName;

/// Reads `?bucket=NAME` or `?user=NAME`, or fails with 400.
pub(super) fn of_query(uri: &Uri) -> Result<SubjectName, AdminError> {
    let name = SubjectName::new(query_value(uri, "bucket"), query_value(uri, "user"));
    name.map_err(AdminError::bad_request)
}

/// Finds a bucket or a user, or fails with 404.
pub(super) fn resolve(
    view: &RootView,
    documents: &Documents,
    name: &SubjectName,
) -> Result<Subject, AdminError> {
    match name {
        SubjectName::Bucket(bucket) => bucket_id(view, bucket).map(Subject::Bucket),
        SubjectName::User(user) => {
            require_user(documents, user)?;
            Ok(Subject::User(user.clone()))
        }
    }
}

fn require_user(documents: &Documents, name: &str) -> Result<(), AdminError> {
    if name == ROOT_USER || documents.get(&DocumentKey::cluster(USER, name)).is_some() {
        return Ok(());
    }
    let name = name.escape_debug();
    Err(AdminError::not_found(format!("user {name} does not exist")))
}

/// The name of a subject; `None` if its bucket has been deleted.
pub(super) fn name_of(view: &RootView, subject: &Subject) -> Option<SubjectName> {
    match subject {
        Subject::Bucket(id) => {
            let bucket = view.buckets.values().find(|bucket| bucket.id == *id)?;
            Some(SubjectName::Bucket(bucket.name.clone()))
        }
        Subject::User(name) => Some(SubjectName::User(name.clone())),
    }
}

/// Writes a subject's document, or deletes it if `body` is `None`. Fails with 409 unless it has the
/// `expected` revision, which is 0 for a missing document. The edit is serialized with those of
/// identities, so that no document outlives its user.
pub(super) async fn store(
    cluster: &Cluster,
    subject: &Subject,
    kind: &str,
    expected: Option<u64>,
    body: Option<Vec<u8>>,
) -> Result<(), AdminError> {
    let edit = DocumentEdit {
        key: subject.key(kind),
        expected,
        body: body.map(Into::into),
    };
    identity::edit_alongside(cluster, |documents| {
        if let Subject::User(name) = subject {
            require_user(documents, name)?;
        }
        let revision = documents.get(&edit.key).map_or(0, |found| found.revision);
        if expected.is_some_and(|expected| expected != revision) {
            return Err(AdminError::conflict(format!(
                "another request changed the {kind} settings of this {}; retry",
                subject.scope()
            )));
        }
        Ok(edit.clone())
    })
    .await
}

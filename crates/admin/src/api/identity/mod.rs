//! The routes that manage identities, and the transaction in which they edit them.

mod explain;
mod groups;
mod import;
mod keys;
mod oidc;
mod policies;
pub(crate) mod review;
mod roles;
mod users;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use enfilade_iam::policy::Place;
use enfilade_iam::{Directory, Policy, PolicyKind, ROOT_ACCOUNT};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use serde::Serialize;
use tokio::time::timeout;

pub(super) use self::explain::bucket_policy;
use super::error::{AdminError, Reply};
use super::extract::{Cluster, Json};
use super::table::Route;
use crate::api::extract::UPDATE_TIMEOUT;
use crate::health::FACTS_TIMEOUT;
use crate::model::identity::Name;

/// The kind of an empty document that every edit of identities rewrites, expecting the revision
/// that it read. This serializes the edits, so that a check across documents, such as the
/// uniqueness of an access key, cannot race. Edits of other documents do not conflict with them.
const GUARD: &str = "identity-guard";

pub(super) fn routes() -> Vec<Route> {
    let modules = [
        explain::routes,
        groups::routes,
        import::routes,
        keys::routes,
        oidc::routes,
        policies::routes,
        roles::routes,
        users::routes,
    ];
    modules.iter().flat_map(|routes| routes()).collect()
}

/// Edits to one snapshot of the identities.
struct Transaction<'a> {
    view: &'a RootView,
    documents: &'a Documents,
    directory: &'a Directory,
    edits: Vec<DocumentEdit>,
}

impl Transaction<'_> {
    /// Whether the document exists, even if it cannot be read.
    fn exists(&self, kind: &str, name: &str) -> bool {
        self.documents
            .get(&DocumentKey::cluster(kind, name))
            .is_some()
    }

    /// Checks that `name` is valid and free.
    fn check_new(&self, kind: &str, name: &str) -> Result<(), AdminError> {
        check_name(kind, name)?;
        if self.exists(kind, name) {
            return Err(AdminError::conflict(format!(
                "{kind} {name} already exists"
            )));
        }
        Ok(())
    }

    /// Checks that a new user or role of `account` would not inherit what the account's policies
    /// grant to an earlier one of that name. Grants of other accounts have no effect by themselves.
    fn check_ungranted(&self, account: &str, arn: &str) -> Result<(), AdminError> {
        let grants = |text: &str, kind| Policy::parse(text, kind).is_ok_and(|p| p.grants_to(arn));
        let conflict = |policy: String| {
            Err(AdminError::conflict(format!(
                "{policy} already grants access to {arn}; remove that grant first, or choose \
                 another name"
            )))
        };
        for role in self.directory.roles().values() {
            if role.account == account && grants(&role.trust_policy, PolicyKind::Trust) {
                return conflict(format!("the trust policy of role {}", role.name));
            }
        }
        for (id, policy) in self.documents.of_buckets("policy") {
            if grants(&String::from_utf8_lossy(&policy.body), PolicyKind::Bucket)
                && let Some(bucket) = self.view.buckets.values().find(|bucket| bucket.id == id)
                && bucket
                    .owner
                    .strip_prefix("account:")
                    .unwrap_or(ROOT_ACCOUNT)
                    == account
            {
                return conflict(format!("the policy of bucket {}", bucket.name));
            }
        }
        Ok(())
    }

    /// Refuses a new policy that cannot apply.
    fn check_policy(&self, policy: &Policy, place: Place<'_>) -> Result<(), AdminError> {
        let reviewed = policy.admit(place, self.directory);
        reviewed.map_err(|error| AdminError::bad_request(format!("invalid policy: {error}")))
    }

    /// [`Self::check_policy`] for the text of an identity policy.
    fn check_identity_policy(&self, text: &str) -> Result<(), AdminError> {
        let policy = Policy::parse(text, PolicyKind::Identity)
            .map_err(|error| AdminError::bad_request(format!("invalid policy: {error}")))?;
        self.check_policy(&policy, Place::Identity(&review::admin_resources()))
    }

    /// Stores a document, or deletes it for `None`, unless that changes nothing. Returns whether it
    /// does.
    fn write(&mut self, kind: &str, name: &str, body: Option<Vec<u8>>) -> bool {
        let key = DocumentKey::cluster(kind, name);
        let differs = self.documents.get(&key).map(|it| &*it.body) != body.as_deref();
        if differs {
            self.edits.push(match body {
                Some(body) => DocumentEdit::put(key, body),
                None => DocumentEdit::delete(key),
            });
        }
        differs
    }

    fn put(&mut self, kind: &str, name: &str, value: &impl Serialize) -> Result<(), AdminError> {
        let body = serde_json::to_vec(value).map_err(AdminError::internal)?;
        self.edits
            .push(DocumentEdit::put(DocumentKey::cluster(kind, name), body));
        Ok(())
    }

    fn delete(&mut self, kind: &str, name: &str) -> Result<Name, AdminError> {
        if !self.exists(kind, name) {
            return Err(missing(kind, name));
        }
        self.edits
            .push(DocumentEdit::delete(DocumentKey::cluster(kind, name)));
        self.unmark(kind, name);
        Ok(Name {
            name: name.to_owned(),
        })
    }
}

/// Reads the current identities.
async fn directory(cluster: &Cluster) -> Result<Arc<Directory>, AdminError> {
    Ok(cluster
        .admin
        .identities
        .directory(&*cluster.documents().await?))
}

/// Runs `change` on the current identities and commits its edits atomically. If another process
/// edits identities meanwhile, runs it again.
async fn edit<T>(
    cluster: &Cluster,
    change: impl Fn(&mut Transaction) -> Result<T, AdminError>,
) -> Reply<T> {
    let (admin, change) = (&cluster.admin, &change);
    let decide = |documents: Arc<Documents>| async move {
        let directory = admin.identities.directory(&documents);
        // Read second, so that it has the bucket of each document, unless that was deleted.
        let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
        let guard = DocumentKey::cluster(GUARD, "");
        let revision = documents.revision_of(&guard);
        let mut transaction = Transaction {
            view: &view,
            documents: &documents,
            directory: &directory,
            edits: vec![DocumentEdit::put(guard, "{}").expecting(revision)],
        };
        let reply = change(&mut transaction)?;
        Ok((transaction.edits, Json(reply)))
    };
    let _turn = timeout(UPDATE_TIMEOUT, admin.identity_edits.lock()).await?;
    cluster.update(decide).await
}

/// Commits an edit of a document that refers to identities, unless they change after `change` has
/// checked them.
pub(super) async fn edit_alongside(
    cluster: &Cluster,
    change: impl Fn(&Documents) -> Result<DocumentEdit, AdminError>,
) -> Result<(), AdminError> {
    let edited = edit(cluster, |transaction| {
        transaction.edits.push(change(transaction.documents)?);
        Ok(())
    });
    edited.await.map(drop)
}

/// Finds `name` among the identities of one kind, or fails with 404.
fn find<'a, T>(all: &'a BTreeMap<String, T>, kind: &str, name: &str) -> Result<&'a T, AdminError> {
    all.get(name).ok_or_else(|| missing(kind, name))
}

fn missing(kind: &str, name: &str) -> AdminError {
    AdminError::not_found(format!("{kind} {} does not exist", name.escape_debug()))
}

/// Accepts the names that AWS accepts, if they do not start with punctuation.
fn check_name(kind: &str, name: &str) -> Result<(), AdminError> {
    let valid = name.len() <= 64
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "+=,.@_-".contains(c));
    check(valid, || {
        format!(
            "invalid {kind} name {name:?}: use 1 to 64 letters, digits and +=,.@_-, starting with \
             a letter or digit"
        )
    })
}

/// Fails with 400 unless `valid`.
fn check<M: std::fmt::Display>(valid: bool, message: impl FnOnce() -> M) -> Result<(), AdminError> {
    if valid {
        Ok(())
    } else {
        Err(AdminError::bad_request(message()))
    }
}

const UPPER_CASE: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

fn random_text(alphabet: &[u8], len: usize) -> String {
    let env = Env::real();
    let draw = |_| char::from(alphabet[(env.random.next_u64() % alphabet.len() as u64) as usize]);
    (0..len).map(draw).collect()
}

/// An id that distinguishes an identity from earlier ones with its name.
fn unique_id(prefix: &str) -> String {
    format!("{prefix}{}", random_text(UPPER_CASE, 17))
}

pub(super) fn now_s(env: &Env) -> i64 {
    (env.clock.wall_ms() / 1000).cast_signed()
}

fn timestamp(seconds: i64) -> String {
    // The format ends with the year 9999.
    let time = UNIX_EPOCH + Duration::from_secs(seconds.clamp(0, 253_402_300_799).unsigned_abs());
    humantime::format_rfc3339_seconds(time).to_string()
}

/// The condition keys that give the current time.
pub(super) fn time_context(env: &Env) -> BTreeMap<String, Vec<String>> {
    let now = now_s(env);
    BTreeMap::from([
        ("aws:currenttime".to_owned(), vec![timestamp(now)]),
        ("aws:epochtime".to_owned(), vec![now.to_string()]),
    ])
}

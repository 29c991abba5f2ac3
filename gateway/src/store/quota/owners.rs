//! The buckets that count towards the quota of a user.
//!
//! Buckets belong to accounts. The owner of an account is charged for all of its buckets. Any other
//! user is charged for the buckets that it created, each of which records that user's unique id.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use enfilade_iam::{Caller, Directory, ROOT_ACCOUNT};
use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::root::{Bucket, RootView};
use enfilade_placement::BucketId;

use crate::store::owner::account_of;
use crate::store::subject::{ROOT_USER, Subject};

/// The kind of the document that holds the id of the user who created a bucket.
const CREATOR: &str = "creator";

/// The buckets of every account and creator.
#[derive(Debug)]
pub struct Owners<'a> {
    directory: &'a Directory,
    buckets: HashMap<&'a str, BTreeSet<BucketId>>,
}

impl<'a> Owners<'a> {
    /// Indexes the buckets of a root state. `documents` must be at least as new as `root`.
    pub fn new(root: &'a RootView, documents: &'a Documents, directory: &'a Directory) -> Self {
        let mut buckets = HashMap::<_, BTreeSet<_>>::new();
        for bucket in root.buckets.values() {
            for owner in of_bucket(documents, bucket) {
                buckets.entry(owner).or_default().insert(bucket.id);
            }
        }
        Self { directory, buckets }
    }

    /// The buckets that count towards the quota of a subject.
    pub fn buckets(&self, subject: &Subject) -> BTreeSet<BucketId> {
        match subject {
            Subject::Bucket(id) => BTreeSet::from([*id]),
            Subject::User(name) => of_user(self.directory, name)
                .and_then(|owner| self.buckets.get(owner).cloned())
                .unwrap_or_default(),
        }
    }
}

/// The ids of a bucket's account and, if it is recorded, of its creator.
pub(super) fn of_bucket<'a>(
    documents: &'a Documents,
    bucket: &'a Bucket,
) -> impl Iterator<Item = &'a str> {
    let creator = documents.get(&DocumentKey::bucket(bucket.id, CREATOR));
    let creator = creator.and_then(|document| str::from_utf8(&document.body).ok());
    std::iter::once(account_of(bucket)).chain(creator)
}

/// The id that [`of_bucket`] yields for the buckets of a user.
pub(super) fn of_user<'a>(directory: &'a Directory, name: &str) -> Option<&'a str> {
    if name == ROOT_USER {
        return Some(ROOT_ACCOUNT);
    }
    let user = directory.users().get(name)?;
    Some(match user.owns_account {
        true => &user.account,
        false => &user.id,
    })
}

/// The kind and body of the document that records `caller` as the creator of a new bucket. The
/// owner of an account needs none, and a role session is not a user.
pub(crate) fn creator_document(directory: &Directory, caller: &Caller) -> Option<(String, Bytes)> {
    let user = directory.users().get(caller.name())?;
    (user.id == caller.id() && !user.owns_account)
        .then(|| (CREATOR.to_owned(), Bytes::from(user.id.clone())))
}

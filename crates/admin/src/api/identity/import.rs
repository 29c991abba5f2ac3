//! Makes the identities that came from another server equal to that server's, in one change.
//!
//! A mark records the source of each imported identity. An import changes and removes only those
//! with its own mark, and leaves alone what an administrator has added to them.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_iam::directory::{GROUP, KEY_LIMITS, KeyLimits, POLICY, USER};
use enfilade_iam::minio::{SourceKey, SourceUser};
use enfilade_iam::{AccessKey, Group, ROOT_ACCOUNT, User};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::env::Env;
use enfilade_meta::wire::APPEND_BYTES_MAX;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Transaction, check, check_name, edit, keys, now_s, unique_id, users};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, IMPORT_ROUTE, Json};
use crate::api::routes::Admin;
use crate::api::table::Access::Write;
use crate::api::table::{Route, post};
use crate::model::identity::{IdentityChanges, ImportIdentities};

/// The kind of [`Mark`] documents, which are named `KIND/NAME`.
const MARK: &str = "imported";

/// The kind of an access key in a mark's name.
pub(super) const KEY: &str = "key";

/// The buckets in one policy that denies them. Each takes at most 160 of its 20,480 bytes.
const BUCKETS_PER_DENIAL: usize = 100;

pub(super) fn routes() -> Vec<Route> {
    vec![post(IMPORT_ROUTE, Write, import).about(
        "Imports the users, groups, policies and keys of another server. A repetition takes over \
         changes and removals. The body may have 4 MiB. It also needs `admin:Write` on `users`, \
         `keys`, `user-groups` and `policies`.",
    )]
}

/// The origin of an imported identity.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Mark {
    source: String,
    /// Its name at the source.
    name: String,
}

impl Transaction<'_> {
    /// Removes the mark of an identity, so that no import claims a later one of the same name.
    pub(super) fn unmark(&mut self, kind: &str, name: &str) {
        self.write(MARK, &format!("{kind}/{name}"), None);
    }
}

async fn import(cluster: Cluster, Json(request): Json<ImportIdentities>) -> Reply<IdentityChanges> {
    check_name("source", &request.source)?;
    edit(&cluster, |transaction| {
        let unchanged = transaction.edits.len();
        let mut import = Import {
            earlier: earlier(transaction, &request.source)?,
            transaction,
            admin: &cluster.admin,
            request: &request,
            current: Names::default(),
            report: IdentityChanges::default(),
        };
        import.run()?;
        let report = import.report;
        let size = |edit: &DocumentEdit| {
            32 + edit.key.name.len() + edit.body.as_ref().map_or(0, |body| body.len())
        };
        let bytes: usize = transaction.edits.iter().map(size).sum();
        check(bytes <= APPEND_BYTES_MAX, || {
            format!(
                "cannot import the identities: the change has {bytes} bytes, and the limit is \
                 {APPEND_BYTES_MAX}; remove unused users and service accounts at the source"
            )
        })?;
        if request.dry_run || transaction.edits.len() == unchanged {
            transaction.edits.clear();
        }
        Ok(report)
    })
    .await
}

/// A set of imported identities.
#[derive(Default)]
struct Names {
    /// The name here, by kind and name at the source.
    by_origin: BTreeMap<(&'static str, String), String>,
    /// Kinds and names here.
    here: BTreeSet<(&'static str, String)>,
}

impl Names {
    fn insert(&mut self, kind: &'static str, origin: &str, name: &str) {
        (self.by_origin).insert((kind, origin.to_owned()), name.to_owned());
        self.here.insert((kind, name.to_owned()));
    }

    fn get(&self, kind: &'static str, origin: &str) -> Option<&String> {
        self.by_origin.get(&(kind, origin.to_owned()))
    }

    fn has(&self, kind: &'static str, name: &str) -> bool {
        self.here.contains(&(kind, name.to_owned()))
    }
}

/// The identities that came from `source`.
fn earlier(transaction: &Transaction, source: &str) -> Result<Names, AdminError> {
    let mut names = Names::default();
    for (path, document) in transaction.documents.of_kind(MARK) {
        let unreadable = || AdminError::internal(format!("cannot read the origin of {path:?}"));
        let mark: Mark = serde_json::from_slice(&document.body).map_err(|_| unreadable())?;
        let (kind, name) = path.split_once('/').ok_or_else(unreadable)?;
        let kind = [POLICY, GROUP, USER, KEY]
            .into_iter()
            .find(|it| *it == kind);
        if mark.source == source {
            names.insert(kind.ok_or_else(unreadable)?, &mark.name, name);
        }
    }
    Ok(names)
}

struct Import<'a, 'b> {
    transaction: &'a mut Transaction<'b>,
    admin: &'a Admin,
    request: &'a ImportIdentities,
    earlier: Names,
    current: Names,
    report: IdentityChanges,
}

impl Import<'_, '_> {
    fn run(&mut self) -> Result<(), AdminError> {
        let (source, directory) = (&self.request.identities, self.transaction.directory);
        for (origin, text) in &source.policies {
            self.put_policy(origin, text)?;
        }
        let denials = self.deny_other_buckets()?;
        for (origin, policies) in &source.groups {
            let name = self.name(GROUP, origin)?;
            let held = directory.groups().get(&name).map(|group| &group.policies);
            let policies = self.merge(POLICY, held, policies)?;
            let group = Group { name, policies };
            self.put(GROUP, &group.name, encode(&group)?);
        }
        for (name, user) in &source.users {
            self.put_user(name, user, &denials)?;
        }
        self.deny_other_imports()?;
        let gone = self.earlier.here.difference(&self.current.here);
        for (kind, name) in gone.cloned().collect::<Vec<_>>() {
            self.remove(kind, &name)?;
        }
        Ok(())
    }

    fn note(&mut self, kind: &str, name: &str, cause: &str) {
        let line = format!("{kind} {}: {cause}", name.escape_debug());
        self.report.not_kept.push(line);
    }

    fn record(&mut self, existed: bool, kind: &str, name: &str) {
        let verb = if existed { "update" } else { "add" };
        self.report.changes.push(format!("{verb} {kind} {name}"));
    }

    fn put(&mut self, kind: &str, name: &str, body: Vec<u8>) {
        if self.transaction.write(kind, name, Some(body)) {
            self.record(self.transaction.exists(kind, name), kind, name);
        }
    }

    fn mark(&mut self, kind: &'static str, origin: &str, name: &str) -> Result<(), AdminError> {
        self.current.insert(kind, origin, name);
        let mark = encode(&Mark {
            source: self.request.source.clone(),
            name: origin.to_owned(),
        })?;
        (self.transaction).write(MARK, &format!("{kind}/{name}"), Some(mark));
        Ok(())
    }

    /// Chooses and marks the name of a policy or a group: that of the source, if it is free.
    fn name(&mut self, kind: &'static str, origin: &str) -> Result<String, AdminError> {
        let plain = |c: char| match c.is_ascii_alphanumeric() || "+=.@_".contains(c) {
            true => c,
            false => '-',
        };
        let stem: String = origin.chars().map(plain).take(48).collect();
        let is_free = |name: &String| {
            self.transaction.check_new(kind, name).is_ok()
                && !self.current.has(kind, name)
                && !(kind == POLICY && self.transaction.directory.policies().contains_key(name))
        };
        let name = self.earlier.get(kind, origin).cloned().or_else(|| {
            let numbered = (2..100).map(|number| format!("minio-{stem}-{number}"));
            let whole = origin.chars().map(plain).collect();
            let preferred = [whole, format!("minio-{stem}")];
            preferred.into_iter().chain(numbered).find(is_free)
        });
        let name = name.ok_or_else(|| {
            AdminError::conflict(format!(
                "cannot import {kind} {origin:?}: no similar name is free; rename it at the source"
            ))
        })?;
        if name != origin.replace(',', "-") {
            self.note(kind, origin, &format!("its name here is {name}"));
        }
        self.mark(kind, origin, &name)?;
        Ok(name)
    }

    fn put_policy(&mut self, origin: &str, text: &str) -> Result<String, AdminError> {
        self.transaction.check_identity_policy(text)?;
        let name = self.name(POLICY, origin)?;
        self.put(POLICY, &name, text.into());
        Ok(name)
    }

    /// Stores the policies that keep a wildcard of the source from opening this cluster's own
    /// buckets, and returns their names.
    fn deny_other_buckets(&mut self) -> Result<Vec<String>, AdminError> {
        let (request, view) = (self.request, self.transaction.view);
        let buckets = view.buckets.keys();
        let others: Vec<_> = buckets
            .filter(|it| !request.buckets.contains(*it))
            .collect();
        if request.identities.users.is_empty() {
            return Ok(Vec::new());
        }
        let cause = "it denies imported users the buckets that do not come from the source";
        self.deny("other-buckets", &others, cause)
    }

    /// Keeps the wildcards of users from other sources from opening the buckets of this one.
    fn deny_other_imports(&mut self) -> Result<(), AdminError> {
        let (request, documents) = (self.request, self.transaction.documents);
        let is_other = |user: &&User| {
            let mark = DocumentKey::cluster(MARK, &format!("{USER}/{}", user.name));
            documents.get(&mark).is_some() && !self.earlier.has(USER, &user.name)
        };
        let users = self.transaction.directory.users().values();
        let users = Vec::from_iter(users.filter(is_other).cloned());
        if users.is_empty() {
            return Ok(());
        }
        let cause = "it denies the users of other imports the buckets of this source";
        let denials = self.deny("imported-buckets", &Vec::from_iter(&request.buckets), cause)?;
        for mut user in users {
            user.policies.extend(denials.iter().cloned());
            self.put(USER, &user.name, encode(&user)?);
        }
        Ok(())
    }

    fn deny(
        &mut self,
        stem: &str,
        buckets: &[&String],
        cause: &str,
    ) -> Result<Vec<String>, AdminError> {
        let mut names = Vec::new();
        for (index, buckets) in buckets.chunks(BUCKETS_PER_DENIAL).enumerate() {
            let arns = |name| ["", "/*"].map(|end| format!("arn:aws:s3:::{name}{end}"));
            let resources: Vec<_> = buckets.iter().flat_map(arns).collect();
            let statement = json!({"Effect": "Deny", "Action": "s3:*", "Resource": resources});
            let text = json!({"Version": "2012-10-17", "Statement": [statement]}).to_string();
            // No policy of MinIO that has a comma can be attached.
            let name = self.put_policy(&format!("{stem},{}", index + 1), &text)?;
            self.note(POLICY, &name, cause);
            names.push(name);
        }
        Ok(names)
    }

    /// The policies or groups that `wanted` names at the source, and those among `held` that are
    /// not from there.
    fn merge(
        &self,
        kind: &'static str,
        held: Option<&BTreeSet<String>>,
        wanted: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, AdminError> {
        let own = held.into_iter().flatten();
        let own = own.filter(|name| !self.earlier.has(kind, name));
        let imported = wanted.iter().map(|origin| {
            let absent = || AdminError::bad_request(format!("the import lacks {kind} {origin:?}"));
            self.current.get(kind, origin).ok_or_else(absent)
        });
        own.map(Ok).chain(imported).map(|it| it.cloned()).collect()
    }

    /// A user is never renamed or merged, because policies can depend on its name.
    fn put_user(
        &mut self,
        name: &str,
        wanted: &SourceUser,
        denials: &[String],
    ) -> Result<(), AdminError> {
        let known = self.transaction.directory.users().get(name);
        let known = known.filter(|_| self.earlier.has(USER, name));
        let mut user = known.cloned().unwrap_or_else(|| User {
            name: name.to_owned(),
            id: unique_id("AIDA"),
            account: ROOT_ACCOUNT.to_owned(),
            created_s: now_s(&Env::real()),
            ..User::default()
        });
        if known.is_none() {
            let is_new = users::check_new(self.transaction, name);
            let ungranted = |()| self.transaction.check_ungranted(ROOT_ACCOUNT, &user.arn());
            if let Err(error) = is_new.and_then(ungranted) {
                let cause = format!("neither it nor its keys are imported: {}", error.message);
                self.note(USER, name, &cause);
                return Ok(());
            }
        }
        user.groups = self.merge(GROUP, Some(&user.groups), &wanted.groups)?;
        user.policies = self.merge(POLICY, Some(&user.policies), &wanted.policies)?;
        user.policies.extend(denials.iter().cloned());
        user.keys.retain(|key| !self.earlier.has(KEY, &key.id));
        // The user's own key comes first, in case there are too many.
        let mut keys: Vec<_> = wanted.keys.iter().collect();
        keys.sort_by_key(|(id, _)| *id != name);
        for (id, key) in keys {
            let old = known.and_then(|user| user.keys.iter().find(|key| key.id == *id));
            self.put_key(&mut user, id, key, old)?;
        }
        for key in user
            .keys
            .iter_mut()
            .filter(|_| wanted.disabled && !user.disabled)
        {
            keys::end_sessions(self.admin, key);
        }
        user.disabled = wanted.disabled;
        self.put(USER, name, encode(&user)?);
        self.mark(USER, name, name)
    }

    fn put_key(
        &mut self,
        user: &mut User,
        id: &str,
        wanted: &SourceKey,
        old: Option<&AccessKey>,
    ) -> Result<(), AdminError> {
        let is_foreign =
            keys::is_taken(self.transaction, self.admin, id) && !self.earlier.has(KEY, id);
        let in_use = is_foreign || self.current.has(KEY, id);
        if let Err(error) = keys::check_new(user, id, &wanted.secret_key, in_use) {
            self.note(KEY, id, &format!("it is not imported: {}", error.message));
            return Ok(());
        }
        // Sealing the secret anew ends the key's sessions.
        let is_intact = |old: &&AccessKey| {
            let secret = keys::secret(self.admin, old);
            secret.is_ok_and(|secret| secret == wanted.secret_key.as_bytes())
                && old.disabled == wanted.disabled
        };
        let key = match old.filter(is_intact) {
            Some(old) => old.clone(),
            None => AccessKey {
                disabled: wanted.disabled,
                ..keys::seal(self.admin, id, &wanted.secret_key)?
            },
        };
        if let Some(text) = &wanted.limits.policy {
            self.transaction.check_identity_policy(text)?;
        }
        let limits = Some(&wanted.limits).filter(|limits| **limits != KeyLimits::default());
        let limits = limits.map(encode).transpose()?;
        if self.transaction.write(KEY_LIMITS, id, limits) || old != Some(&key) {
            self.record(self.earlier.has(KEY, id), KEY, id);
        }
        user.keys.push(key);
        self.mark(KEY, id, id)
    }

    /// Removes an identity that the source no longer has. [`Self::put_user`] has taken it from the
    /// users that remain.
    fn remove(&mut self, kind: &'static str, name: &str) -> Result<(), AdminError> {
        let directory = self.transaction.directory;
        if self.has_other_holders(kind, name) {
            let cause = "the source has removed it, but identities of this cluster still use it";
            self.note(kind, name, cause);
            // Its imported policies may be removed now.
            if let Some(group) = directory.groups().get(name).filter(|_| kind == GROUP) {
                let policies = self.merge(POLICY, Some(&group.policies), &BTreeSet::new())?;
                let name = name.to_owned();
                let group = Group { name, policies };
                self.put(GROUP, &group.name, encode(&group)?);
            }
            return Ok(());
        }
        match kind {
            KEY => keys::forget(self.transaction, name),
            USER => {
                // An imported key may now belong to another user.
                let keys = directory
                    .users()
                    .get(name)
                    .into_iter()
                    .flat_map(|it| &it.keys);
                for key in keys.filter(|key| !self.earlier.has(KEY, &key.id)) {
                    keys::forget(self.transaction, &key.id);
                }
                users::delete(self.transaction, name)?;
            }
            _ => {
                let key = DocumentKey::cluster(kind, name);
                self.transaction.edits.push(DocumentEdit::delete(key));
                self.transaction.unmark(kind, name);
            }
        }
        self.report.changes.push(format!("remove {kind} {name}"));
        self.report.removals += 1;
        Ok(())
    }

    /// Whether an identity that is not from the source has this policy or belongs to this group.
    fn has_other_holders(&self, kind: &str, name: &str) -> bool {
        let directory = self.transaction.directory;
        let users = directory.users().values();
        let mut users = users.filter(|user| !self.earlier.has(USER, &user.name));
        let groups = directory.groups().values();
        let mut groups = groups.filter(|group| !self.earlier.has(GROUP, &group.name));
        match kind {
            GROUP => users.any(|user| user.groups.contains(name)),
            POLICY => {
                users.any(|user| user.policies.contains(name))
                    || groups.any(|group| group.policies.contains(name))
                    || (directory.roles().values()).any(|role| role.policies.contains(name))
            }
            _ => false,
        }
    }
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, AdminError> {
    serde_json::to_vec(value).map_err(AdminError::internal)
}

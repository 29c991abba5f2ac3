//! The files of `mc admin cluster iam export`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::policy::{self, Holder};
use super::{EXPORT_LEN_MAX, Export, ExportError, Identities, SourceKey, SourceUser, zip};
use crate::directory::KeyLimits;

/// The policies that every MinIO server has. They are imported only if they are attached.
const CANNED: [&str; 5] = [
    "consoleAdmin",
    "diagnostics",
    "readonly",
    "readwrite",
    "writeonly",
];

/// The name of the policy that stands for the root user's access. MinIO separates names by commas,
/// so none of its policies can be attached under this one.
const ROOT_POLICY: &str = "minio,root";

/// The requests that need more permissions here, whatever the policies say.
const STRICTER: [&str; 5] = [
    "ListBuckets needs s3:ListAllMyBuckets; MinIO also lists the buckets that a user can read",
    "an upload with tags needs s3:PutObjectTagging, and a copy of tags s3:GetObjectTagging too",
    "a write with If-Match needs s3:GetObject, and only s3:ListBucket reveals a missing key",
    "no ACL can be set, and that of an object cannot be read",
    "temporary credentials that MinIO issued are not accepted",
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct User {
    secret_key: String,
    status: String,
}

#[derive(Deserialize)]
struct Group {
    status: String,
    members: Option<BTreeSet<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ServiceAccount {
    parent: String,
    secret_key: String,
    status: String,
    groups: Option<BTreeSet<String>>,
    claims: Option<BTreeMap<String, Value>>,
    session_policy: Option<Value>,
    expiration: Option<String>,
}

#[derive(Deserialize)]
struct Attachment {
    /// Names, separated by commas.
    policy: String,
}

/// The files that have not been read yet.
struct Files(BTreeMap<String, Vec<u8>>);

impl Files {
    fn take<T: DeserializeOwned>(
        &mut self,
        name: &str,
    ) -> Result<BTreeMap<String, T>, ExportError> {
        let bytes = self.0.remove(&format!("iam-assets/{name}"));
        let bytes = bytes.ok_or_else(|| ExportError::Damaged(format!("it lacks {name}")))?;
        // The parser's own message can quote a secret.
        serde_json::from_slice(&bytes).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            ExportError::Damaged(format!("{name} is invalid at line {line}, column {column}"))
        })
    }
}

/// Checks and translates the archive that `mc admin cluster iam export` writes. The export does not
/// name MinIO's root user, whose service accounts are kept only if `root_user` is its access key.
///
/// # Errors
/// When the archive is damaged or too large.
pub fn read_export(archive: &[u8], root_user: Option<&str>) -> Result<Export, ExportError> {
    if archive.len() > EXPORT_LEN_MAX {
        return Err(ExportError::TooLarge);
    }
    let mut files = Files(zip::files(archive)?);
    let mut export = Export {
        identities: Identities::default(),
        not_kept: STRICTER.map(|line| format!("all users: {line}")).into(),
    };
    let mut of_users: BTreeMap<_, Attachment> = files.take("user_mappings.json")?;
    // MinIO falls back on these for a user without attachments of its own.
    for (name, attachment) in files.take("stsuser_mappings.json")? {
        of_users.entry(name).or_insert(attachment);
    }
    let mut of_groups: BTreeMap<_, Attachment> = files.take("group_mappings.json")?;
    let attachments = of_users.values().chain(of_groups.values());
    let attached: BTreeSet<_> = attachments.flat_map(Attachment::names).collect();
    for (name, document) in files.take::<Value>("policies.json")? {
        if attached.contains(name.as_str()) || !CANNED.contains(&name.as_str()) {
            export.add_policy(name, &document);
        }
    }
    for (name, user) in files.take("users.json")? {
        let attachment = of_users.remove(&name);
        export.add_user(name, user, attachment);
    }
    let groups: BTreeMap<_, Group> = files.take("groups.json")?;
    for (name, group) in &groups {
        export.add_group(name, group, of_groups.remove(name));
    }
    for (name, group) in groups
        .iter()
        .filter(|(_, group)| !is_enabled(&group.status))
    {
        export.suspend_members(name, group);
    }
    let root_user = root_user.filter(|name| !export.identities.users.contains_key(*name));
    for (id, account) in files.take("svcaccts.json")? {
        export.add_service_account(id, account, root_user)?;
    }
    for (kind, rest) in [("user", of_users), ("group", of_groups)] {
        for name in rest.keys() {
            let cause = "it comes from LDAP or OpenID Connect; create a role for it";
            export.note(kind, name, cause);
        }
    }
    for name in files.0.keys() {
        export.note("file", name, "this part of the export is unknown");
    }
    Ok(export)
}

impl Attachment {
    fn names(&self) -> impl Iterator<Item = &str> {
        self.policy.split(',').map(str::trim)
    }
}

fn is_enabled(status: &str) -> bool {
    ["enabled", "on"].contains(&status)
}

impl Export {
    fn note(&mut self, kind: &str, name: &str, cause: &str) {
        let name = name.escape_debug();
        self.not_kept.push(format!("{kind} {name}: {cause}"));
    }

    fn add_policy(&mut self, name: String, document: &Value) {
        let subject = format!("policy {}", name.escape_debug());
        let translation = policy::translate(&subject, document, Holder::User);
        self.not_kept.extend(translation.not_kept);
        let policy = translation.policy.map(|text| (name, text));
        self.identities.policies.extend(policy);
    }

    /// MinIO ignores an attached policy that does not exist.
    fn attached(&self, attachment: Option<Attachment>) -> BTreeSet<String> {
        let names = attachment.iter().flat_map(Attachment::names);
        let names = names.filter(|name| self.identities.policies.contains_key(*name));
        names.map(str::to_owned).collect()
    }

    fn add_user(&mut self, name: String, user: User, attachment: Option<Attachment>) {
        let key = SourceKey {
            secret_key: user.secret_key,
            ..SourceKey::default()
        };
        let user = SourceUser {
            disabled: !is_enabled(&user.status),
            groups: BTreeSet::new(),
            policies: self.attached(attachment),
            keys: BTreeMap::from([(name.clone(), key)]),
        };
        self.identities.users.insert(name, user);
    }

    fn add_group(&mut self, name: &str, group: &Group, attachment: Option<Attachment>) {
        let policies = self.attached(attachment);
        self.identities.groups.insert(name.to_owned(), policies);
        for member in group.members.iter().flatten() {
            if let Some(user) = self.identities.users.get_mut(member) {
                user.groups.insert(name.to_owned());
            }
        }
    }

    /// MinIO applies no policy at all to the members of a disabled group.
    fn suspend_members(&mut self, name: &str, group: &Group) {
        for member in group.members.iter().flatten() {
            if let Some(user) = self.identities.users.get_mut(member) {
                user.groups.clear();
                user.policies.clear();
                let cause = format!("it gets no policies or groups, as group {name:?} is disabled");
                self.note("user", member, &cause);
            }
        }
    }

    fn add_service_account(
        &mut self,
        id: String,
        account: ServiceAccount,
        root_user: Option<&str>,
    ) -> Result<(), ExportError> {
        let parse = |text: &str| OffsetDateTime::parse(text, &Rfc3339);
        let expiry = account.expiration.as_deref().map(parse).transpose();
        let expiry = expiry.map_err(|_| {
            ExportError::Damaged(format!("the expiry of service account {id:?} is invalid"))
        })?;
        if let Some(cause) = self.obstacle(&id, &account, root_user) {
            self.note("service account", &id, cause);
            return Ok(());
        }
        // A document without any content stands for none.
        let is_set = |field: &Value| !field.is_null() && *field != "";
        let is_blank = |document: &Value| {
            let fields = document.as_object();
            fields.is_some_and(|fields| !fields.values().any(is_set))
        };
        let document = account.session_policy.filter(|it| !is_blank(it));
        let policy = document.map(|document| {
            let subject = format!("service account {}", id.escape_debug());
            let translation = policy::translate(&subject, &document, Holder::Key);
            self.not_kept.extend(translation.not_kept);
            translation.policy.unwrap_or_else(policy::denial)
        });
        // MinIO writes the first instant of 1970, or of the year 1, for "never".
        let is_real = |time: &OffsetDateTime| time.unix_timestamp() != 0 && time.year() != 1;
        let expires_s = expiry.filter(is_real).map(|it| it.unix_timestamp().max(0));
        let key = SourceKey {
            secret_key: account.secret_key,
            disabled: !is_enabled(&account.status),
            limits: KeyLimits { expires_s, policy },
        };
        if !self.identities.users.contains_key(&account.parent) {
            self.add_root(&account.parent);
        }
        let user = self.identities.users.entry(account.parent).or_default();
        user.keys.insert(id, key);
        Ok(())
    }

    /// Why a service account cannot be imported.
    fn obstacle(
        &self,
        id: &str,
        account: &ServiceAccount,
        root_user: Option<&str>,
    ) -> Option<&'static str> {
        let parent = self.identities.users.get(&account.parent);
        let claim = |name: &str| account.claims.as_ref()?.get(name)?.as_str();
        let is_member = |group| parent.is_some_and(|user| user.groups.contains(group));
        if parent.is_none() && root_user != Some(account.parent.as_str()) {
            return Some(
                "its owner is not in the export: it is MinIO's root user, or comes from LDAP or \
                 OpenID Connect",
            );
        }
        let is_plain = claim("parent") == Some(account.parent.as_str())
            && matches!(
                claim("sa-policy"),
                Some("embedded-policy" | "inherited-policy")
            )
            && claim("roleArn").is_none()
            && account.groups.iter().flatten().all(is_member)
            && !self.identities.users.contains_key(id);
        (!is_plain).then_some("its permissions are not derived from its owner's alone")
    }

    /// Adds a user without a key of its own, to hold the service accounts of MinIO's root user.
    fn add_root(&mut self, name: &str) {
        let all = json!({"Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]});
        self.add_policy(ROOT_POLICY.to_owned(), &all);
        let user = SourceUser {
            policies: BTreeSet::from([ROOT_POLICY.to_owned()]),
            ..SourceUser::default()
        };
        self.identities.users.insert(name.to_owned(), user);
        let cause = "of MinIO's root user, only the service accounts and their S3 access are kept";
        self.note("user", name, cause);
    }
}

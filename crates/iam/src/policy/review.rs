//! Finds the parts of a valid policy that can never apply. New policies are reviewed, and stored
//! ones load regardless.

use super::pattern::{Pattern, Template};
use super::principal::Principal;
use super::vocabulary::{self, ADMIN_RESOURCE, RESOURCES};
use super::{Action, Policy, PolicyError, Selector, Statement};
use crate::Directory;

/// Condition keys, and the only actions whose requests have them.
const KEY_ACTIONS: [(&str, &str); 7] = [
    ("s3:prefix s3:delimiter s3:max-keys", "s3:ListBucket*"),
    (
        "s3:existingobjecttag/*",
        "s3:GetObject* s3:PutObject?* s3:DeleteObject*Tagging s3:RestoreObject s3:Bypass*",
    ),
    (
        "s3:requestobjecttag* s3:object-lock-*",
        "s3:PutObject* s3:Replicate* s3:Bypass*",
    ),
    (
        "s3:x-amz-server-side-encryption* s3:x-amz-copy-source s3:x-amz-metadata-directive \
         s3:x-amz-storage-class s3:x-amz-website-redirect-location",
        "s3:PutObject* s3:GetObject* s3:Replicate*",
    ),
    (
        "s3:x-amz-acl s3:x-amz-grant-*",
        "s3:PutObject* s3:PutBucketAcl s3:CreateBucket s3:Replicate* s3:Bypass*",
    ),
    (
        "s3:objectcreationoperation s3:headersfromupload",
        "s3:PutObject*",
    ),
    ("s3:versionid", "s3:*Object* s3:Bypass*"),
];

/// The actions on objects. The other actions of S3 are on a bucket or an account.
const OBJECT_ACTIONS: &str = "s3:???Object* s3:DeleteObject* s3:RestoreObject s3:Object* \
    s3:Replicate* s3:InitiateReplication s3:Bypass* s3:AbortMultipartUpload \
    s3:ListMultipartUploadParts";

/// Where a policy is stored.
#[derive(Clone, Copy, Debug)]
pub enum Place<'a> {
    /// On the bucket with this name.
    Bucket(&'a str),
    /// On a role, as its trust policy.
    Trust,
    /// Among the identity policies. These are the names of the admin API's resources.
    Identity(&'a [&'a str]),
}

impl Policy {
    /// Checks that nothing in the policy is inapplicable in a way that AWS refuses, and that it
    /// names only resources of the admin API that exist.
    pub fn review(&self, place: Place<'_>, directory: &Directory) -> Result<(), PolicyError> {
        self.first_problem(|statement| statement.review(place, directory, true))
    }

    /// The part of [`Self::review`] for which a new policy is refused. As in Ceph, a grant may name
    /// an unknown account, or the wrong kind of resource: it then grants nothing.
    pub fn admit(&self, place: Place<'_>, directory: &Directory) -> Result<(), PolicyError> {
        self.first_problem(|statement| statement.review(place, directory, !statement.allows))
    }

    /// The first denial of an identity policy that can never apply. AWS accepts these.
    pub fn idle_denial(&self) -> Option<PolicyError> {
        let check = |statement: &Statement| match statement.allows {
            true => Ok(()),
            false => statement.check_denial(),
        };
        self.first_problem(check).err()
    }

    /// The first grant of an identity policy whose action fits none of its statement's resources.
    pub fn idle_grant(&self) -> Option<PolicyError> {
        let mut resources = self.statements.iter().flat_map(Statement::named_resources);
        let names_bucket = resources.any(|it| kinds_of(it).0);
        let check = |statement: &Statement| match statement.allows {
            true => statement.check_grant(names_bucket),
            false => Ok(()),
        };
        self.first_problem(check).err()
    }

    fn first_problem(&self, check: impl Fn(&Statement) -> Checked) -> Result<(), PolicyError> {
        let mut statements = self.statements.iter().enumerate();
        statements.try_for_each(|(index, statement)| {
            let name =
                |(field, text)| PolicyError::new(&format!("Statement[{index}].{field}"), text);
            check(statement).map_err(name)
        })
    }
}

/// The field at fault, and the problem.
type Checked = Result<(), (&'static str, String)>;

impl<T> Selector<T> {
    /// The items, unless they are exceptions.
    fn named(&self) -> &[T] {
        if self.negated { &[] } else { &self.items }
    }
}

impl Statement {
    fn review(&self, place: Place<'_>, directory: &Directory, is_strict: bool) -> Checked {
        self.check_principals(directory, is_strict)?;
        match place {
            Place::Bucket(name) if is_strict => self.check_actions(name).and(self.check_keys()),
            Place::Bucket(_) => self.check_keys(),
            Place::Identity(names) => self.check_admin_resources(names),
            Place::Trust => Ok(()),
        }
    }

    fn check_principals(&self, directory: &Directory, is_strict: bool) -> Checked {
        for principal in self.principals.iter().flat_map(|it| &it.items) {
            let (name, exists) = match principal {
                Principal::Account(id) if is_strict => (id, directory.account(id).is_some()),
                Principal::Arn(arn) => (arn, is_identity(arn, directory)),
                _ => continue,
            };
            if !exists {
                let problem = format!(
                    "{name:?} does not exist; use the account id or the ARN exactly as `enfilade \
                     user show` or `role show` prints it"
                );
                return Err(("Principal", problem));
            }
        }
        Ok(())
    }

    fn check_actions(&self, bucket: &str) -> Checked {
        let (arn, resources) = (format!("arn:aws:s3:::{bucket}"), self.named_resources());
        let has_bucket = resources.iter().any(|it| it.may_match(&arn));
        let has_objects = resources.iter().any(|it| it.may_extend(&format!("{arn}/")));
        if resources.is_empty() || has_bucket && has_objects {
            return Ok(());
        }
        let mut fitting: Vec<_> = vocabulary::all_actions().collect();
        fitting.retain(|action| is_among(action, OBJECT_ACTIONS) == has_objects);
        let fits = |action: &&Action| fitting.iter().any(|it| action.pattern.matches_action(it));
        let Some(Action { text, .. }) = self.actions.named().iter().find(|it| !fits(it)) else {
            return Ok(());
        };
        let end = if has_objects { "" } else { "/*" };
        let problem = format!("{text} does not apply to any of the resources; add {arn}{end}");
        Err(("Action", problem))
    }

    fn check_keys(&self) -> Checked {
        for key in self.conditions.iter().map(|condition| &condition.key) {
            let mut rows = KEY_ACTIONS.into_iter();
            if let Some((_, actions)) = rows.find(|(keys, _)| is_among(key, keys))
                && !self.selected().any(|action| is_among(&action, actions))
            {
                let actions = actions.replace(' ', ", ");
                let problem = format!("no action of the statement has {key}; {actions} can");
                return Err(("Condition", problem));
            }
        }
        Ok(())
    }

    fn check_admin_resources(&self, names: &[&str]) -> Checked {
        let exists = |resource: &&Template| {
            let mut arns = names.iter().map(|name| format!("{ADMIN_RESOURCE}{name}"));
            !resource.text().starts_with(ADMIN_RESOURCE)
                || arns.any(|arn| resource.may_match(&arn))
                || resource.text()[ADMIN_RESOURCE.len()..].starts_with("remotes/")
        };
        let mut resources = self.resources.iter().flat_map(|it| &it.items);
        let Some(text) = resources.find(|it| !exists(it)).map(Template::text) else {
            return Ok(());
        };
        let names = names.join(", ");
        let problem = format!("{text:?} matches no resource; end it with remotes/NAME, or {names}");
        Err(("Resource", problem))
    }

    /// `names_bucket` says whether any statement of the policy has a bucket among its resources.
    fn check_grant(&self, names_bucket: bool) -> Checked {
        let kinds = || self.named_resources().iter().map(kinds_of);
        let (has_bucket, has_objects) = (kinds().any(|it| it.0), kinds().any(|it| it.1));
        if has_bucket == has_objects {
            return Ok(());
        }
        let mut of_s3: Vec<_> = vocabulary::all_actions().collect();
        of_s3.retain(|action| action.starts_with("s3:"));
        let advice = match has_objects {
            true => "applies to buckets, and these are objects; add the ARN without /*",
            false => "applies to objects, and these are buckets; add the ARN with /*",
        };
        for Action { text, pattern } in self.actions.named() {
            let selected: Vec<_> = of_s3
                .iter()
                .filter(|it| pattern.matches_action(it))
                .collect();
            let fits = |action: &&String| is_among(action, OBJECT_ACTIONS) == has_objects;
            if !selected.is_empty() && !selected.iter().any(fits) {
                return Err(("Resource", format!("{text} {advice}")));
            }
            // MinIO would allow the listing.
            if has_objects && !names_bucket && pattern.matches_action("s3:ListBucket") {
                return Err((
                    "Resource",
                    format!("s3:ListBucket, a part of {text}, {advice}"),
                ));
            }
        }
        Ok(())
    }

    fn check_denial(&self) -> Checked {
        let is_bucket = |resource: &Template| {
            let name = resource.text().strip_prefix(RESOURCES[0]);
            resource.is_fixed() && name.is_some_and(|name| !name.contains('/'))
        };
        let (resources, mut actions) = (self.named_resources(), self.selected().peekable());
        if actions.peek().is_none() {
            return Ok(());
        }
        let has_only_buckets = !resources.is_empty() && resources.iter().all(is_bucket);
        if has_only_buckets && actions.all(|action| is_among(&action, OBJECT_ACTIONS)) {
            let problem = "the actions apply to objects, and these are buckets; append /*";
            return Err(("Resource", problem.to_owned()));
        }
        self.check_keys()
    }

    fn named_resources(&self) -> &[Template] {
        self.resources.as_ref().map_or(&[], Selector::named)
    }

    /// The known actions that the statement applies to.
    fn selected(&self) -> impl Iterator<Item = String> {
        let selects = |name: &String| self.actions.selects(|it| it.pattern.matches_action(name));
        vocabulary::all_actions().filter(selects)
    }
}

/// Whether a resource can match a bucket, and whether it can match an object.
fn kinds_of(resource: &Template) -> (bool, bool) {
    match resource.text().strip_prefix(RESOURCES[0]) {
        Some(name) => (!name.contains('/'), name.contains(['/', '*', '?'])),
        None => (resource.text() == "*", resource.text() == "*"),
    }
}

/// Whether `name` matches one of the patterns, which are separated by spaces.
fn is_among(name: &str, patterns: &str) -> bool {
    let mut patterns = patterns.split(' ').map(str::to_ascii_lowercase);
    patterns.any(|pattern| Pattern::new(&pattern).matches_action(name))
}

/// Whether the ARN is that of a user, a role or a session of a role.
fn is_identity(arn: &str, directory: &Directory) -> bool {
    let role = |name| directory.role(name);
    match arn.splitn(3, '/').collect::<Vec<_>>()[..] {
        [start, name] if start.ends_with(":user") => {
            let user = directory.users().get(name);
            user.is_some_and(|user| user.arn() == arn)
        }
        [start, name, _] => role(name)
            .is_some_and(|role| start == format!("arn:aws:sts::{}:assumed-role", role.account)),
        _ => directory.role_by_arn(arn).is_some(),
    }
}

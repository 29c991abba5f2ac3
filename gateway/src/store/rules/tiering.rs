//! The rules and pins of a bucket, as its document stores them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::key::KEY_LEN_MAX;
use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::Bucket;
use enfilade_placement::BucketId;
use serde::{Deserialize, Serialize};

use crate::store::nas::{self, DataTiers};
use crate::store::{Store, StoreResult};

/// The kind of the bucket document that holds a [`Policy`].
pub const KIND: &str = "tiering";

/// The most rules and pins of a bucket. Every write and read searches them.
const ENTRIES_MAX: usize = 200;

/// The most tiers in a rule. A record has room for 16 copies, and replacing a copy takes two.
const COPIES_MAX: usize = 7;

/// The rules and pins of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// The rules by key prefix. Only the longest matching prefix applies.
    pub rules: BTreeMap<String, Rule>,
    /// The key prefixes that stay local, whatever the rules say.
    pub pins: BTreeSet<String>,
}

/// The placement of the versions under one prefix.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rule {
    /// Whether a local copy must exist.
    pub local: bool,
    /// The tiers that must each hold a copy.
    pub copies: Vec<RemoteId>,
    /// The tier to which versions migrate or spill.
    pub tier: Option<RemoteId>,
    /// The storage class to which versions move, instead of migrating to a tier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Migrates a version this long after it was written.
    pub after_seconds: Option<u64>,
    /// Migrates a version that was neither written nor read for this long.
    pub idle_seconds: Option<u64>,
    /// Smaller versions neither migrate nor spill.
    pub min_size: u64,
    /// Whether versions may spill when the cluster is above its high watermark.
    pub spill: bool,
    /// Whether reading a migrated version recalls it, and reading a version in `class` moves it
    /// to the bucket's class.
    pub recall_on_read: bool,
}

impl Rule {
    /// Whether the rule ever frees local data.
    pub const fn migrates(&self) -> bool {
        self.moves() && self.class.is_none()
    }

    /// Whether the rule ever moves data to its tier or class.
    pub const fn moves(&self) -> bool {
        self.after_seconds.is_some() || self.idle_seconds.is_some() || self.spill
    }

    /// The time without reads after which a version migrates. With recall on read, the age counts
    /// from the last read too; otherwise a recalled version would migrate again at once.
    pub(crate) fn quiet_seconds(&self) -> Option<u64> {
        let after = self.after_seconds.filter(|_| self.recall_on_read);
        self.idle_seconds.or(after)
    }

    fn validate(&self) -> Result<(), String> {
        let distinct: BTreeSet<_> = self.copies.iter().collect();
        let acts = self.local || !self.copies.is_empty() || self.recall_on_read;
        let problem = if distinct.len() < self.copies.len() {
            "--copies names a tier twice; a tier holds one copy"
        } else if self.copies.len() > COPIES_MAX {
            return Err(format!("--copies names more than {COPIES_MAX} tiers"));
        } else if self.class.is_some() && (self.spill || self.tier.is_some()) {
            "only a tier frees space on the drives: name a tier in --to, or remove --spill"
        } else if self.class.is_some() && !self.moves() {
            "--to with a storage class needs --after or --idle; `--after 0d` moves objects at once"
        } else if self.local && self.migrates() {
            "a required local copy cannot migrate: remove `local` from --copies, or remove \
             --after, --idle and --spill"
        } else if self.migrates() && self.tier.is_none() {
            "the tier or storage class to move to is missing: add --to"
        } else if !self.moves() && self.tier.is_some() {
            "--to needs --after, --idle or --spill; `--after 0d` migrates at once, and --copies \
             keeps the local data"
        } else if !self.moves() && !acts {
            "it has no effect: add --copies, --after, --idle, --spill or --recall-on-read"
        } else if !self.moves() && self.min_size > 0 {
            "--min-size needs --after, --idle or --spill; --copies applies to every size"
        } else if self.recall_on_read && self.quiet_seconds() == Some(0) {
            "recalled objects would migrate again at once: add --idle with a duration"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }
}

impl Policy {
    /// Reads a bucket's policy; empty if it has none.
    ///
    /// # Errors
    /// When the stored document does not parse.
    pub fn load(documents: &Documents, bucket: BucketId) -> Result<Self, Unreadable> {
        Ok(documents.read_of(bucket)?.unwrap_or_default())
    }

    /// The edit that stores this policy. An empty policy deletes the document.
    pub fn edit(&self, bucket: BucketId) -> DocumentEdit {
        let key = DocumentKey::bucket(bucket, KIND);
        match *self == Self::default() {
            true => DocumentEdit::delete(key),
            false => DocumentEdit::put(key, self.to_json()),
        }
    }

    /// The stored form.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a policy has only string keys")
    }

    /// Adds the rule of a prefix, or replaces it.
    ///
    /// # Errors
    /// When the rule contradicts itself or exceeds a limit. The policy is then unchanged.
    pub fn set_rule(&mut self, prefix: &str, rule: Rule) -> Result<(), String> {
        rule.validate()?;
        self.check_room(prefix, self.rules.contains_key(prefix))?;
        self.rules.insert(prefix.to_owned(), rule);
        Ok(())
    }

    /// Pins a prefix.
    ///
    /// # Errors
    /// When that exceeds a limit.
    pub fn pin(&mut self, prefix: &str) -> Result<(), String> {
        self.check_room(prefix, self.pins.contains(prefix))?;
        self.pins.insert(prefix.to_owned());
        Ok(())
    }

    fn check_room(&self, prefix: &str, replaces: bool) -> Result<(), String> {
        if prefix.len() > KEY_LEN_MAX {
            return Err(format!("the prefix is longer than {KEY_LEN_MAX} bytes"));
        }
        if !replaces && self.rules.len() + self.pins.len() >= ENTRIES_MAX {
            return Err(format!(
                "the bucket has {ENTRIES_MAX} rules and pins, which is the limit: remove one first"
            ));
        }
        Ok(())
    }

    /// The rule that applies to a key, with its prefix.
    pub fn entry_for(&self, key: &str) -> Option<(&str, &Rule)> {
        // Among the prefixes of one key, the longest sorts last.
        let mut rules = self.rules.iter().rev();
        let found = rules.find(|(prefix, _)| key.starts_with(*prefix));
        found.map(|(prefix, rule)| (prefix.as_str(), rule))
    }

    /// The rule that applies to a key.
    pub fn rule_for(&self, key: &str) -> Option<&Rule> {
        self.entry_for(key).map(|(_, rule)| rule)
    }

    /// The shortest pinned prefix that covers a key.
    pub fn pin_for(&self, key: &str) -> Option<&str> {
        let mut pins = self.pins.iter().map(String::as_str);
        pins.find(|prefix| key.starts_with(prefix))
    }

    /// Whether a pin or a rule requires a local copy of a key.
    pub fn keeps_local(&self, key: &str) -> bool {
        self.pin_for(key).is_some() || self.rule_for(key).is_some_and(|rule| rule.local)
    }
}

impl TypedDocument for Policy {
    const KIND: &'static str = KIND;

    fn parse(body: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(body).map_err(|error| error.to_string())
    }
}

impl Store {
    /// The policy in force: a bucket's rules and pins, and those that its NAS volume implies.
    ///
    /// # Errors
    /// When a stored document does not parse.
    pub(crate) fn tiering_policy(&self, bucket: &Bucket) -> StoreResult<Option<Arc<Policy>>> {
        let stored = self.config::<Policy>(bucket)?;
        if !nas::is_attached(&self.view.documents(), bucket.id) {
            return Ok(stored);
        }
        let mut policy = stored.as_deref().cloned().unwrap_or_default();
        let recorded = self.config::<DataTiers>(bucket)?;
        let mut tiers = recorded.map(|it| it.0.clone()).unwrap_or_default();
        tiers.retain(|tier| self.remotes.get(*tier).is_some_and(|it| !it.removing));
        nas::protect_namespace(&mut policy, &tiers);
        Ok(Some(Arc::new(policy)))
    }
}

/// Whether a version has local data that stays. Rules change the class of no other version.
pub(crate) fn is_resident(record: &ObjectRecord) -> bool {
    record.kind == VersionKind::Object && record.is_local() && record.residency().class.is_none()
}

/// Whether a rule of any bucket moves versions to a storage class.
pub(crate) fn names_class(documents: &Documents, class: &str) -> bool {
    let names = |rule: &Rule| rule.class.as_deref() == Some(class);
    documents.of_buckets(KIND).any(|(bucket, _)| {
        Policy::load(documents, bucket).map_or(true, |policy| policy.rules.values().any(names))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(json: &str) -> Rule {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn the_longest_prefix_decides_and_any_pin_overrides_it() {
        let mut policy = Policy::default();
        for (prefix, tier) in [("", 1), ("a/", 2), ("a/b", 3), ("a/c/", 4)] {
            let copies = rule(&format!(r#"{{"copies":[{tier}]}}"#));
            policy.set_rule(prefix, copies).unwrap();
        }
        policy.pin("a/").unwrap();
        for (key, tier) in [("a", 1), ("z", 1), ("a/c", 2), ("a/bc", 3), ("a/c/d", 4)] {
            assert_eq!(policy.rule_for(key).unwrap().copies, [RemoteId(tier)]);
            assert_eq!(policy.keeps_local(key), tier != 1, "{key}");
        }
    }

    #[test]
    fn contradictory_and_empty_rules_are_refused() {
        let mut policy = Policy::default();
        for (json, cause) in [
            ("{}", "no effect"),
            (r#"{"copies":[1,1]}"#, "twice"),
            (r#"{"copies":[1,2,3,4,5,6,7,8]}"#, "more than 7"),
            (r#"{"local":true,"tier":1,"spill":true}"#, "cannot migrate"),
            (r#"{"idle_seconds":5}"#, "add --to"),
            (r#"{"tier":1}"#, "--to needs"),
            (r#"{"class":"SLOW"}"#, "needs --after or --idle"),
            (r#"{"class":"SLOW","spill":true}"#, "only a tier"),
            (r#"{"copies":[1],"min_size":9}"#, "--min-size needs"),
            (
                r#"{"tier":1,"after_seconds":0,"recall_on_read":true}"#,
                "again at once",
            ),
        ] {
            let error = policy.set_rule("", rule(json)).unwrap_err();
            assert!(error.contains(cause), "{json}: {error}");
        }
        assert!(policy.pin(&"x".repeat(KEY_LEN_MAX + 1)).is_err());
        assert_eq!(policy, Policy::default());
    }

    #[test]
    fn a_full_policy_can_still_be_edited() {
        let mut policy = Policy::default();
        policy.set_rule("a", rule(r#"{"local":true}"#)).unwrap();
        for number in 1..ENTRIES_MAX {
            policy.pin(&number.to_string()).unwrap();
        }
        assert!(policy.pin("b").unwrap_err().contains("limit"));
        policy.set_rule("a", rule(r#"{"copies":[1]}"#)).unwrap();
    }

    #[test]
    fn the_stored_form_is_stable_and_unknown_fields_are_errors() {
        let stored = concat!(
            r#"{"rules":{"a/":{"local":false,"copies":[7],"tier":8,"after_seconds":60,"#,
            r#""idle_seconds":null,"min_size":4,"spill":true,"recall_on_read":true}},"#,
            r#""pins":["b"]}"#
        );
        assert_eq!(Policy::parse(stored.as_bytes()).unwrap().to_json(), stored);
        assert!(Policy::parse(br#"{"rules":{"":{"tags":[]}}}"#).is_err());
    }
}

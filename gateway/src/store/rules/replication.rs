//! The replication configuration of a bucket. The stored document is the XML that was sent.

use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_placement::BucketId;

use crate::store::text::tags::{self, OBJECT_TAGS_MAX, Tags};
use crate::store::text::xml::{Element, document, leaf, parent};
use crate::store::text::{Code, Parsed};

const ROOT: &str = "ReplicationConfiguration";

/// S3's limit.
const RULES_MAX: usize = 1000;

/// The most destinations of a bucket. Every write queues one message for each.
const DESTINATIONS_MAX: usize = 8;

/// The prefixes of a destination's ARN, which the name of a remote follows.
const ARNS: [&str; 2] = ["arn:aws:s3:::", "arn:enfilade:replication:::"];

/// A rule of a replication configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Rule {
    /// Its name; may be empty.
    pub id: String,
    /// Whether it is in force.
    pub enabled: bool,
    /// The name of the destination remote.
    pub remote: String,
    /// The prefix of the keys that it covers.
    pub prefix: String,
    /// The tags that an object must all have.
    pub tags: Tags,
    /// Whether delete markers are replicated.
    pub delete_markers: bool,
    /// Whether permanent deletes are replicated.
    pub permanent_deletes: bool,
    /// Decides between matching rules with the same destination; the highest wins.
    pub(crate) priority: u64,
    /// Whether setting the configuration starts a backfill.
    pub(crate) existing_objects: bool,
    pub(crate) storage_class: Option<String>,
    /// The destination's key for objects that are encrypted with SSE-KMS.
    pub(crate) kms_key: Option<String>,
}

impl Rule {
    /// Whether the rule has only the options that [`Rules::edit`] writes.
    pub fn is_plain(&self) -> bool {
        self.tags.is_empty() && self.storage_class.is_none() && self.kms_key.is_none()
    }

    /// Whether `other` can change nothing at its destination that this rule cannot.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        self.remote == other.remote
            && other.prefix.starts_with(&self.prefix)
            && (self.enabled || !other.enabled)
            && (self.delete_markers || !other.delete_markers)
            && (self.permanent_deletes || !other.permanent_deletes)
    }
}

/// The replication configuration of a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rules(pub Vec<Rule>);

impl TypedDocument for Rules {
    const KIND: &'static str = "replication";

    fn parse(body: &[u8]) -> Result<Self, String> {
        Self::of_xml(body).map_err(|error| error.message)
    }
}

impl Rules {
    /// The edit that replaces a bucket's configuration with these rules, or deletes it if there
    /// are none. Only the destination, the prefix and the handling of deletes are written.
    ///
    /// # Errors
    /// When the rules are invalid.
    pub fn edit(&self, bucket: BucketId) -> Result<DocumentEdit, String> {
        let key = DocumentKey::bucket(bucket, Self::KIND);
        if self.0.is_empty() {
            return Ok(DocumentEdit::delete(key));
        }
        let status = |on| if on { "Enabled" } else { "Disabled" };
        let mut children = vec![leaf("Role", "")];
        for (rule, priority) in self.0.iter().zip(1..) {
            let switch = |name, on| parent(name, &[leaf("Status", status(on))]);
            let fields = [
                leaf("ID", &rule.remote),
                leaf("Priority", priority),
                leaf("Status", "Enabled"),
                parent("Filter", &[leaf("Prefix", &rule.prefix)]),
                switch("DeleteMarkerReplication", rule.delete_markers),
                switch("DeleteReplication", rule.permanent_deletes),
                parent(
                    "Destination",
                    &[leaf("Bucket", [ARNS[0], &rule.remote].concat())],
                ),
            ];
            children.push(parent("Rule", &fields));
        }
        let body = document(ROOT, &children);
        Self::parse(&body)?;
        Ok(DocumentEdit::put(key, body))
    }

    /// # Errors
    /// For an invalid configuration, or an option that is not implemented.
    pub(crate) fn of_xml(xml: &[u8]) -> Parsed<Self> {
        let root = Element::parse(xml, ROOT)?;
        let mut rules = Self(Vec::new());
        for element in root.only(&["Role", "Rule"])?.all("Rule") {
            let rule = rule(element)?;
            if !rule.id.is_empty() && rules.0.iter().any(|other| other.id == rule.id) {
                return Err(element.error(Code::InvalidArgument, "repeats an ID"));
            }
            rules.0.push(rule);
        }
        if !(1..=RULES_MAX).contains(&rules.0.len()) {
            return Err(root.malformed(format!("must have 1 to {RULES_MAX} rules")));
        }
        if rules.remotes().len() > DESTINATIONS_MAX {
            let problem = format!("has more than {DESTINATIONS_MAX} destinations");
            return Err(root.error(Code::InvalidArgument, problem));
        }
        Ok(rules)
    }

    /// The names of the destinations, including those of disabled rules.
    pub fn remotes(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.0.iter().map(|rule| rule.remote.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The rule that replicates a version with these tags to a remote.
    pub(crate) fn find(&self, remote: &str, key: &str, tags: &Tags) -> Option<&Rule> {
        let tagged = |rule: &&Rule| rule.tags.iter().all(|(k, v)| tags.get(k) == Some(v));
        let matching = self.covering(remote, key).filter(tagged);
        matching.max_by_key(|rule| rule.priority)
    }

    /// The enabled rules of a remote whose prefix a key has.
    pub(crate) fn covering<'a, 'b>(
        &'a self,
        remote: &'b str,
        key: &'b str,
    ) -> impl Iterator<Item = &'a Rule> + use<'a, 'b> {
        let covers = move |rule: &&Rule| {
            rule.enabled && rule.remote == remote && key.starts_with(&rule.prefix)
        };
        self.0.iter().filter(covers)
    }
}

fn is_enabled(element: &Element) -> Parsed<bool> {
    let status = element.required("Status")?;
    Ok(status.one_of(&["Enabled", "Disabled"])? == "Enabled")
}

/// The status of an optional child that holds nothing else.
fn switch(holder: &Element, name: &str) -> Parsed<Option<bool>> {
    holder.optional(name, |child| is_enabled(child.only(&["Status"])?))
}

fn rule(element: &Element) -> Parsed<Rule> {
    element.only(&[
        "ID",
        "Priority",
        "Status",
        "Prefix",
        "Filter",
        "Destination",
        "DeleteMarkerReplication",
        "DeleteReplication",
        "ExistingObjectReplication",
        "SourceSelectionCriteria",
    ])?;
    let priority = element.optional("Priority", |child| child.integer_in(0..=u32::MAX.into()))?;
    let mut rule = Rule {
        id: element.optional("ID", Element::string)?.unwrap_or_default(),
        enabled: is_enabled(element)?,
        priority: priority.unwrap_or(0),
        permanent_deletes: switch(element, "DeleteReplication")? == Some(true),
        existing_objects: switch(element, "ExistingObjectReplication")? == Some(true),
        ..Rule::default()
    };
    let markers = switch(element, "DeleteMarkerReplication")?;
    match (element.child("Filter")?, element.child("Prefix")?) {
        (Some(_), Some(_)) => return Err(element.malformed("has both Filter and Prefix")),
        (Some(found), None) => {
            filter(found, &mut rule)?;
            rule.delete_markers = markers.unwrap_or(false);
        }
        // As in S3, the older form of a rule replicates delete markers by default.
        (None, prefix) => {
            rule.prefix = prefix.map(Element::string).transpose()?.unwrap_or_default();
            rule.delete_markers = markers.unwrap_or(prefix.is_some());
        }
    }
    if !rule.tags.is_empty() && (rule.delete_markers || rule.permanent_deletes) {
        let problem = "cannot replicate deletes, because it filters by tag";
        return Err(element.error(Code::InvalidRequest, problem));
    }
    element.optional("SourceSelectionCriteria", criteria)?;
    destination(element.required("Destination")?, &mut rule)?;
    Ok(rule)
}

fn filter(element: &Element, rule: &mut Rule) -> Parsed<()> {
    if element.only(&["Prefix", "Tag", "And"])?.child_count() > 1 {
        return Err(element.malformed("must have only one of Prefix, Tag and And"));
    }
    let and = element.optional("And", |and| and.only(&["Prefix", "Tag"]))?;
    let conditions = and.unwrap_or(element);
    let prefix = conditions.optional("Prefix", Element::string)?;
    rule.prefix = prefix.unwrap_or_default();
    (conditions.all("Tag"))
        .try_for_each(|tag| tags::add_element(&mut rule.tags, tag, OBJECT_TAGS_MAX))
}

/// Accepts only the criteria that describe what replication does anyway.
fn criteria(element: &Element) -> Parsed<()> {
    element.only(&["SseKmsEncryptedObjects", "ReplicaModifications"])?;
    let problem = if switch(element, "SseKmsEncryptedObjects")? == Some(false) {
        "cannot exclude objects that are encrypted with SSE-KMS"
    } else if switch(element, "ReplicaModifications")? == Some(true) {
        "cannot enable ReplicaModifications: changes to replicas are not replicated"
    } else {
        return Ok(());
    };
    Err(element.error(Code::NotImplemented, problem))
}

fn destination(element: &Element, rule: &mut Rule) -> Parsed<()> {
    element.only(&["Bucket", "StorageClass", "EncryptionConfiguration"])?;
    let bucket = element.required("Bucket")?;
    let arn = bucket.text()?.trim();
    let name = ARNS.iter().find_map(|prefix| arn.strip_prefix(prefix));
    let name = name.filter(|name| !name.is_empty()).ok_or_else(|| {
        let problem = format!("must be {}NAME, where NAME is a remote", ARNS[0]);
        bucket.error(Code::InvalidArgument, problem)
    })?;
    name.clone_into(&mut rule.remote);
    rule.storage_class = element.optional("StorageClass", header_text)?;
    rule.kms_key = element.optional("EncryptionConfiguration", |encryption| {
        let name = "ReplicaKmsKeyID";
        header_text(encryption.only(&[name])?.required(name)?)
    })?;
    Ok(())
}

/// A value that is sent to the destination as a header.
fn header_text(element: &Element) -> Parsed<String> {
    let text = element.text()?.trim();
    if !(1..=2048).contains(&text.len()) || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        let problem = "must be 1 to 2048 printable ASCII characters";
        return Err(element.error(Code::InvalidArgument, problem));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: &str = "<Destination><Bucket>arn:aws:s3:::DR</Bucket></Destination>";
    const TAG: &str = "<Tag><Key>k</Key><Value>v</Value></Tag>";
    const DELETES: &str = "<DeleteReplication><Status>Enabled</Status></DeleteReplication>";

    fn parse(rules: &[&str]) -> Parsed<Rules> {
        let rule = |rule| format!("<Rule><Status>Enabled</Status>{rule}</Rule>");
        let rules: String = rules.iter().map(rule).collect();
        Rules::of_xml(format!("<{ROOT}><Role/>{rules}</{ROOT}>").as_bytes())
    }

    #[test]
    fn the_matching_rule_with_the_highest_priority_applies() {
        let and = format!("<Filter><And><Prefix>a/</Prefix>{TAG}</And></Filter>");
        let rules = parse(&[
            &format!("<ID>tagged</ID><Priority>2</Priority>{and}{TO}"),
            &format!("<ID>plain</ID><Filter><Prefix>a</Prefix></Filter>{TO}"),
        ]);
        let (rules, tags) = (rules.unwrap(), Tags::from([("k".into(), "v".into())]));
        let id = |remote, key, tags| rules.find(remote, key, tags).map(|rule| rule.id.as_str());
        let none = Tags::new();
        assert_eq!(id("DR", "a/1", &tags), Some("tagged"));
        assert_eq!(id("DR", "a/1", &none), Some("plain"));
        assert_eq!(id("DR", "b", &tags), None);
        assert_eq!(id("OTHER", "a/1", &tags), None);
    }

    #[test]
    fn only_the_older_form_replicates_markers_by_default() {
        let rules = parse(&[&format!("<Prefix/>{TO}"), &format!("<Filter/>{TO}")]).unwrap();
        let deletes = |rule: &Rule| (rule.delete_markers, rule.permanent_deletes);
        let found: Vec<_> = rules.0.iter().map(deletes).collect();
        assert_eq!(found, [(true, false), (false, false)]);
    }

    #[test]
    fn invalid_rules_are_refused() {
        for (rule, code) in [
            (String::new(), "MalformedXML"),
            (TO.replace("arn:aws:s3:::", "http://"), "InvalidArgument"),
            (format!("<Filter><Size/></Filter>{TO}"), "MalformedXML"),
            (format!("<Filter/><Prefix/>{TO}"), "MalformedXML"),
            (
                format!("<Filter>{TAG}</Filter>{DELETES}{TO}"),
                "InvalidRequest",
            ),
        ] {
            assert_eq!(
                format!("{:?}", parse(&[&rule]).unwrap_err().code),
                code,
                "{rule}"
            );
        }
        assert!(parse(&[]).is_err());
    }

    #[test]
    fn a_written_prefix_stays_text() {
        let rule = Rule {
            remote: "DR".to_owned(),
            prefix: "</Prefix> & é ".to_owned(),
            permanent_deletes: true,
            ..Rule::default()
        };
        let edit = Rules(vec![rule.clone()]).edit(BucketId::new(1)).unwrap();
        let read = Rules::parse(&edit.body.unwrap()).unwrap().0.remove(0);
        assert_eq!(read.prefix, rule.prefix);
        assert!(read.enabled && read.permanent_deletes && !read.delete_markers);
    }
}

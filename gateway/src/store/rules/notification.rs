//! The notification configuration of a bucket. The stored document is the XML that was sent.

use enfilade_meta::api::document::TypedDocument;

use crate::store::text::xml::Element;
use crate::store::text::{Code, Parsed};

/// S3's limit.
const SUBSCRIPTIONS_MAX: usize = 100;

/// The most webhooks of a bucket. Every write queues up to one message for each.
const WEBHOOKS_MAX: usize = 8;

/// The most bytes of an `Id`, which every queued event holds.
const ID_LEN_MAX: usize = 255;

/// The elements that hold a subscription, each with the child that holds its ARN. They are
/// equivalent, so that clients can use whichever they support.
const FORMS: [(&str, &str); 3] = [
    ("QueueConfiguration", "Queue"),
    ("TopicConfiguration", "Topic"),
    ("CloudFunctionConfiguration", "CloudFunction"),
];

/// The events that are published, without the prefix `s3:`.
const EVENTS: [&str; 15] = [
    "LifecycleExpiration:Delete",
    "LifecycleExpiration:DeleteMarkerCreated",
    "LifecycleTransition",
    "ObjectAcl:Put",
    "ObjectCreated:CompleteMultipartUpload",
    "ObjectCreated:Copy",
    "ObjectCreated:Post",
    "ObjectCreated:Put",
    "ObjectRemoved:Delete",
    "ObjectRemoved:DeleteMarkerCreated",
    "ObjectRestore:Completed",
    "ObjectRestore:Post",
    "ObjectTagging:Delete",
    "ObjectTagging:Put",
    "Replication:OperationFailedReplication",
];

/// A request to send some events of some keys to a webhook.
#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) id: String,
    webhook: String,
    /// Members of [`EVENTS`].
    events: Vec<&'static str>,
    prefix: String,
    suffix: String,
}

/// The notification configuration of a bucket.
#[derive(Debug)]
pub(crate) struct Subscriptions(Vec<Subscription>);

impl TypedDocument for Subscriptions {
    const KIND: &'static str = "notification";

    fn parse(body: &[u8]) -> Result<Self, String> {
        Self::of_xml(body).map_err(|error| error.to_string())
    }
}

impl Subscriptions {
    /// # Errors
    /// For an invalid configuration.
    pub(crate) fn of_xml(xml: &[u8]) -> Parsed<Self> {
        let root = Element::parse(xml, "NotificationConfiguration")?;
        root.only(&FORMS.map(|(name, _)| name))?;
        let mut all = Self(Vec::new());
        for (name, arn) in FORMS {
            for element in root.all(name) {
                all.0.push(subscription(element, arn)?);
            }
        }
        if all.0.len() > SUBSCRIPTIONS_MAX || all.webhooks().len() > WEBHOOKS_MAX {
            let problem =
                format!("has more than {SUBSCRIPTIONS_MAX} entries or {WEBHOOKS_MAX} webhooks");
            return Err(root.error(Code::InvalidArgument, problem));
        }
        Ok(all)
    }

    /// Removes the element with which `mc event add` asks for reads unless it is told otherwise.
    /// They are not published, so the stored configuration must not list them.
    pub(crate) fn without_reads(xml: &[u8]) -> Vec<u8> {
        const READS: &str = "<Event>s3:ObjectAccessed:*</Event>";
        match str::from_utf8(xml) {
            Ok(text) if Self::of_xml(text.replace(READS, "").as_bytes()).is_ok() => {
                text.replace(READS, "").into()
            }
            _ => xml.to_vec(),
        }
    }

    /// The names of the webhooks.
    pub(crate) fn webhooks(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.0.iter().map(|one| one.webhook.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The prefix and the suffix of each subscription.
    pub(crate) fn filters(&self) -> impl Iterator<Item = &str> {
        let all = self.0.iter();
        all.flat_map(|one| [one.prefix.as_str(), one.suffix.as_str()])
    }

    /// The first subscription of a webhook that matches an event.
    pub(crate) fn find(&self, webhook: &str, event: &str, key: &str) -> Option<&Subscription> {
        self.0.iter().find(|one| {
            one.webhook == webhook
                && one.events.contains(&event)
                && key.starts_with(&one.prefix)
                && key.ends_with(&one.suffix)
        })
    }
}

fn subscription(element: &Element, arn: &str) -> Parsed<Subscription> {
    let invalid = |at: &Element, problem: &str| at.error(Code::InvalidArgument, problem);
    element.only(&["Id", "Event", "Filter", arn])?;
    let id = element.optional("Id", Element::string)?.unwrap_or_default();
    if id.len() > ID_LEN_MAX {
        return Err(invalid(element, "has an Id of more than 255 bytes"));
    }
    let arn = element.required(arn)?;
    let webhook = webhook_of(arn.text()?.trim()).ok_or_else(|| {
        let problem = "must be arn:enfilade:webhook:::NAME, where NAME is a registered webhook";
        invalid(arn, problem)
    })?;
    let mut events = Vec::new();
    for event in element.all("Event") {
        let named = expand(event.text()?.trim());
        if named.is_empty() {
            let problem = format!("is not one of s3:{}", EVENTS.join(", s3:"));
            return Err(invalid(event, &problem));
        }
        events.extend(named);
        events.sort_unstable();
        events.dedup();
    }
    if events.is_empty() {
        return Err(element.malformed("has no Event"));
    }
    let (prefix, suffix) = element.optional("Filter", filter)?.unwrap_or_default();
    Ok(Subscription {
        id,
        webhook: webhook.to_owned(),
        events,
        prefix,
        suffix,
    })
}

/// The resource of any ARN. For MinIO's `arn:minio:sqs::NAME:webhook`, the field before it.
fn webhook_of(arn: &str) -> Option<&str> {
    match arn.split(':').collect::<Vec<_>>()[..] {
        ["arn", "minio", _, _, name, "webhook"] | ["arn", _, _, _, _, name] => Some(name),
        _ => None,
    }
    .filter(|name| !name.is_empty())
}

/// The events that a name such as `s3:ObjectCreated:*` stands for.
fn expand(name: &str) -> Vec<&'static str> {
    let name = name.strip_prefix("s3:").unwrap_or_default();
    let group = name.strip_suffix('*').filter(|group| group.ends_with(':'));
    let is_named = |event: &&str| group.map_or(*event == name, |group| event.starts_with(group));
    EVENTS.into_iter().filter(is_named).collect()
}

/// The prefix and the suffix.
fn filter(element: &Element) -> Parsed<(String, String)> {
    let key = element.only(&["S3Key"])?;
    let key = key.optional("S3Key", |key| key.only(&["FilterRule"]))?;
    let (mut prefix, mut suffix) = (None, None);
    for rule in key.into_iter().flat_map(|key| key.all("FilterRule")) {
        let name = rule.only(&["Name", "Value"])?.required("Name")?;
        let slot = match name.text()?.trim().to_ascii_lowercase().as_str() {
            "prefix" => &mut prefix,
            "suffix" => &mut suffix,
            _ => return Err(name.error(Code::InvalidArgument, "must be prefix or suffix")),
        };
        if slot.replace(rule.required("Value")?.string()?).is_some() {
            return Err(name.error(Code::InvalidArgument, "is repeated"));
        }
    }
    Ok((prefix.unwrap_or_default(), suffix.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arn: &str, event: &str, rules: &[(&str, &str)]) -> Parsed<Subscriptions> {
        let rule = |(name, value): &(&str, &str)| {
            format!("<FilterRule><Name>{name}</Name><Value>{value}</Value></FilterRule>")
        };
        let rules: String = rules.iter().map(rule).collect();
        let xml = format!(
            "<NotificationConfiguration><TopicConfiguration><Topic>{arn}</Topic>\
             <Event>{event}</Event><Filter><S3Key>{rules}</S3Key></Filter>\
             </TopicConfiguration></NotificationConfiguration>"
        );
        Subscriptions::of_xml(xml.as_bytes())
    }

    #[test]
    fn an_event_must_match_the_name_the_prefix_and_the_suffix() {
        let rules = [("Prefix", "in/"), ("suffix", ".jpg")];
        let all = parse("arn:minio:sqs::HOOK:webhook", "s3:ObjectCreated:*", &rules).unwrap();
        let matches = |event, key| all.find("HOOK", event, key).is_some();
        assert!(matches("ObjectCreated:Copy", "in/a.jpg"));
        assert!(!matches("ObjectRemoved:Delete", "in/a.jpg"));
        assert!(!matches("ObjectCreated:Copy", "out/a.jpg"));
        assert!(!matches("ObjectCreated:Copy", "in/a.png"));
    }

    #[test]
    fn unknown_events_filters_and_addresses_are_refused() {
        let (arn, event) = ("arn:aws:sns:us-east-1:1:HOOK", "s3:ObjectCreated:Put");
        assert_eq!(parse(arn, event, &[]).unwrap().webhooks(), ["HOOK"]);
        for refused in [
            parse("http://localhost/hook", event, &[]),
            parse(arn, "s3:ObjectAccessed:*", &[]),
            parse(arn, "s3:Object*", &[]),
            parse(arn, event, &[("regex", "a")]),
            parse(arn, event, &[("prefix", "a"), ("prefix", "b")]),
        ] {
            assert_eq!(refused.unwrap_err().code, Code::InvalidArgument);
        }
    }
}

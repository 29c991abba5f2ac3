//! Serializes lifecycle rules.

use s3s::xml::{SerResult, Serializer};

use crate::store::rules::lifecycle::rule::{Due, Filter, FilterForm, Noncurrent, Rule};
use crate::store::text::iso8601;

type Xml<'a> = Serializer<&'a mut Vec<u8>>;

pub(super) fn rules(xml: &mut Xml<'_>, rules: &[Rule]) -> SerResult {
    (rules.iter()).try_for_each(|each| xml.element("Rule", |xml| rule(xml, each)))
}

fn optional(xml: &mut Xml<'_>, name: &str, value: Option<impl ToString>) -> SerResult {
    value.map_or(Ok(()), |value| xml.content(name, &value.to_string()))
}

fn rule(xml: &mut Xml<'_>, rule: &Rule) -> SerResult {
    xml.content("ID", &rule.id)?;
    let filter = |xml: &mut Xml<'_>| conditions(xml, &rule.filter);
    match rule.filter.form {
        FilterForm::Rule => filter(xml)?,
        FilterForm::Filter => xml.element("Filter", filter)?,
        FilterForm::And => xml.element("Filter", |xml| xml.element("And", filter))?,
    }
    xml.content("Status", if rule.enabled { "Enabled" } else { "Disabled" })?;
    for transition in &rule.transitions {
        xml.element("Transition", |xml| {
            due(xml, transition.due)?;
            xml.content("StorageClass", transition.storage_class.as_str())
        })?;
    }
    if let Some(expiration) = &rule.expiration {
        xml.element("Expiration", |xml| {
            expiration.due.map_or(Ok(()), |at| due(xml, at))?;
            optional(
                xml,
                "ExpiredObjectDeleteMarker",
                expiration.expired_delete_marker,
            )
        })?;
    }
    for (after, storage_class) in &rule.noncurrent_transitions {
        xml.element("NoncurrentVersionTransition", |xml| {
            noncurrent(xml, after)?;
            xml.content("StorageClass", storage_class.as_str())
        })?;
    }
    if let Some(after) = &rule.noncurrent_expiration {
        xml.element("NoncurrentVersionExpiration", |xml| noncurrent(xml, after))?;
    }
    if let Some(days) = rule.abort_upload_days {
        xml.element("AbortIncompleteMultipartUpload", |xml| {
            xml.content("DaysAfterInitiation", &days.to_string())
        })?;
    }
    Ok(())
}

fn conditions(xml: &mut Xml<'_>, filter: &Filter) -> SerResult {
    optional(xml, "Prefix", filter.prefix.as_ref())?;
    for (key, value) in &filter.tags {
        xml.element("Tag", |xml| {
            xml.content("Key", key)?;
            xml.content("Value", value)
        })?;
    }
    optional(xml, "ObjectSizeGreaterThan", filter.larger_than)?;
    optional(xml, "ObjectSizeLessThan", filter.smaller_than)
}

fn due(xml: &mut Xml<'_>, due: Due) -> SerResult {
    match due {
        Due::Days(days) => xml.content("Days", &days.to_string()),
        Due::Date(ms) => xml.content("Date", &iso8601::format(ms)),
    }
}

fn noncurrent(xml: &mut Xml<'_>, after: &Noncurrent) -> SerResult {
    xml.content("NoncurrentDays", &after.days.to_string())?;
    optional(xml, "NewerNoncurrentVersions", after.newer_versions)
}

//! The fields of a result as JSON, under the names that expressions use.

use std::borrow::Cow;
use std::collections::BTreeMap;

use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::search::{accessed, class, location, timestamp, value_of};
use enfilade_query::Value;

use super::viewer::Sight;

type Members<'a> = Vec<(Cow<'a, str>, Value<'a>)>;

/// The most levels of a nested name. Further parts stay joined by their dots.
const DEPTH_MAX: usize = 16;

/// Describes an object. Fields that it lacks, or that are out of `sight`, are omitted.
pub(super) fn json(
    key: &str,
    record: &ObjectRecord,
    sight: Sight,
    tiers: &[(RemoteId, String)],
) -> String {
    let attributes = &record.attributes;
    let content_type = attributes.headers.get("content-type");
    let content_type = content_type.filter(|_| sight.headers).map(String::as_str);
    let fields = [
        ("key", Some(Value::from(key))),
        ("size", Some(record.len.into())),
        ("modified", timestamp(record.modified_ms).map(Value::from)),
        ("accessed", accessed(record).map(Value::from)),
        ("etag", Some(record.etag.as_str().into())),
        ("content_type", content_type.map(Value::from)),
        ("class", class(record, tiers).map(Value::from)),
        ("location", Some(location(record).into())),
        ("tags", sight.tags.then(|| object(&attributes.tags))),
        ("meta", sight.headers.then(|| object(&attributes.metadata))),
    ];
    let present = fields.into_iter();
    let present = present.filter_map(|(name, value)| Some((name.into(), value?)));
    let mut members: Members<'_> = present.collect();
    let extracted = record.extensions().extracted().into_iter();
    for (name, value) in extracted.flat_map(|extracted| &extracted.fields) {
        nest(&mut members, name, value_of(value), DEPTH_MAX);
    }
    let mut json = Vec::new();
    Value::Object(members).write_json(&mut json);
    String::from_utf8_lossy(&json).into_owned()
}

fn object(map: &BTreeMap<String, String>) -> Value<'_> {
    let members = map.iter();
    let members = members.map(|(name, value)| (name.as_str().into(), value.as_str().into()));
    Value::Object(members.collect())
}

/// Adds `a.b` as the member `b` of the object `a`. If `a` is a value itself, the name stays whole.
fn nest<'a>(members: &mut Members<'a>, name: &'a str, value: Value<'a>, depth: usize) {
    if let Some((group, rest)) = name.split_once('.').filter(|_| depth > 1) {
        let found = members.iter().rposition(|(other, _)| other == group);
        let index = found.unwrap_or_else(|| {
            members.push((group.into(), Value::Object(Vec::new())));
            members.len() - 1
        });
        if let Value::Object(inner) = &mut members[index].1 {
            return nest(inner, rest, value, depth - 1);
        }
    }
    members.push((name.into(), value));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dotted_names_become_nested_objects_and_none_is_lost() {
        let mut members = Vec::new();
        for name in ["a.b", "a.b.c", "a.d.e", "a.d.f", "g.h"] {
            nest(&mut members, name, Value::Int(1), DEPTH_MAX);
        }
        let mut json = Vec::new();
        Value::Object(members).write_json(&mut json);
        let expected = r#"{"a":{"b":1,"b.c":1,"d":{"e":1,"f":1}},"g":{"h":1}}"#;
        assert_eq!(String::from_utf8(json).unwrap(), expected);
    }
}

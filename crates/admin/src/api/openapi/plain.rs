//! Rewrites the derived schemas that client generators cannot handle. They accept the same JSON.

use serde_json::{Map, Value, json};

use super::body::Schemas;

const REFERENCE_PREFIX: &str = "#/components/schemas/";

/// The named schemas in their plain form.
pub(super) fn schemas(derived: &Schemas) -> Value {
    let derived = json!(derived);
    let mut plain = derived.clone();
    rewrite(&mut plain, &derived);
    let mut added = Map::new();
    for (name, schema) in plain.as_object_mut().into_iter().flatten() {
        name_variants(name, schema, &mut added);
    }
    for (name, schema) in added {
        plain[name] = schema;
    }
    plain
}

fn rewrite(schema: &mut Value, named: &Value) {
    tuple_as_list(schema);
    let parts = schema.get_mut("allOf").and_then(Value::as_array_mut);
    for part in parts.into_iter().flatten() {
        if let Some(fields) = enum_as_fields(part, named) {
            *part = fields;
        }
    }
    match schema {
        Value::Object(members) => members.values_mut().for_each(|one| rewrite(one, named)),
        Value::Array(elements) => elements.iter_mut().for_each(|one| rewrite(one, named)),
        _ => {}
    }
}

/// Turns a tuple of one type into a list of a fixed length.
fn tuple_as_list(schema: &mut Value) {
    let Some(items) = schema["prefixItems"].as_array().cloned() else {
        return;
    };
    if let (Some(first), Some(members)) = (items.first(), schema.as_object_mut())
        && items.iter().all(|item| item == first)
    {
        members.remove("prefixItems");
        members.insert("items".to_owned(), first.clone());
        members.insert("minItems".to_owned(), json!(items.len()));
        members.insert("maxItems".to_owned(), json!(items.len()));
    }
}

/// The fields of a flattened enum, of which exactly one is required.
fn enum_as_fields(part: &Value, named: &Value) -> Option<Value> {
    let name = part["$ref"].as_str()?.strip_prefix(REFERENCE_PREFIX)?;
    let (mut fields, mut choices) = (Map::new(), Vec::new());
    for variant in named[name]["oneOf"].as_array()? {
        fields.extend(variant["properties"].as_object()?.clone());
        choices.push(json!({"required": variant["required"]}));
    }
    Some(json!({"type": "object", "properties": fields, "oneOf": choices}))
}

/// Moves the fields of each struct variant into a schema that is named after enum and variant.
fn name_variants(name: &str, schema: &mut Value, added: &mut Map<String, Value>) {
    let variants = schema.get_mut("oneOf").and_then(Value::as_array_mut);
    for variant in variants.into_iter().flatten() {
        let tags = variant.get_mut("properties").and_then(Value::as_object_mut);
        for (tag, content) in tags.into_iter().flatten() {
            if content["properties"].is_object() {
                let words: String = tag.split('_').map(capitalized).collect();
                let reference = json!({"$ref": format!("{REFERENCE_PREFIX}{name}{words}")});
                added.insert(
                    format!("{name}{words}"),
                    std::mem::replace(content, reference),
                );
            }
        }
    }
}

fn capitalized(word: &str) -> String {
    let (first, rest) = word.split_at_checked(1).unwrap_or(("", word));
    first.to_ascii_uppercase() + rest
}

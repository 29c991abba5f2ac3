//! Checks JSON against the keywords that the description uses. Unlike JSON Schema, it refuses a
//! member that no schema describes.

use serde_json::{Value, json};

use super::{DESCRIPTION, elements, members};

pub(super) fn check(schema: &Value, value: &Value) -> Result<(), String> {
    let described = evaluate(schema, value)?;
    match members(value)
        .iter()
        .find(|(name, _)| !described.contains(name))
    {
        Some((name, _)) => Err(format!("{name} is not described")),
        None => Ok(()),
    }
}

/// Returns the members of `value` that `schema` describes.
fn evaluate<'a>(schema: &Value, value: &'a Value) -> Result<Vec<&'a str>, String> {
    if let Some(reference) = schema["$ref"].as_str() {
        return evaluate(DESCRIPTION.pointer(&reference[1..]).unwrap(), value);
    }
    let mut described = Vec::new();
    for part in elements(&schema["allOf"]) {
        described.extend(evaluate(part, value)?);
    }
    if let Some(choices) = schema["oneOf"].as_array() {
        let results: Vec<_> = choices.iter().map(|one| evaluate(one, value)).collect();
        match results.iter().flatten().collect::<Vec<_>>()[..] {
            [names] => described.extend(names),
            _ => return Err(format!("not exactly one choice fits: {results:?}")),
        }
    }
    let is_listed = schema["enum"]
        .as_array()
        .is_none_or(|values| values.contains(value));
    if !is_listed || !has_type(&schema["type"], value) {
        return Err(format!("{value} does not fit {schema}"));
    }
    let mut required = elements(&schema["required"])
        .iter()
        .filter_map(Value::as_str);
    if let Some(name) = required.find(|name| value.get(name).is_none()) {
        return Err(format!("{name} is missing"));
    }
    if let Some(list) = value.as_array() {
        let bound = |name: &str, default| schema[name].as_u64().unwrap_or(default);
        if !(bound("minItems", 0)..=bound("maxItems", u64::MAX)).contains(&(list.len() as u64)) {
            return Err(format!("{value} has the wrong length"));
        }
    }
    for element in elements(value) {
        check(&schema["items"], element)?;
    }
    let others = &schema["additionalProperties"];
    let is_opaque = [
        "properties",
        "additionalProperties",
        "allOf",
        "oneOf",
        "required",
    ]
    .iter()
    .all(|keyword| schema[keyword].is_null());
    for (name, member) in members(value) {
        match schema["properties"]
            .get(name)
            .or(others.is_object().then_some(others))
        {
            Some(property) => {
                check(property, member).map_err(|error| format!("{name}: {error}"))?
            }
            None if is_opaque => {}
            None => continue,
        }
        described.push(name);
    }
    Ok(described)
}

fn has_type(wanted: &Value, value: &Value) -> bool {
    match wanted.as_str() {
        Some("null") => value.is_null(),
        Some("boolean") => value.is_boolean(),
        Some("integer") => value.is_u64() || value.is_i64(),
        Some("number") => value.is_number(),
        Some("string") => value.is_string(),
        Some("array") => value.is_array(),
        Some("object") => value.is_object(),
        _ => wanted.is_null() || elements(wanted).iter().any(|one| has_type(one, value)),
    }
}

#[test]
fn a_deviation_is_found() {
    let schema = json!({"$ref": "#/components/schemas/TenantPolicies"});
    let outcome = |policy: Value| check(&schema, &json!({"shares": 1, "policies": [policy]}));
    assert_eq!(outcome(json!({"user": "u", "share": null})), Ok(()));
    for wrong in [
        json!({"user": "u", "unknown": 1}),
        json!({"user": "u", "share": "1"}),
        json!({"user": "u", "bucket": "b"}),
        json!({"built_in": "unknown"}),
        json!({}),
    ] {
        assert!(outcome(wrong.clone()).is_err(), "{wrong}");
    }
}

#[test]
fn a_pair_has_two_elements() {
    let schema = &DESCRIPTION["components"]["schemas"]["Group"]["properties"]["range"];
    assert_eq!(check(schema, &json!(["a", "b"])), Ok(()));
    for wrong in [json!(["a"]), json!(["a", "b", "c"]), json!(["a", 1])] {
        assert!(check(schema, &wrong).is_err(), "{wrong}");
    }
}

#[test]
fn no_schema_has_a_form_that_stops_client_generators() {
    let text = DESCRIPTION.to_string();
    assert!(!text.contains("prefixItems") && !text.contains(r#""items":false"#));
    for (name, schema) in members(&DESCRIPTION["components"]["schemas"]) {
        let parts = elements(&schema["allOf"]).iter();
        for reference in parts.filter_map(|part| part["$ref"].as_str()) {
            let part = DESCRIPTION.pointer(&reference[1..]).unwrap();
            assert!(part["oneOf"].is_null(), "{name} extends an enum");
        }
        let variants = elements(&schema["oneOf"]).iter();
        for (tag, content) in variants.flat_map(|variant| members(&variant["properties"])) {
            assert!(content["properties"].is_null(), "{name}.{tag} has no name");
        }
    }
}

//! Generates docs/reference/admin-api.md from the description.

use std::path::Path;

use serde_json::Value;

use super::{DESCRIPTION, elements, members, operations, schema_of};

const INTRODUCTION: &str = "\
# Admin API reference

<!-- Generated from the OpenAPI description; see CONTRIBUTING.md. -->

Paths are relative to `/admin/v1`. Sizes are in bytes, and rates in bytes per second. Commands
that use a route are in parentheses. [Admin API](../concepts/admin-api.md) explains
authentication, errors and health checks.
";

/// The text of a string on one line; empty for any other value.
fn text(value: &Value) -> String {
    let words: Vec<_> = value
        .as_str()
        .unwrap_or_default()
        .split_whitespace()
        .collect();
    words.join(" ").replace('|', "\\|")
}

fn row(cells: &[&str]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

fn list(values: &Value, separator: &str, show: fn(&Value) -> String) -> String {
    Vec::from_iter(elements(values).iter().map(show)).join(separator)
}

/// The type of a schema in a few words.
fn type_of(schema: &Value) -> String {
    if let Some((_, name)) = schema["$ref"]
        .as_str()
        .and_then(|path| path.rsplit_once('/'))
    {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    if schema["oneOf"].is_array() {
        return list(&schema["oneOf"], " or ", type_of);
    }
    if schema["enum"].is_array() {
        return list(&schema["enum"], " or ", |value| format!("`{value}`"));
    }
    let fields = members(&schema["properties"]).into_iter();
    let fields: Vec<_> = fields
        .map(|(name, field)| format!("`{name}`: {}", type_of(field)))
        .collect();
    let (items, values) = (&schema["items"], &schema["additionalProperties"]);
    let kinds = schema["type"].as_array().cloned();
    let kinds = kinds.unwrap_or_else(|| vec![schema["type"].clone()]);
    let kinds = kinds
        .iter()
        .map(|kind| match kind.as_str().unwrap_or_default() {
            "array" if items["oneOf"].is_array() => format!("list of ({})", type_of(items)),
            "array" if schema["maxItems"] == 2 => format!("pair of {}", type_of(items)),
            "array" => format!("list of {}", type_of(items)),
            "object" if !fields.is_empty() => format!("{{{}}}", fields.join(", ")),
            "object" if values.is_object() => format!("map of {}", type_of(values)),
            kind => kind.to_owned(),
        });
    kinds.collect::<Vec<_>>().join(" or ")
}

fn meaning(field: &Value) -> String {
    // The description of a nullable reference is on the reference.
    let mut words = text(
        field
            .get("description")
            .unwrap_or(&field["oneOf"][0]["description"]),
    );
    let default = &field["default"];
    if default.as_u64().is_some_and(|number| number > 0) || !text(default).is_empty() {
        words = format!("{words} Default: `{default}`.");
    }
    words.trim().to_owned()
}

fn operation_row(method: &str, path: &str, operation: &Value) -> String {
    let mut about = vec![
        text(&operation["summary"]) + ".",
        text(&operation["description"]),
    ];
    let parameters = elements(&operation["parameters"]).iter();
    about.extend(parameters.filter(|one| one["in"] == "query").map(|one| {
        format!(
            "Query `{}`: {}",
            text(&one["name"]),
            text(&one["description"])
        )
    }));
    let errors = members(&operation["responses"]).into_iter();
    let errors = errors.filter(|(status, _)| !["200", "default"].contains(status));
    about
        .extend(errors.map(|(status, error)| format!("{status}: {}", text(&error["description"]))));
    about.retain(|part| !part.is_empty());
    let response = match operation["x-internal"].as_bool() {
        Some(true) => "Internal".to_owned(),
        _ => type_of(schema_of(&operation["responses"]["200"])),
    };
    row(&[
        &format!("`{method} {path}`"),
        operation["x-action"].as_str().unwrap_or("None"),
        &type_of(schema_of(&operation["requestBody"])),
        &response,
        &about.join(" "),
    ])
}

/// The paragraphs that define a named schema.
fn definition(schema: &Value) -> String {
    if let Some(parts) = schema["allOf"].as_array() {
        let parts = parts.iter().map(|part| match part["$ref"] {
            Value::Null => definition(part),
            _ => format!("\nIt has the fields of {}.\n", type_of(part)),
        });
        return parts.collect();
    }
    if schema["oneOf"].is_array() && schema["properties"].is_object() {
        let fields = members(&schema["properties"]).into_iter();
        let fields: Vec<_> = fields
            .map(|(name, field)| format!("`{name}` ({})", type_of(field)))
            .collect();
        return format!("\nIt has exactly one of {}.\n", fields.join(", "));
    }
    if let Some(choices) = schema["oneOf"].as_array() {
        let rows = choices
            .iter()
            .map(|choice| row(&[&type_of(choice), &meaning(choice)]));
        return format!(
            "\n| One of | Meaning |\n|---|---|\n{}",
            rows.collect::<String>()
        );
    }
    let fields = members(&schema["properties"]);
    if fields.is_empty() {
        return format!("\n{}\n", type_of(schema));
    }
    let rows = fields.iter().map(|(name, field)| {
        let is_required = elements(&schema["required"]).iter().any(|one| one == name);
        let required = if is_required { "yes" } else { "" };
        row(&[
            &format!("`{name}`"),
            &type_of(field),
            required,
            &meaning(field),
        ])
    });
    let header = "| Field | Type | Required | Meaning |\n|---|---|---|---|";
    format!("\n{header}\n{}", rows.collect::<String>())
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for section in elements(&DESCRIPTION["tags"]) {
        page += &format!("\n## {}\n\n", text(&section["name"]));
        page += "| Route | Action | Request | Response | Description |\n|---|---|---|---|---|\n";
        for (method, path, operation) in operations() {
            if operation["tags"][0] == section["name"] {
                page += &operation_row(&method, path, operation);
            }
        }
    }
    page += "\n## Schemas\n";
    for (name, schema) in members(&DESCRIPTION["components"]["schemas"]) {
        page += &format!("\n### {name}\n\n{}\n", text(&schema["description"]));
        page += &definition(schema);
    }
    page
}

/// `GOLDEN=write` writes the page anew.
#[test]
fn the_reference_says_what_the_description_does() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/admin-api.md");
    if std::env::var_os("GOLDEN").is_some_and(|what| what == "write") {
        std::fs::write(&path, page()).unwrap();
    }
    let is_current = std::fs::read_to_string(&path).unwrap() == page();
    assert!(
        is_current,
        "regenerate {} with GOLDEN=write",
        path.display()
    );
}

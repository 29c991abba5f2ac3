//! Invalid policies are refused when stored, with an error that names the field.

use enfilade_iam::{Policy, PolicyKind};
use serde_json::{Value, json};

use crate::{bucket_policy, text};

/// A valid bucket statement with some fields replaced, or removed if `null`.
fn statement(changes: Value) -> Value {
    let mut all = json!({"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"});
    let fields = all.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    all
}

#[test]
fn an_invalid_statement_is_refused_with_its_field() {
    let cases = r#"
        {"Conditon": {}} => : unknown field "Conditon"
        {"Effect": "allow"} => .Effect: must be
        {"Effect": null} => .Effect: must be
        {"Sid": 7} => .Sid: must be a string
        {"Action": []} => .Action: must not be empty
        {"Action": "s3:GetObjekt"} => .Action: unknown action "s3:GetObjekt"
        {"Action": "admin:Read"} => .Action: unknown action
        {"NotAction": "s3:*"} => .NotAction: cannot be used with Action
        {"Resource": null} => .Resource: is required
        {"Resource": "photos/*"} => .Resource: "photos/*" is neither
        {"Resource": "arn:aws:s3:::b/${aws:user}"} => .Resource: unknown variable "aws:user"
        {"Resource": "arn:aws:s3:::b/${aws:username"} => .Resource: "arn
        {"Principal": null} => .Principal: is required
        {"Principal": {}} => .Principal: must be
        {"Principal": {"AWS": "alice"}} => .Principal.AWS: "alice" is not
        {"Principal": {"AWS": "arn:aws:iam::1:user/*"}} => .Principal.AWS: "arn
        {"Principal": {"Federated": "x"}} => .Principal: unknown principal type
        {"Principal": null, "NotPrincipal": "*"} => .NotPrincipal: can be used only
        {"Condition": {"StringEqual": {}}} => .Condition: unknown operator "StringEqual"
        {"Condition": {"NullIfExists": {}}} => .Condition: unknown operator
        {"Condition": {"Bool": {}}} => .Condition.Bool: must not be empty
        {"Condition": {"Bool": {"aws:Secure": true}}} => .Condition.Bool: unknown condition key
        {"Condition": {"Bool": {"aws:sub": true}}} => .Condition.Bool: unknown condition key
        {"Condition": {"Null": {"s3:prefix": "no"}}} => .Condition.Null.s3:prefix: "no" is not
        {"Condition": {"Null": {"s3:prefix": [{}]}}} => .Condition.Null.s3:prefix: must be
        {"Condition": {"IpAddress": {"aws:SourceIp": "1.2.3.4/33"}}} => .Condition.IpAddress.aws
        {"Condition": {"NumericEquals": {"s3:max-keys": "NaN"}}} => .Condition.NumericEquals.s3
        {"Condition": {"DateEquals": {"aws:CurrentTime": "1/2/2030"}}} => .Condition.DateEquals."#;
    for case in cases.trim().lines() {
        let (changes, expected) = case.split_once(" => ").unwrap();
        let changed = statement(serde_json::from_str(changes).unwrap());
        let policy = text(json!([statement(json!({})), changed]));
        let error = Policy::parse(&policy, PolicyKind::Bucket)
            .unwrap_err()
            .to_string();
        assert!(
            error.starts_with(&format!("Statement[1]{expected}")),
            "{case}: {error}"
        );
    }
}

#[test]
fn an_invalid_document_is_refused() {
    let twice = r#"{"Statement": {"Effect": "Deny", "Effect": "Allow"}}"#;
    for (document, expected) in [
        ("", "policy: is not valid JSON"),
        ("[]", "policy: must be a JSON object"),
        ("{}", "Statement: is required"),
        (r#"{"Statement": []}"#, "Statement: must not be empty"),
        (r#"{"Version": "2030-01-01"}"#, "Version: unknown version"),
        (twice, r#"Statement[0]: "Effect" appears twice"#),
        (
            &text(statement(json!({}))),
            "Statement[0].Principal: is not allowed",
        ),
        (&"[".repeat(10_000), "policy: is not valid JSON"),
        (&" ".repeat(20 * 1024 + 1), "policy: has 20481 bytes"),
    ] {
        let error = Policy::parse(document, PolicyKind::Identity)
            .unwrap_err()
            .to_string();
        assert!(error.starts_with(expected), "{expected}: {error}");
    }
}

#[test]
fn a_byte_order_mark_and_crlf_are_accepted() {
    let saved = format!(
        "\u{feff}{}\r\n",
        text(statement(json!({}))).replace(',', ",\r\n")
    );
    Policy::parse(&saved, PolicyKind::Bucket).unwrap();
}

#[test]
fn resources_must_be_able_to_match_the_bucket() {
    let fits = |name: &str| {
        let resource = format!("arn:aws:s3:::{name}");
        bucket_policy(statement(json!({"Resource": resource})))
            .check_bucket("photos")
            .is_ok()
    };
    for name in [
        "photos",
        "photos/*",
        "*",
        "*/*",
        "pho*.jpg",
        "photo?/a",
        "${aws:username}/*",
    ] {
        assert!(fits(name), "{name}");
    }
    for name in ["photo", "photos2/*", "other*", "other/photos"] {
        assert!(!fits(name), "{name}");
    }
}

#[test]
fn only_fixed_principals_and_narrow_networks_make_a_grant_private() {
    let public = |changes| bucket_policy(statement(changes)).is_public();
    assert!(public(json!({})) && public(json!({"Principal": {"AWS": ["1", "*"]}})));
    assert!(!public(json!({"Effect": "Deny"})) && !public(json!({"Principal": {"AWS": "1"}})));
    for (operator, key, value, expected) in [
        ("IpAddress", "aws:SourceIp", "10.0.0.0/8", false),
        ("IpAddress", "aws:SourceIp", "0.0.0.0/1", true),
        ("NotIpAddress", "aws:SourceIp", "10.0.0.0/8", true),
        ("StringEquals", "aws:username", "alice", false),
        ("StringEqualsIfExists", "aws:username", "alice", true),
        ("ForAllValues:StringEquals", "aws:username", "alice", true),
        ("StringLike", "aws:userid", "*", true),
        ("StringEquals", "aws:userid", "anonymous", true),
        ("StringEquals", "aws:Referer", "secret", true),
    ] {
        let changes = json!({"Condition": {operator: {key: value}}});
        assert_eq!(public(changes), expected, "{operator} {key} {value}");
    }
}

#[test]
fn keys_are_found_in_conditions_and_variables() {
    let uses = |changes| bucket_policy(statement(changes)).uses_key_prefix("s3:ExistingObjectTag/");
    assert!(uses(
        json!({"Condition": {"Null": {"S3:existingobjecttag/a": true}}})
    ));
    assert!(uses(
        json!({"Resource": "arn:aws:s3:::b/${s3:ExistingObjectTag/a}"})
    ));
    assert!(uses(
        json!({"Condition": {"StringLike": {"s3:prefix": "${s3:ExistingObjectTag/a}"}}})
    ));
    assert!(!uses(
        json!({"Condition": {"Null": {"s3:RequestObjectTag/a": true}}})
    ));
}

//! The meaning of each operator, and of variables.

use enfilade_iam::{Context, Request};
use serde_json::json;

use crate::{bucket_policy, context};

fn holds(operator: &str, key: &str, operand: &str, context: &dyn Context) -> bool {
    let policy = bucket_policy(json!({
        "Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*",
        "Condition": {operator: {key: operand}},
    }));
    policy
        .evaluate(
            None,
            &Request {
                action: "s3:GetObject",
                resource: "r",
                context,
            },
        )
        .is_allowed()
}

#[test]
fn each_operator_separates_its_values() {
    // The operator, its operand, a value that satisfies it, and one that does not.
    let cases = "
        StringEquals a* a* ab
        StringNotEquals a A a
        StringEqualsIgnoreCase Été éTÉ ete
        StringNotEqualsIgnoreCase a b A
        StringLike a?c* aéc ac
        StringLike a${*} a* ab
        StringNotLike a* ba ab
        NumericEquals 10 10.0 ten
        NumericNotEquals 10 9 10
        NumericLessThan 10 9 10
        NumericLessThanEquals 10 10 11
        NumericGreaterThan 9 10 9
        NumericGreaterThanEquals 10 10 9
        DateEquals 2030-01-01 2030-01-01T01:00:00+01:00 2030-01-01T01:00:00Z
        DateNotEquals 60 1970-01-01T00:00:00Z 1970-01-01T00:01:00Z
        DateLessThan 2030-01-01T00:00Z 2029-12-31T23:59:59.5Z 2030-01-01
        DateLessThanEquals 60 60 61
        DateGreaterThan 60 61 60
        DateGreaterThanEquals 60 60 59
        Bool True true false
        BinaryEquals YQ== YQ== Yg==
        IpAddress 10.1.0.0/16 ::ffff:10.1.2.3 10.2.0.1
        IpAddress 2001:db8::1 2001:DB8:0::1 2001:db8::2
        NotIpAddress 10.0.0.0/8 ::1 10.0.0.1
        ArnLike arn:aws:iam::*:user/* arn:aws:iam::1:user/a:b arn:aws:iam::1:x:user/a
        ArnEquals arn:aws:iam::1:root arn:aws:iam::1:root arn:aws:iam
        ArnNotEquals arn:aws:iam::1:root arn:aws:iam::2:root arn:aws:iam::1:root
        ArnNotLike arn:aws:iam::*:root arn:aws:sts::1:root arn:aws:iam::1:root";
    for case in cases.trim().lines() {
        let words: Vec<&str> = case.split_whitespace().collect();
        let [operator, operand, good, bad] = words[..] else {
            panic!("{case}")
        };
        let with = |value| {
            holds(
                operator,
                "S3:Prefix",
                operand,
                &context("s3:prefix", &[value]),
            )
        };
        assert!(with(good) && !with(bad), "{case}");
        assert_eq!(
            holds(operator, "s3:prefix", operand, &()),
            operator.contains("Not"),
            "{case}"
        );
        assert!(
            holds(&format!("{operator}IfExists"), "s3:prefix", operand, &()),
            "{case}"
        );
    }
}

#[test]
fn a_variable_is_literal_text_and_matches_nothing_if_absent() {
    let request = |referer: &[&str], prefix| {
        let mut keys = context("aws:referer", referer);
        keys.extend(context("s3:prefix", &[prefix]));
        keys
    };
    let like = |operand, keys| holds("StringLike", "s3:prefix", operand, &keys);
    assert!(like("${aws:Referer}/*", request(&["a"], "a/b")));
    assert!(!like("${aws:Referer}/*", request(&["*"], "a/b")));
    assert!(!like("${aws:Referer}/*", request(&[], "/b")));
    assert!(like("${aws:Referer, 'x'}/*", request(&[], "x/b")));
}

#[test]
fn tag_names_keep_their_case_and_a_request_cannot_describe_its_caller() {
    let tags = context("s3:existingobjecttag/Team", &["a"]);
    assert!(holds(
        "StringEquals",
        "s3:ExistingObjectTag/Team",
        "a",
        &tags
    ));
    assert!(!holds(
        "StringEquals",
        "s3:ExistingObjectTag/team",
        "a",
        &tags
    ));
    for key in ["aws:username", "aws:userid", "jwt:sub"] {
        assert!(
            !holds("StringEquals", key, "a", &context(key, &["a"])),
            "{key}"
        );
    }
}

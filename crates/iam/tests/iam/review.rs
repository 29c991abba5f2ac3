//! Published policies are accepted, inapplicable ones are named, and evaluation is bounded.

use enfilade_iam::directory::USER;
use enfilade_iam::policy::Place;
use enfilade_iam::{Decision, Policy, PolicyKind, Request};
use serde_json::{Value, json};

use crate::{Documents, bucket_policy, context, text, user};

/// A denial of deletes in `masters`, with some fields replaced, or removed if `null`.
fn denial(changes: &str, kind: PolicyKind) -> Result<Policy, String> {
    let changes = changes.replace("B:", "arn:aws:s3:::");
    let changes = changes.replace("U:", "arn:aws:iam::000000000000:");
    let mut all = json!({"Effect": "Deny", "Action": "s3:DeleteObject"});
    all["Resource"] = "arn:aws:s3:::masters/*".into();
    all["Principal"] = (kind == PolicyKind::Bucket).then_some("*").into();
    let fields = all.as_object_mut().unwrap();
    fields.extend(serde_json::from_str::<serde_json::Map<_, _>>(&changes).unwrap());
    fields.retain(|_, value| !value.is_null());
    Policy::parse(&text(all), kind).map_err(|error| error.to_string())
}

fn cases(table: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = table.trim().lines();
    lines.map(|line| line.split_once(" => ").unwrap())
}

#[test]
fn a_bucket_statement_that_cannot_apply_is_named_but_parses() {
    let directory = Documents::default().with(USER, &user("bob", &[])).load();
    let table = r#"
        {} => ok
        {"Resource": "B:masters"} => Action: s3:DeleteObject does not apply
        {"Resource": "B:masters/"} => Action: s3:DeleteObject does not apply
        {"Resource": "B:mas*"} => ok
        {"Resource": "B:masters/${aws:username}"} => ok
        {"Action": ["s3:GetObject", "s3:ListBucket"]} => Action: s3:ListBucket does not apply
        {"Action": "s3:GetBucketObjectLockConfiguration"} => Action
        {"Action": "s3:*", "Resource": "B:masters"} => ok
        {"Action": "s3:List*"} => ok
        {"Resource": null, "NotResource": "B:masters"} => ok
        {"Principal": {"AWS": "U:user/bob"}} => ok
        {"Principal": {"AWS": "U:user/Bob"}} => Principal
        {"Principal": {"AWS": "U:role/bob"}} => Principal
        {"Principal": {"AWS": "arn:aws:iam::1:user/bob"}} => Principal
        {"Principal": {"AWS": "arn:aws:sts::1:assumed-role/a/b"}} => Principal
        {"Principal": null, "NotPrincipal": {"AWS": "1"}} => Principal
        {"Condition": {"StringLike": {"s3:prefix": "m/*"}}} => Condition: no action
        {"Condition": {"Null": {"s3:ExistingObjectTag/keep": false}}} => Condition
        {"Condition": {"Null": {"s3:x-amz-acl": false}}} => Condition
        {"Action": "s3:*", "Condition": {"StringLike": {"s3:prefix": "m/*"}}} => ok"#;
    for (changes, expected) in cases(table) {
        let policy = denial(changes, PolicyKind::Bucket).unwrap();
        let found = policy.review(Place::Bucket("masters"), &directory);
        assert_eq!(policy.admit(Place::Bucket("masters"), &directory), found);
        let found = found.map_or_else(|error| error.to_string(), |()| "ok".to_owned());
        let found = found.trim_start_matches("Statement[0].");
        assert!(found.starts_with(expected), "{changes}: {found}");
    }
}

#[test]
fn a_grant_of_nothing_is_named_and_only_sometimes_refused() {
    let (directory, place) = (Documents::default().load(), Place::Bucket("masters"));
    for (change, is_admitted) in [
        (r#""Resource": "B:masters""#, true),
        (r#""Principal": {"AWS": "1"}"#, true),
        (r#""Principal": {"AWS": "U:user/later"}"#, false),
    ] {
        let grant = format!(r#"{{"Effect": "Allow", {change}}}"#);
        let policy = denial(&grant, PolicyKind::Bucket).unwrap();
        assert!(policy.review(place, &directory).is_err());
        assert_eq!(policy.admit(place, &directory).is_ok(), is_admitted);
    }
}

#[test]
fn an_identity_policy_may_name_other_services_but_not_missing_admin_resources() {
    let directory = Documents::default().load();
    let table = r#"
        {} => accepted
        {"Action": ["s3:*", "s3-object-lambda:*"]} => accepted
        {"Action": "s3:HeadBucket"} => accepted
        {"Action": "kms:Decrypt", "Resource": "arn:aws:kms:us-east-1:1:key/a"} => accepted
        {"Action": "ec2:*", "Condition": {"Null": {"ec2:ResourceTag/a": true}}} => accepted
        {"Condition": {"NumericLessThan": {"s3:TlsVersion": 1.2}}} => accepted
        {"Condition": {"StringEquals": {"jwt:roles": "a"}}} => accepted
        {"Resource": "B:home/${aws:PrincipalTag/team}/*"} => accepted
        {"Condition": {"Null": {"ec2:ResourceTag/a": true}}} => unknown condition key
        {"Action": "s33:DeleteObject"} => unknown action
        {"Action": "s3:DeleteObjekt"} => unknown action
        {"Action": "kms:"} => unknown action
        {"Resource": "arn:aws:s3:us-east-1:1:masters/*"} => is neither
        {"Resource": "arn:enfilade:admin:::users/*"} => matches no resource
        {"Resource": "arn:enfilade:admin:::user"} => matches no resource
        {"Resource": ["arn:enfilade:admin:::use*", "arn:enfilade:admin:::remotes/DR"]} => accepted
        {"Resource": "B:masters"} => append /*
        {"Resource": "B:masters", "Effect": "Allow"} => accepted
        {"Condition": {"StringLike": {"s3:prefix": "m/*"}}} => no action"#;
    for (changes, expected) in cases(table) {
        let found = denial(changes, PolicyKind::Identity).map(|policy| {
            let problem = policy.review(Place::Identity(&["users"]), &directory).err();
            let valid = "accepted".to_owned();
            let problem = problem.or(policy.idle_denial());
            problem.map_or(valid, |problem| problem.to_string())
        });
        let (Ok(found) | Err(found)) = found;
        assert!(found.contains(expected), "{changes}: {found}");
    }
}

#[test]
fn a_policy_that_takes_too_much_work_denies() {
    let decide = |operator: &str, patterns: Value, referer: &str| {
        let policy = bucket_policy(json!({
            "Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*",
            "Condition": {operator: {"aws:Referer": patterns}},
        }));
        let request = Request {
            action: "s3:GetObject",
            resource: "arn:aws:s3:::b/k",
            context: &context("aws:referer", &[referer]),
        };
        policy.evaluate(None, &request)
    };
    let (slow, long) = (format!("*{}b", "a".repeat(4000)), "a".repeat(8000));
    let variables = vec!["b${aws:Referer}${aws:Referer}"; 500];
    for patterns in [json!(slow), json!(variables)] {
        assert!(decide("StringNotLike", patterns.clone(), "a").is_allowed());
        let Decision::Deny(by) = decide("StringNotLike", patterns, &long) else {
            panic!("the request was not denied");
        };
        assert!(by.to_string().contains("too much work"), "{by}");
    }
    let many: Vec<_> = (0..1000).map(|n| format!("*site{n}.test*")).collect();
    let referer = "x".repeat(1000) + "site999.test";
    assert!(decide("StringLike", json!(many), &referer).is_allowed());
}

#[test]
fn a_grant_that_fits_none_of_its_resources_is_found() {
    for (actions, resources, expected) in [
        (
            "s3:GetObject s3:ListBucket",
            "b/*",
            "s3:ListBucket applies to buckets",
        ),
        ("s3:*", "b/*", "s3:ListBucket, a part of s3:*,"),
        (
            "s3:ListBucket s3:PutObject",
            "b",
            "s3:PutObject applies to objects",
        ),
        ("s3:GetObject s3:ListBucket", "b b/*", "nothing"),
        ("s3:GetObject s3:ListBucket", "b*", "nothing"),
        ("s3:Get* kms:Decrypt", "b/*", "nothing"),
    ] {
        let arn = |name| format!("arn:aws:s3:::{name}");
        let statement = json!({
            "Effect": "Allow",
            "Action": Vec::from_iter(actions.split(' ')),
            "Resource": Vec::from_iter(resources.split(' ').map(arn)),
        });
        let policy = Policy::parse(&crate::text(statement), PolicyKind::Identity).unwrap();
        let found = policy
            .idle_grant()
            .map_or("nothing".to_owned(), |it| it.problem);
        assert!(
            found.starts_with(expected),
            "{actions} on {resources}: {found}"
        );
    }
}

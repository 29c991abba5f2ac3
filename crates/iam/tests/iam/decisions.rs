//! Built-in policies, groups, account owners, and the directory's failure modes.

use enfilade_iam::{Caller, Decision, Directory, Group, ROOT_ACCOUNT, Request, User, decide};
use serde_json::json;

use crate::{Documents, OTHER_ACCOUNT, bucket_policy, text, user};

fn request(action: &str) -> Request<'_> {
    Request {
        action,
        resource: "arn:aws:s3:::b/k",
        context: &(),
    }
}

#[test]
fn built_in_policies_allow_what_their_names_say() {
    assert!(Directory::default().problems().is_empty());
    let actions = [
        "s3:GetObject",
        "s3:ListBucket",
        "s3:PutObject",
        "admin:Read",
        "admin:Write",
    ];
    for (policies, expected) in [
        (&[][..], [false; 5]),
        (&["readonly"], [true, true, false, false, false]),
        (&["readwrite"], [true, true, true, false, false]),
        (&["monitor"], [false, false, false, true, false]),
        (&["admin"], [true; 5]),
    ] {
        let directory = Documents::default()
            .with("user", &user("u", policies))
            .load();
        let caller = directory.caller("u").unwrap();
        assert_eq!(
            actions.map(|a| caller.evaluate(&request(a)).is_allowed()),
            expected
        );
    }
}

#[test]
fn a_denial_of_a_group_wins_and_unreadable_documents_deny_everything() {
    let denial = json!({"Sid": "Keep", "Effect": "Deny", "Action": "s3:Delete*", "Resource": "*"});
    let documents = Documents::default()
        .raw("policy", "keep", text(denial))
        .with(
            "group",
            &Group {
                name: "g".into(),
                policies: ["keep".into()].into(),
            },
        )
        .with(
            "user",
            &User {
                groups: ["g".into()].into(),
                ..user("u", &["admin"])
            },
        );
    let caller = documents.load().caller("u").unwrap();
    assert!(caller.evaluate(&request("s3:GetObject")).is_allowed());
    let Decision::Deny(by) = caller.evaluate(&request("s3:DeleteObject")) else {
        panic!()
    };
    assert_eq!(
        by.to_string(),
        r#"Statement[0] (Sid "Keep") of policy keep"#
    );
    for (kind, name) in [("policy", "keep"), ("group", "g")] {
        let directory = documents.clone().raw(kind, name, "{}".to_owned()).load();
        assert_eq!(directory.problems().len(), 1);
        assert!(
            directory
                .caller("u")
                .unwrap()
                .evaluate(&request("s3:GetObject"))
                .is_denied()
        );
    }
}

#[test]
fn other_accounts_never_administer() {
    let owner = User {
        account: OTHER_ACCOUNT.into(),
        owns_account: true,
        ..user("u", &["admin"])
    };
    let caller = Documents::default()
        .with("user", &owner)
        .load()
        .caller("u")
        .unwrap();
    assert!(caller.evaluate(&request("Admin:Read")).is_denied());
    assert!(
        Caller::root()
            .evaluate(&request("admin:Write"))
            .is_allowed()
    );
}

#[test]
fn no_bucket_policy_locks_out_its_owner_or_root() {
    let owner = User {
        account: OTHER_ACCOUNT.into(),
        owns_account: true,
        ..user("u", &[])
    };
    let owner = Documents::default()
        .with("user", &owner)
        .load()
        .caller("u")
        .unwrap();
    let policy =
        bucket_policy(json!({"Effect": "Deny", "Principal": "*", "Action": "*", "Resource": "*"}));
    let allowed = |caller, action, account| {
        decide(Some(caller), &request(action), account, Some(&policy), true).is_allowed()
    };
    let root = Caller::root();
    for caller in [&owner, &root] {
        assert!(allowed(caller, "s3:DeleteBucketPolicy", OTHER_ACCOUNT));
        assert!(!allowed(caller, "s3:GetObject", caller.account()));
    }
    assert!(!allowed(&owner, "s3:DeleteBucketPolicy", ROOT_ACCOUNT));
}

#[test]
fn the_stored_form_of_a_user_is_stable() {
    let stored = r#"{"name":"u","id":"ID-u","account":"000000000000","owns_account":false,
        "disabled":false,"created_s":0,"groups":[],"policies":["admin"],
        "keys":[{"id":"u","sealed_secret":"","disabled":false,"created_s":0}]}"#;
    let directory = Documents::default()
        .raw("user", "u", stored.to_owned())
        .load();
    assert_eq!(directory.access_key("u").unwrap().0, &user("u", &["admin"]));
}

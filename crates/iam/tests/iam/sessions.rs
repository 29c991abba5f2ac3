//! Trust policies, session policies and revocation.

use enfilade_iam::{
    AssumedRole, Directory, OidcProvider, ROOT_ACCOUNT, Request, Role, Session, SessionError,
    SessionSource, User, WebIdentity,
};
use serde_json::{Value, json};

use crate::{Documents, context, text, user};

fn role(principal: Value, condition: Value) -> Role {
    Role {
        name: "r".into(),
        id: "ID-r".into(),
        account: ROOT_ACCOUNT.into(),
        trust_policy: text(json!({
            "Effect": "Allow", "Action": "sts:*", "Principal": principal, "Condition": condition,
        })),
        policies: ["readwrite".into()].into(),
        max_session_s: 3600,
    }
}

fn session(source: SessionSource) -> Session {
    Session {
        access_key: "temporary".into(),
        secret_key: "top-secret".into(),
        issued_s: 0,
        expires_s: 100,
        source,
        role: Some(AssumedRole {
            name: "r".into(),
            id: "ID-r".into(),
            session_name: "s".into(),
        }),
        policy: None,
    }
}

#[test]
fn trusting_an_account_delegates_to_its_identity_policies() {
    let assumes = |principal: &str, policies: &[&str]| {
        let role = role(json!({"AWS": principal}), json!({}));
        let documents = Documents::default().with("role", &role);
        let directory = documents.with("user", &user("u", policies)).load();
        directory
            .may_assume(&role, &directory.caller("u").unwrap(), &())
            .is_allowed()
    };
    assert!(assumes(&user("u", &[]).arn(), &[]));
    assert!(assumes(ROOT_ACCOUNT, &["admin"]));
    assert!(!assumes(ROOT_ACCOUNT, &["readwrite"]));
    assert!(!assumes(&user("v", &[]).arn(), &["admin"]));
}

#[test]
fn a_session_ends_with_its_key_user_or_role() {
    let (role, alice) = (role(json!("*"), json!({})), user("alice", &[]));
    let documents = Documents::default()
        .with("role", &role)
        .with("user", &alice);
    let session = session(documents.load().session_source("alice").unwrap());
    assert!(!format!("{session:?}").contains("top-secret"));
    let caller = documents.load().session_caller(&session, 99).unwrap();
    assert_eq!(caller.arn(), "arn:aws:sts::000000000000:assumed-role/r/s");
    assert_eq!(
        documents.load().session_caller(&session, 100).unwrap_err(),
        SessionError::Expired
    );
    let changes: [fn(&mut User); 5] = [
        |user| user.disabled = true,
        |user| user.id = "recreated".into(),
        |user| user.keys.clear(),
        |user| user.keys[0].disabled = true,
        |user| user.keys[0].sealed_secret = "recreated".into(),
    ];
    for change in changes {
        let mut changed = alice.clone();
        change(&mut changed);
        let directory = documents.clone().with("user", &changed).load();
        assert!(
            directory.session_caller(&session, 0).is_err(),
            "{changed:?}"
        );
    }
    let recreated = documents
        .with(
            "role",
            &Role {
                id: "other".into(),
                ..role
            },
        )
        .load();
    assert!(recreated.session_caller(&session, 0).is_err());
}

#[test]
fn a_session_policy_only_narrows() {
    let directory = Documents::default()
        .with("role", &role(json!("*"), json!({})))
        .load();
    let policy = json!({"Effect": "Allow", "Action": ["s3:Get*", "admin:*"], "Resource": "*"});
    let source = SessionSource::Root {
        fingerprint: String::new(),
    };
    let session = Session {
        policy: Some(text(policy)),
        ..session(source)
    };
    let caller = directory.session_caller(&session, 0).unwrap();
    let allowed = |action| {
        caller
            .evaluate(&Request {
                action,
                resource: "r",
                context: &(),
            })
            .is_allowed()
    };
    assert!(allowed("s3:GetObject") && !allowed("s3:PutObject") && !allowed("admin:Read"));
}

#[test]
fn a_web_identity_needs_its_provider_and_the_trusted_claims() {
    let provider = OidcProvider {
        name: "idp".into(),
        id: "ID-idp".into(),
        issuer: "https://idp.example:8443/Realm/".into(),
        ..OidcProvider::default()
    };
    let condition = json!({"StringEquals": {"idp.example:8443/Realm:sub": "alice"}});
    let role = role(json!({"Federated": provider.arn()}), condition);
    let without = Documents::default().with("role", &role);
    let directory = without.clone().with("oidc-provider", &provider).load();
    let identity = |subject| WebIdentity {
        provider: "idp".into(),
        provider_id: "ID-idp".into(),
        claims: context("sub", &[subject]),
    };
    let assumes = |directory: &Directory, subject| {
        directory
            .may_assume_with_web_identity(&role, &identity(subject), &())
            .is_allowed()
    };
    assert!(assumes(&directory, "alice") && !assumes(&directory, "bob"));
    assert!(!assumes(&without.load(), "alice"));
    let session = session(SessionSource::WebIdentity(identity("alice")));
    assert!(directory.session_caller(&session, 0).is_ok());
    assert!(without.load().session_caller(&session, 0).is_err());
    assert!(
        directory
            .session_caller(
                &Session {
                    role: None,
                    ..session
                },
                0
            )
            .is_err()
    );
}

#[test]
fn the_limits_of_a_key_bind_its_role_sessions_and_bucket_policies() {
    let (role, alice) = (role(json!("*"), json!({})), user("alice", &["readwrite"]));
    let documents = Documents::default()
        .with("role", &role)
        .with("user", &alice);
    let policy = text(json!({"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}));
    let limits = json!({"expires_s": 50, "policy": policy}).to_string();
    let directory = documents.clone().raw("key-limits", "alice", limits).load();
    let session = session(directory.session_source("alice").unwrap());
    let public = json!({"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"});
    let public = crate::bucket_policy(public);
    let of_key = directory.key_caller("alice").unwrap();
    assert!(!directory.may_assume(&role, &of_key, &()).is_allowed());
    for caller in [of_key, directory.session_caller(&session, 49).unwrap()] {
        let allows = |action| {
            let request = Request {
                action,
                resource: "arn:aws:s3:::b/k",
                context: &(),
            };
            let caller = Some(&caller);
            enfilade_iam::decide(caller, &request, ROOT_ACCOUNT, Some(&public), true).is_allowed()
        };
        assert!(allows("s3:GetObject") && !allows("s3:PutObject"));
        assert_eq!(caller.key_expires_s(), Some(50));
    }
    let late = directory.session_caller(&session, 50);
    assert_eq!(late.unwrap_err(), SessionError::Expired);

    for unreadable in [r#"{"newer": 1}"#, r#"{"policy": "{"}"#] {
        let directory = documents
            .clone()
            .raw("key-limits", "alice", unreadable.into())
            .load();
        assert!(directory.key_caller("alice").is_none());
        assert!(directory.session_caller(&session, 0).is_err());
    }
}

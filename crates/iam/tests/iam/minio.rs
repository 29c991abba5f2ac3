//! MinIO's export and policies. tests/clients/minio_identities.py compares with a real server.

use enfilade_iam::minio::{EXPORT_LEN_MAX, Export, ExportError, bucket_policy, read_export};
use enfilade_iam::{Policy, PolicyKind, ROOT_ACCOUNT, Request, decide};
use flate2::Compression;
use serde_json::{Value, json};

use crate::archive::{FILES, zip};
use crate::{Documents, context, text, user};

/// An export with these files. The others are empty.
fn archive(files: &Value) -> Vec<u8> {
    let bodies = FILES.map(|name| files.get(name).unwrap_or(&json!({})).to_string());
    let files = FILES.into_iter().zip(bodies.iter().map(String::as_bytes));
    zip(files, Compression::fast())
}

fn export(files: Value) -> Export {
    read_export(&archive(&files), Some("boss")).unwrap()
}

fn is_named(export: &Export, words: &str) -> bool {
    export.not_kept.iter().any(|line| line.contains(words))
}

/// Translates statements in which `B:` stands for the start of an ARN, and decides a request of
/// the user `ann`.
fn allows(statements: &str, action: &str, resource: &str) -> (bool, Export) {
    let statements = statements.replace("B:", "arn:aws:s3:::");
    let statements: Value = serde_json::from_str(&format!("[{statements}]")).unwrap();
    let export = export(json!({"policies.json": {"p": {"Statement": statements}}}));
    let Some(policy) = export.identities.policies.get("p") else {
        return (false, export);
    };
    let documents = Documents::default().with("user", &user("ann", &["p"]));
    let directory = documents.raw("policy", "p", policy.clone()).load();
    let request = Request {
        action: &format!("s3:{action}"),
        resource: &format!("arn:aws:s3:::{resource}"),
        context: &context("s3:prefix", &["ann/"]),
    };
    let decision = directory.caller("ann").unwrap().evaluate(&request);
    (decision.is_allowed(), export)
}

/// Each line has a statement's fields, then requests that are allowed (+) and refused (-), and
/// words that name a loss.
fn check(effect: &str, before: &str, table: &str) {
    for line in table.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let parts: Vec<_> = line.split(" | ").collect();
        let statements = format!(r#"{before}{{"Effect": "{effect}", {}}}"#, parts[0]);
        for request in parts[1].split(' ') {
            let (action, resource) = request[1..].split_once('@').unwrap();
            let (is_allowed, export) = allows(&statements, action, resource);
            assert_eq!(is_allowed, request.starts_with('+'), "{request}: {line}");
            let is_right = match parts.get(2) {
                Some(words) => is_named(&export, words),
                None => !is_named(&export, "policy p"),
            };
            assert!(is_right, "{line}: {:?}", export.not_kept);
        }
    }
}

#[test]
fn an_allow_grants_what_it_did_or_names_the_loss() {
    let table = r#"
        "Action": "s3:*", "Resource": "B:b/*" | +ListBucket@b -ListBucket@bb -ListAllMyBuckets@*
        "Action": "s3:*", "Resource": "**" | +ListAllMyBuckets@* -PutObjectAcl@b/k -PutBucketAcl@b
        "Action": "s3:*", "Resource": "B:*-logs" | -ListBucket@a-logs +GetObject@b/a-logs
        "Action": "s3:*", "Resource": "B:b?" | -ListBucket@bb +ListBucket@b
        "Action": "s3:*", "Resource": "B:b/x*" | -ListBucket@b +GetObject@b/xy
        "Action": "s3:GetObject", "Resource": "B:b/*" | +GetObjectVersion@b/k -ListBucket@b
        "Action": "s3:ListBucket", "Resource": "B:b" | +ListBucketVersions@b
        "Action": "s3:getobject", "Resource": "*" | -GetObject@b/k
        "Action": "s3:DeleteObjectVersion", "Resource": "*" | -DeleteObjectVersion@b/k
        "NotAction": "s3:GetObject", "Resource": "*" | -GetObjectVersion@b/k +PutObject@b/k
        "Action": "s3:*", "NotResource": "B:b/*" | -ListBucket@b +ListBucket@c -GetObject@b/k
        "Action": "s3:*", "NotResource": "B:b/?" | -GetObject@b/é +GetObject@c/k | it becomes
        "Action": "s3:*", "Resource": "B:b/${aws:userid}/*" | +GetObject@b/ann/k -GetObject@b/x/k
        "Action": "s3:*", "Resource": "B:b/${jwt:sub}" | -GetObject@b/ann | it is dropped
        "Action": "s3:*", "Resource": "B:b/?" | -GetObject@b/é | it is dropped
        "Action": "admin:*" | -GetObject@b/k | administrative
        "Action": "s3:ListenNotification", "Resource": "*" | -ListBucket@b | no counterpart"#;
    check("Allow", "", table);
}

#[test]
fn a_deny_never_shrinks() {
    let all = r#"{"Effect": "Allow", "Action": "s3:*", "Resource": "*"},"#;
    let table = r#"
        "Action": "s3:DeleteBucket", "Resource": "B:b/*" | -DeleteBucket@b +DeleteBucket@c
        "Action": "s3:GetObject", "Resource": "B:b/k" | -GetObjectVersion@b/k -GetObject@b/k/
        "Action": "s3:GetObjectVersion", "Resource": "*" | -GetObject@b/k
        "Action": "s3:DeleteObject", "Resource": "*" | -DeleteObjectVersion@b/k
        "Action": "s3:DeleteObjectVersion", "Resource": "*" | -DeleteObjectVersion@b/k
        "Action": "s3:GetObjectTagging", "Resource": "*" | -GetObjectVersionTagging@b/k
        "Action": "s3:ListBucket", "Resource": "*" | -ListBucketVersions@b | listing versions
        "NotAction": "s3:GetObject", "Resource": "*" | +GetObjectVersion@b/k -PutObject@b/k
        "Action": "s3:*", "NotResource": "B:b" | +ListBucket@b -ListBucket@c -GetObject@b/k
        "Action": "s3:*", "NotResource": "B:b/${ldap:user}" | -GetObject@b/k | it is dropped
        "Action": "s3:*", "Resource": "B:b/??" | -GetObject@b/é +GetObject@c/k | it becomes
        "Action": "s3:*", "Resource": "B:a${jwt:sub}b" | -ListBucket@axb | it becomes
        "Action": ["admin:*", "s3:GetObject"], "Resource": "B:c/*" | -GetObject@b/k
        "Action": "s3:PutObject", "Resource": "*", "New": 1 | -GetObject@b/k | cannot be"#;
    check("Deny", all, table);
}

#[test]
fn a_condition_without_a_counterpart_drops_an_allow_and_widens_a_deny() {
    let all = r#"{"Effect": "Allow", "Action": "s3:*", "Resource": "*"},"#;
    let line = |condition, rest| {
        format!(r#""Action": "s3:*", "Resource": "*", "Condition": {{{condition}}} | {rest}"#)
    };
    let own = r#""StringLike": {"s3:prefix": ["${aws:username}/*"]}"#;
    let other = r#""StringLike": {"s3:prefix": ["bob/*"]}"#;
    check("Allow", "", &line(own, "+ListBucket@b"));
    check("Deny", all, &line(other, "+ListBucket@b"));
    for condition in [
        r#""StringEquals": {"aws:groups": ["staff"]}"#,
        r#""StringNotEquals": {"s3:versionid": ["1"]}"#,
        r#""Null": {"aws:Referer": [true]}"#,
        r#""StringLike": {"aws:Referer": ["*"]}"#,
        r#""NumericNotEquals": {"s3:max-keys": [5]}"#,
        r#""ForAllValues:StringNotEquals": {"s3:prefix": ["x"]}"#,
        r#""StringNotEquals": {"s3:ExistingObjectTag/a": ["b"]}"#,
        r#""StringNotEquals": {"aws:userid": ["ann"], "aws:username": ["bob"]}"#,
    ] {
        check(
            "Allow",
            "",
            &line(condition, "-PutObject@b/k | the Allow is dropped"),
        );
        if !condition.contains("userid") {
            check(
                "Deny",
                all,
                &line(condition, "-PutObject@b/k | applies without it"),
            );
        }
    }
}

#[test]
fn a_bucket_policy_binds_only_anonymous_requests() {
    let statement = |effect, principal, action, key| {
        let resource = format!("arn:aws:s3:::b/{key}");
        let principal = json!({"AWS": [principal]});
        json!({"Effect": effect, "Principal": principal, "Action": action, "Resource": resource})
    };
    let translation = bucket_policy(
        "b",
        &text(json!([
            statement("Allow", "*", "s3:GetObject", "*"),
            statement("Deny", "*", "s3:*", "private/*"),
            statement("Allow", "ann", "s3:PutObject", "*"),
        ])),
    );
    assert!(
        translation
            .not_kept
            .concat()
            .contains("Statement[2]: it is dropped")
    );
    let policy = Policy::parse(&translation.policy.unwrap(), PolicyKind::Bucket).unwrap();
    let documents = Documents::default().with("user", &user("ann", &[]));
    let directory = documents.with("user", &user("bob", &["readonly"])).load();
    for (name, action, key, expected) in [
        ("anonymous", "s3:GetObject", "k", true),
        ("anonymous", "s3:GetObject", "private/k", false),
        ("anonymous", "s3:PutObject", "k", false),
        ("ann", "s3:GetObject", "k", false),
        ("ann", "s3:PutObject", "k", false),
        ("bob", "s3:GetObject", "private/k", true),
    ] {
        let request = Request {
            action,
            resource: &format!("arn:aws:s3:::b/{key}"),
            context: &(),
        };
        let caller = directory.caller(name);
        let decision = decide(
            caller.as_ref(),
            &request,
            ROOT_ACCOUNT,
            Some(&policy),
            false,
        );
        assert_eq!(decision.is_allowed(), expected, "{name} {action} {key}");
    }
    let unreadable = bucket_policy("b", "{");
    assert!(unreadable.policy.is_none() && unreadable.not_kept.len() == 1);
}

fn identities() -> Value {
    let account = |parent: &str, policy: Value, expiration: &str| {
        json!({
            "parent": parent, "secretKey": "top-secret", "status": "on", "sessionPolicy": policy,
            "claims": {"parent": parent, "sa-policy": "embedded-policy"}, "expiration": expiration,
        })
    };
    let all = json!({"Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]});
    let user = |status| json!({"secretKey": "top-secret", "status": status});
    let never = "1970-01-01T00:00:00Z";
    json!({
        "policies.json": {"readwrite": all, "writeonly": all},
        "users.json": {"ann": user("enabled"), "bob": user("enabled"), "cy": user("disabled")},
        "groups.json": {
            "former": {"status": "disabled", "members": ["bob"]},
            "staff": {"status": "enabled", "members": ["ann", "bob"]},
        },
        "user_mappings.json": {"ann": {"policy": "gone,readwrite"}, "bob": {"policy": "readwrite"}},
        "stsuser_mappings.json": {"uid=eve": {"policy": "readwrite"}},
        "svcaccts.json": {
            "blank": account("ann", json!({"Version": "", "Statement": null}), never),
            "empty": account("ann", json!({"Version": "2012-10-17", "Statement": null}), never),
            "timed": account("ann", Value::Null, "2030-01-01T01:00:00.5+01:00"),
            "of-root": account("boss", Value::Null, "0001-01-01T00:00:00Z"),
            "of-ldap": account("uid=eve", Value::Null, never),
        },
    })
}

#[test]
fn states_attachments_and_limits_are_kept() {
    let export = export(identities());
    let users = &export.identities.users;
    assert!(users.keys().eq(["ann", "bob", "boss", "cy"]));
    assert!(
        export
            .identities
            .policies
            .keys()
            .eq(["minio,root", "readwrite"])
    );
    let (ann, bob) = (&users["ann"], &users["bob"]);
    assert!(ann.policies.iter().eq(["readwrite"]) && ann.groups.iter().eq(["staff"]));
    assert!(bob.policies.is_empty() && bob.groups.is_empty());
    assert!(users["cy"].disabled && !ann.disabled);
    assert_eq!(ann.keys["blank"].limits, Default::default());
    assert!(
        ann.keys["empty"]
            .limits
            .policy
            .as_ref()
            .unwrap()
            .contains("Deny")
    );
    assert_eq!(ann.keys["timed"].limits.expires_s, Some(1_893_456_000));
    assert!(users["boss"].keys.keys().eq(["of-root"]));
    assert_eq!(users["boss"].keys["of-root"].limits, Default::default());
    for subject in ["user bob:", "user uid=eve:", "service account of-ldap:"] {
        assert!(is_named(&export, subject), "{subject}");
    }
}

#[test]
fn damage_is_refused_or_changes_nothing() {
    let read = |archive: &[u8]| {
        let export = read_export(archive, None)?;
        Ok::<_, ExportError>((json!(export.identities), export.not_kept))
    };
    let whole = archive(&identities());
    let expected = read(&whole).unwrap();
    for at in 0..whole.len() {
        assert!(read(&whole[..at]).is_err(), "cut at {at}");
        let mut flipped = whole.clone();
        flipped[at] ^= 1 << (at % 8);
        assert!(
            read(&flipped).ok().is_none_or(|found| found == expected),
            "byte {at}"
        );
    }
    let empty = FILES.map(|name| (name, &b"{}"[..]));
    for (files, cause) in [(&empty[1..], "lacks"), (&[empty[0]; 2], "twice")] {
        let error = read(&zip(files.iter().copied(), Compression::fast())).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    let error = read(&archive(&json!({"users.json": {"ann": "top-secret"}}))).unwrap_err();
    assert!(!error.to_string().contains("top-secret"), "{error}");
}

#[test]
fn a_zip_bomb_is_refused_whatever_length_it_states() {
    let refusal = |archive: &[u8]| read_export(archive, None).err().unwrap();
    assert_eq!(refusal(&vec![0; EXPORT_LEN_MAX + 1]), ExportError::TooLarge);
    let mut bomb = zip(
        [("users.json", &vec![b' '; 17 << 20][..])],
        Compression::fast(),
    );
    assert_eq!(refusal(&bomb), ExportError::TooLarge);
    let central = bomb.windows(4).rposition(|it| it == b"PK\x01\x02").unwrap();
    bomb[central + 24..][..4].copy_from_slice(&2u32.to_le_bytes());
    assert!(refusal(&bomb).to_string().contains("checksum"));
}

//! A directory that is updated document by document.

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use proptest::sample::{select, subsequence};

use super::*;

/// The kind, name and body of a document. Some bodies are unreadable.
fn document() -> impl Strategy<Value = (&'static str, &'static str, String)> {
    let name = || select(vec!["a", "b", "readonly"]);
    let policies = || subsequence(vec!["a", "b", "readonly"], 0..3);
    let allow = |action| text(json!([{"Effect": "Allow", "Action": action, "Resource": "*"}]));
    let trust = text(json!([{"Effect": "Allow", "Action": "sts:*", "Principal": {"AWS": "*"}}]));
    let kinds = select(enfilade_iam::directory::KINDS.to_vec());
    prop_oneof![
        (name(), policies(), 0..2, any::<bool>()).prop_map(|(name, policies, key, disabled)| {
            let mut user = user(name, &policies);
            user.keys[0].id = format!("{name}-{key}");
            user.disabled = disabled;
            ("user", name, serde_json::to_string(&user).unwrap())
        }),
        (name(), select(vec!["s3:*", "sts:*"])).prop_map(move |(name, action)| (
            "policy",
            name,
            allow(action)
        )),
        (name(), select(vec![trust, "{".to_owned()])).prop_map(|(name, trust_policy)| {
            let role = enfilade_iam::Role {
                name: name.to_owned(),
                trust_policy,
                ..Default::default()
            };
            ("role", name, serde_json::to_string(&role).unwrap())
        }),
        (kinds, name(), Just("{".to_owned())),
        Just(("account", ROOT_ACCOUNT, "{".to_owned())),
    ]
}

proptest! {
    #[test]
    fn an_updated_directory_equals_a_loaded_one(
        edits in vec((document(), proptest::bool::weighted(0.7)), 1..30)
    ) {
        let (mut documents, mut directory) = (Documents::default(), Directory::default());
        for ((kind, name, body), exists) in edits {
            directory.update(kind, name, exists.then_some(body.as_bytes()));
            match exists {
                true => documents.0.insert((kind, name.to_owned()), body),
                false => documents.0.remove(&(kind, name.to_owned())),
            };
            assert_eq!(format!("{directory:?}"), format!("{:?}", documents.load()));
        }
    }
}

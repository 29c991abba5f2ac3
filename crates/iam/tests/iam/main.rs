//! Tests of the policy language and the directory, through the public API.

mod archive;
mod conditions;
mod decisions;
mod minio;
mod model;
mod parsing;
mod review;
mod sessions;
mod updates;

use std::collections::BTreeMap;

use enfilade_iam::{AccessKey, Directory, Policy, PolicyKind, ROOT_ACCOUNT, User};
use serde_json::{Value, json};

const OTHER_ACCOUNT: &str = "111111111111";

fn text(statements: Value) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

fn bucket_policy(statements: Value) -> Policy {
    Policy::parse(&text(statements), PolicyKind::Bucket).unwrap()
}

fn context(key: &str, values: &[&str]) -> BTreeMap<String, Vec<String>> {
    BTreeMap::from([(
        key.to_owned(),
        values.iter().map(|&value| value.to_owned()).collect(),
    )])
}

/// A user of the root account, whose access key is its name.
fn user(name: &str, policies: &[&str]) -> User {
    User {
        name: name.to_owned(),
        id: format!("ID-{name}"),
        account: ROOT_ACCOUNT.to_owned(),
        policies: policies.iter().map(|&policy| policy.to_owned()).collect(),
        keys: vec![AccessKey {
            id: name.to_owned(),
            ..AccessKey::default()
        }],
        ..User::default()
    }
}

#[derive(Clone, Default)]
struct Documents(BTreeMap<(&'static str, String), String>);

impl Documents {
    fn raw(mut self, kind: &'static str, name: &str, body: String) -> Self {
        self.0.insert((kind, name.to_owned()), body);
        self
    }

    fn with(self, kind: &'static str, value: &impl serde::Serialize) -> Self {
        let value = serde_json::to_value(value).unwrap();
        self.raw(kind, value["name"].as_str().unwrap(), value.to_string())
    }

    fn load(&self) -> Directory {
        let documents = self.0.iter();
        Directory::load(documents.map(|((kind, name), body)| (*kind, &**name, body.as_bytes())))
    }
}

//! The commands that manage identities, and the flags and output that they share.

pub(crate) mod group;
pub(crate) mod key;
pub(crate) mod oidc;
pub(crate) mod policy;
pub(crate) mod role;
pub(crate) mod user;

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use enfilade_admin::client::Refusal;
use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::commands::{client, print};
use super::{AdminArgs, render};

/// The largest file that a command reads. A policy's own limit is lower.
const FILE_MAX: u64 = 48 * 1024;

/// The arguments of a command that takes only a name.
#[derive(Debug, Args)]
pub struct NameArgs {
    /// Name.
    name: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The path of one item of `collection`.
pub(super) fn item(collection: &str, name: &str) -> String {
    format!(
        "{collection}/{}",
        utf8_percent_encode(name, NON_ALPHANUMERIC)
    )
}

/// Posts `body` and prints the response as JSON or as text.
async fn post<T: Serialize + DeserializeOwned>(
    args: &AdminArgs,
    path: &str,
    body: &impl Serialize,
    render: impl FnOnce(&T) -> String,
) -> Result<()> {
    let client = client(args)?;
    let response = client.post(path, body).await;
    // A missing item is a 404 too, but only a server without identities has no list of users.
    let is_too_old = is_not_found(&response) && is_not_found(&client.get::<Value>("users").await);
    let value: T = match is_too_old {
        true => response.context(
            "the server is too old to manage identities: upgrade every process, then run \
             `enfilade upgrade finish`",
        )?,
        false => response?,
    };
    print(args, &value, || render(&value))
}

fn is_not_found<T>(response: &Result<T>) -> bool {
    let error = response.as_ref().err();
    let refusal = error.and_then(|error| error.downcast_ref::<Refusal>());
    refusal.is_some_and(|refusal| refusal.status == StatusCode::NOT_FOUND)
}

/// Applies `verb`, such as `remove`, to an item and prints that the `noun` is removed.
async fn apply(args: &NameArgs, collection: &str, noun: &str, verb: &str) -> Result<()> {
    let path = format!("{}/{verb}", item(collection, &args.name));
    post(&args.admin, &path, &json!({}), |_: &Value| {
        format!("{noun} {} {verb}d\n", args.name)
    })
    .await
}

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let header = std::iter::once(header.map(str::to_owned));
    render::table(&header.chain(rows).map(Vec::from).collect::<Vec<_>>())
}

fn joined<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<&str> = names.into_iter().map(String::as_str).collect();
    if names.is_empty() {
        "-".to_owned()
    } else {
        names.join(", ")
    }
}

fn state(enabled: bool) -> String {
    if enabled { "enabled" } else { "disabled" }.to_owned()
}

/// A stored JSON document, with the control characters that JSON allows in strings escaped.
fn document(text: &str) -> String {
    let escape = |c: char| match c {
        '\u{7f}'..='\u{9f}' => format!("\\u{:04x}", u32::from(c)),
        c => c.to_string(),
    };
    text.trim_end()
        .chars()
        .map(escape)
        .chain(["\n".to_owned()])
        .collect()
}

/// Reads a text file, or standard input for `-`.
pub fn read_text(path: &Path) -> Result<String> {
    let read = || {
        let source: Box<dyn std::io::Read> = match path.to_str() {
            Some("-") => Box::new(std::io::stdin()),
            _ => Box::new(std::fs::File::open(path)?),
        };
        let mut bytes = Vec::new();
        source.take(FILE_MAX + 1).read_to_end(&mut bytes)?;
        ensure!(
            bytes.len() as u64 <= FILE_MAX,
            "it is larger than {FILE_MAX} bytes"
        );
        enfilade_host::files::decode(&bytes).context("it is not UTF-8 text: save it as UTF-8")
    };
    read().with_context(|| format!("cannot read {}", path.display()))
}

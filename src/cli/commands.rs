//! The admin client and the output functions that all commands share.

use anyhow::{Context as _, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::AdminArgs;
use crate::admin::client::AdminClient;
use crate::credentials::RootCredentials;
use crate::up::layout::Layout;

pub(crate) fn client(args: &AdminArgs) -> Result<AdminClient> {
    let credentials = RootCredentials::find(&Layout::new(&args.data).credentials())?;
    AdminClient::new(&args.admin, &credentials)
}

/// Fetches `path` and prints it as JSON or as text.
pub(crate) async fn show<T: Serialize + DeserializeOwned>(
    args: &AdminArgs,
    path: &str,
    render: impl FnOnce(&T) -> String,
) -> Result<()> {
    let value: T = client(args)?.get(path).await?;
    print(args, &value, || render(&value))
}

pub(crate) fn print(
    args: &AdminArgs,
    value: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<()> {
    if args.json {
        say(&format!(
            "{}\n",
            serde_json::to_string_pretty(value).context("failed to encode the output as JSON")?
        ))
    } else {
        say(&text())
    }
}

/// Writes to standard output. A broken pipe is not an error.
pub(crate) fn say(text: &str) -> Result<()> {
    use std::io::Write as _;
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(error).context("cannot write to standard output")
        }
        _ => Ok(()),
    }
}

//! The admin client and the output functions that all commands share.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use enfilade_admin::client::AdminClient;
use enfilade_admin::signature::Signer;
use enfilade_host::credentials::{CREDENTIALS_DEFAULT, RootCredentials};
use enfilade_host::layout::{DATA_DEFAULT, Layout};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::AdminArgs;
use super::render::printable_json;

pub fn client(args: &AdminArgs) -> Result<AdminClient> {
    let layout = Layout::new(&args.data);
    let signer = signer(&root_file(&layout))?;
    AdminClient::for_command(&args.admin, args.ca_cert.as_deref(), &layout, signer)
}

/// Signs as the user in the environment, or else as the root user, by default from `file`.
pub fn signer(file: &Path) -> Result<Signer> {
    let get = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    match (get("ENFILADE_ACCESS_KEY"), get("ENFILADE_SECRET_KEY")) {
        (None, None) => Ok(Signer::new(&RootCredentials::find(file)?)),
        (Some(user), Some(password)) => {
            let signer = Signer::new(&RootCredentials { user, password });
            Ok(signer.with_session_token(get("ENFILADE_SESSION_TOKEN")))
        }
        _ => bail!("set both ENFILADE_ACCESS_KEY and ENFILADE_SECRET_KEY, or neither"),
    }
}

/// The file with the root credentials: that of the data folder, or else that of this host's node.
fn root_file(layout: &Layout) -> PathBuf {
    let (embedded, node) = (layout.credentials(), PathBuf::from(CREDENTIALS_DEFAULT));
    match layout.root() == Path::new(DATA_DEFAULT) && !embedded.exists() && node.exists() {
        true => node,
        false => embedded,
    }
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

pub fn print(
    args: &AdminArgs,
    value: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<()> {
    if args.json {
        let json = serde_json::to_string_pretty(value);
        let json = json.context("failed to encode the output as JSON")?;
        say(&format!("{}\n", printable_json(&json)))
    } else {
        say(&text())
    }
}

/// Writes to standard output. A broken pipe is not an error.
pub fn say(text: &str) -> Result<()> {
    say_if_open(text).map(drop)
}

/// Like [`say`], and returns false after a broken pipe.
pub(super) fn say_if_open(text: &str) -> Result<bool> {
    use std::io::Write as _;
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(error).context("cannot write to standard output")
        }
        written => Ok(written.is_ok()),
    }
}

/// Prints warnings of the cluster on standard error.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {}", crate::render::printable(warning));
    }
}

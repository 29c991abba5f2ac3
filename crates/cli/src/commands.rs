//! The admin client and the output functions that all commands share.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use enfilade_admin::client::AdminClient;
use enfilade_admin::signature::Signer;
use enfilade_host::credentials::{CREDENTIALS_FILE, RootCredentials};
use enfilade_host::layout::{DATA_DEFAULT, Layout};
use enfilade_host::security::AUTHORITY_FILE;
use enfilade_host::settings::{CONFIG_DEFAULT, NodeConfig};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::render::printable_json;
use super::{ADMIN_DEFAULT, AdminArgs};

/// The client of a command. Unless the flags name a folder of `up`, this host's node supplies the
/// credentials and the authority, and without `--admin` also the URL.
pub fn client(args: &AdminArgs) -> Result<AdminClient> {
    let (layout, ca_cert) = (Layout::new(&args.data), args.ca_cert.as_deref());
    let is_embedded = args.data != Path::new(DATA_DEFAULT) || layout.description().exists();
    let node = NodeConfig::load(Path::new(CONFIG_DEFAULT)).ok();
    match node.filter(|_| !is_embedded) {
        Some(node) if args.admin == ADMIN_DEFAULT => client_of(&node, ca_cert),
        Some(node) => AdminClient::on_host(&args.admin, ca_cert, &node.folder, root_of(&node)?),
        None => AdminClient::for_command(
            &args.admin,
            ca_cert,
            &layout,
            signer(&layout.credentials())?,
        ),
    }
}

/// Creates a client for the admin port in a node's configuration.
pub fn client_of(node: &NodeConfig, ca_cert: Option<&Path>) -> Result<AdminClient> {
    let mut address = node.admin.listen;
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    let has_certificate = node.tls.cert.is_some() || node.folder.join(AUTHORITY_FILE).exists();
    // Plaintext on loopback works even without a keyring.
    let is_plain = !node.tls.required && (address.ip().is_loopback() || !has_certificate);
    let url = format!("{}://{address}", if is_plain { "http" } else { "https" });
    let ca_cert = ca_cert.or(node.tls.cert.as_deref());
    AdminClient::on_host(&url, ca_cert, &node.folder, root_of(node)?)
}

/// The file in the state folder is newer than the configured one, if it exists.
fn root_of(node: &NodeConfig) -> Result<Signer> {
    let changed = Some(node.folder.join(CREDENTIALS_FILE)).filter(|file| file.exists());
    signer(
        &changed
            .or_else(|| node.credentials_file.clone())
            .unwrap_or_default(),
    )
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

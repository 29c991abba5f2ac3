//! `enfilade keyring` and `enfilade kms`: master keys and named KMS keys.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use enfilade_admin::keyring::file::KeyFile;
use enfilade_admin::model::keyring::{ExportRequest, KeyList, KeyringStatus, KmsKey};
use enfilade_crypto::KeyId;
use enfilade_host::files::{self, Secrecy};
use enfilade_host::settings::tls::is_exposed;

use super::AdminArgs;
use super::commands::{client, print, show};

/// Subcommands of `keyring`.
#[derive(Debug, Subcommand)]
pub enum KeyringCommand {
    /// Shows the master keys and the enclosures that hold them.
    Status(AdminArgs),
    /// Adds a master key for new data. Existing data is not rewritten.
    Rotate(AdminArgs),
    /// Writes all master keys, unencrypted, to a file that only its owner can read.
    Export(FileArgs),
    /// Adds the master keys in an exported file to the cluster.
    Import {
        #[command(flatten)]
        args: FileArgs,
        /// Accepts the keys of another cluster, to read objects that are recovered from its tier.
        #[arg(long)]
        other_cluster: bool,
    },
    /// Gives up a lost master key, so that it no longer makes the cluster unhealthy.
    ///
    /// It deletes nothing, and an import still brings the key back.
    Abandon {
        /// The key's id, from `keyring status`.
        key: KeyId,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Flags of `keyring export` and `keyring import`.
#[derive(Debug, Args)]
pub struct FileArgs {
    /// The key backup.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Subcommands of `kms`.
#[derive(Debug, Subcommand)]
pub enum KmsCommand {
    /// Creates a named key for SSE-KMS, unless it exists.
    Create {
        /// The name, which S3 clients give as the key id.
        name: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Lists the named keys. Keys in Vault are not included.
    List(AdminArgs),
}

/// Runs `enfilade keyring`.
pub(crate) async fn run(command: &KeyringCommand) -> Result<()> {
    match command {
        KeyringCommand::Status(args) => show(args, "keyring", format_status).await,
        KeyringCommand::Rotate(args) => {
            let nothing = serde_json::json!({});
            let status: KeyringStatus = client(args)?.post("keyring/rotate", &nothing).await?;
            print(args, &status, || {
                format_status(&status) + "back up the new key with `enfilade keyring export`\n"
            })
        }
        KeyringCommand::Export(FileArgs { file, admin }) => export(file, admin).await,
        KeyringCommand::Import {
            args: FileArgs { file, admin },
            other_cluster,
        } => {
            refuse_plaintext(admin)?;
            let keys = read(file)?.with_context(|| format!("{} does not exist", file.display()))?;
            let route = match other_cluster {
                true => "keyring/adopt",
                false => "keyring/import",
            };
            let status: KeyringStatus = client(admin)?.post(route, &keys).await?;
            print(admin, &status, || format_status(&status))
        }
        KeyringCommand::Abandon { key, admin } => {
            let request = KeyList { keys: vec![*key] };
            let status: KeyringStatus = client(admin)?.post("keyring/abandon", &request).await?;
            print(admin, &status, || format_status(&status))
        }
    }
}

/// Runs `enfilade kms`.
pub(crate) async fn run_kms(command: &KmsCommand) -> Result<()> {
    match command {
        KmsCommand::Create { name, admin } => {
            let request = KmsKey { name: name.clone() };
            let key: KmsKey = client(admin)?.post("kms/keys", &request).await?;
            print(admin, &key, || format!("KMS key {} is ready\n", key.name))
        }
        KmsCommand::List(args) => {
            let lines =
                |keys: &Vec<KmsKey>| keys.iter().map(|key| key.name.clone() + "\n").collect();
            show(args, "kms/keys", lines).await
        }
    }
}

async fn export(path: &Path, args: &AdminArgs) -> Result<()> {
    refuse_plaintext(args)?;
    let client = client(args)?;
    let request = serde_json::to_vec(&ExportRequest {
        confirm_later: true,
    })?;
    let keys = KeyFile::parse(&client.post_bytes("keyring/export", request).await?)?;
    let ids = keys.ids();
    // An earlier export may be the last copy of a key.
    let is_subset = |old: KeyFile| old.ids().iter().all(|id| ids.contains(id));
    let replaceable = match std::fs::symlink_metadata(path) {
        Ok(old) if old.is_file() => {
            old.len() == 0 || read(path).ok().flatten().is_some_and(is_subset)
        }
        Ok(_) => false,
        Err(_) => true,
    };
    ensure!(
        replaceable,
        "cannot export to {}: it exists and is not an earlier export of these keys; choose \
         another file",
        path.display()
    );
    files::replace(path, keys.text()?.as_bytes(), Secrecy::Secret)?;
    let written = KeyList { keys: ids.clone() };
    let noted: Result<KeyringStatus> = client.post("keyring/exported", &written).await;
    if let Err(error) = noted {
        eprintln!("warning: the file is written, but the cluster has not recorded that: {error:#}");
    }
    let summary = serde_json::json!({ "file": path.to_string_lossy(), "keys": ids });
    print(args, &summary, || {
        let (count, path) = (ids.len(), path.display());
        format!("wrote {count} master key(s) to {path}; keep it secret, and off this cluster\n")
    })
}

fn read(path: &Path) -> Result<Option<KeyFile>> {
    let keys = files::read_if_there(path)?.map(|text| KeyFile::parse(text.as_bytes()));
    keys.transpose()
        .with_context(|| format!("cannot read {}", path.display()))
}

fn refuse_plaintext(args: &AdminArgs) -> Result<()> {
    ensure!(
        !args.admin.parse().is_ok_and(|uri| is_exposed(&uri)),
        "master keys are not sent over plain HTTP; use an https:// admin URL, or run this command \
         on a node with its loopback address"
    );
    Ok(())
}

fn format_status(status: &KeyringStatus) -> String {
    let mut text = format!("{:<32}  GENERATION  STATE    EXPORTED  HOLDERS\n", "KEY");
    for key in &status.keys {
        let holders: Vec<_> = key.holders.iter().map(u32::to_string).collect();
        let exported = if key.exported { "yes" } else { "no" };
        let holders = if key.abandoned {
            "none (abandoned)".to_owned()
        } else if holders.is_empty() {
            "none".to_owned()
        } else {
            holders.join(",")
        };
        text += &format!(
            "{}  {:<10}  {:<7}  {exported:<8}  {holders}\n",
            key.id, key.generation, key.state
        );
    }
    text += &format!(
        "a key is used once {} enclosures hold it\n",
        status.required_holders
    );
    text.extend(
        status
            .warnings
            .iter()
            .map(|warning| format!("warning: {warning}\n")),
    );
    text
}

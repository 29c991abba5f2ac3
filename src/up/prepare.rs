//! Preflight checks of `enfilade up`, followed by the creation of the cluster's first files.

use std::fs;
use std::io;

use anyhow::{Context as _, Result, bail};
use enfilade_admin::server::bind;
use enfilade_host::credentials::{RootCredentials, Token};
use enfilade_host::layout::Layout;
use enfilade_host::lock::{FolderLock, refuse_survivors};
use enfilade_host::{files, os};
use enfilade_meta::env::Env;
use enfilade_net::Listener;

use crate::up::args::UpArgs;
use crate::up::banner::CredentialSource;
use crate::up::description::{Description, TopologyFlags};
use crate::up::{copies, origin, restore};

/// Files that an interrupted first start may leave in a folder that holds no cluster yet.
const EARLY: [&str; 5] = ["lock", "credentials", "token", "run.json", "cluster.toml"];

/// Entries that file systems, file browsers and version control add to an otherwise empty folder.
const IGNORED: [&str; 12] = [
    "lost+found",
    ".snap",
    ".snapshot",
    ".snapshots",
    ".zfs",
    "aquota.user",
    "aquota.group",
    "System Volume Information",
    ".DS_Store",
    ".gitignore",
    ".gitkeep",
    ".keep",
];

/// A locked data folder with its cluster description, and the bound listeners.
pub(crate) struct PreparedFolder {
    pub(crate) layout: Layout,
    /// Held as long as the cluster runs.
    pub(crate) lock: FolderLock,
    pub(crate) description: Description,
    pub(crate) token: Token,
    /// The id of the folder, if it is a copy.
    pub(crate) copy: Option<String>,
    pub(crate) credentials: RootCredentials,
    /// Determines whether the banner shows the password.
    pub(crate) credential_source: CredentialSource,
    pub(crate) s3: Listener,
    pub(crate) admin: Listener,
}

/// Validates the flags, locks the folder, binds the ports, and writes the cluster description.
///
/// # Errors
/// When a check fails. Nothing is created or changed in that case, although a full or failing
/// device can leave partial files.
pub(crate) async fn prepare(args: &UpArgs, env: &Env) -> Result<PreparedFolder> {
    let layout = Layout::new(&args.data);
    let from_environment = RootCredentials::from_environment()?;
    let mut lock = None;
    if layout.lock().exists() {
        lock = Some(FolderLock::acquire(&layout.lock())?);
        refuse_survivors(&layout)?;
    }
    let (mut description, mut token) = identify(&layout, args, env)?;
    let in_file = RootCredentials::from_file(&layout.credentials())?;
    let s3 = bind("S3", args.s3).await?;
    let admin = bind("the admin API", args.admin).await?;

    files::make_folder(layout.root())?;
    let lock = match lock {
        Some(lock) => lock,
        None => FolderLock::acquire(&layout.lock())?,
    };
    let credential_source = match (&from_environment, &in_file) {
        (Some(_), _) => CredentialSource::Environment,
        (None, Some(kept)) => CredentialSource::of_file(&layout.credentials(), kept),
        (None, None) => CredentialSource::Generated,
    };
    let credentials = from_environment
        .or(in_file)
        .unwrap_or_else(|| RootCredentials::generate(env));
    if credential_source == CredentialSource::Generated {
        credentials.write(&layout.credentials())?;
    }
    token.write(&layout.token())?;
    copies::separate(&layout, &description, &mut token, env)?;
    size_drives(&layout, &mut description);
    description.write(&layout)?;
    restore::apply_incarnation(&layout, &description)?;
    Ok(PreparedFolder {
        copy: origin::record(&layout, env)?,
        layout,
        lock,
        description,
        token,
        credentials,
        credential_source,
        s3,
        admin,
    })
}

/// The cluster in a folder, if the flags fit it, or else a new one.
fn identify(layout: &Layout, args: &UpArgs, env: &Env) -> Result<(Description, Token)> {
    let requested = TopologyFlags::from(args);
    let described = Description::read(layout)?;
    let kept = Token::from_file(&layout.token())?;
    let (description, token) = match (described, kept) {
        (Some(description), Some(token)) => {
            description.check_flags(requested)?;
            copies::refuse_shared(layout, &description)?;
            if token.cluster != description.cluster {
                let file = layout.token().display().to_string();
                bail!("the token in {file} belongs to another cluster; restore the original");
            }
            (description, token)
        }
        (Some(_), None) => bail!(
            "the cluster token {} is missing; restore it from a copy",
            layout.token().display()
        ),
        (None, kept) => {
            refuse_foreign(layout)?;
            let mut token = kept.unwrap_or_else(|| Token::generate(env));
            token.cluster = args.cluster_id.unwrap_or(token.cluster);
            (Description::new(requested, token.cluster, env)?, token)
        }
    };
    if let Some(id) = args.cluster_id.filter(|id| *id != token.cluster) {
        bail!(
            "cannot create cluster {id}: the folder holds cluster {}; choose another with --data",
            token.cluster
        );
    }
    Ok((description, token))
}

/// Divides the file system among the drives of a new cluster, unless their size was given.
fn size_drives(layout: &Layout, description: &mut Description) {
    if !description.born && description.drive_bytes.is_none() {
        let count = description.drive_count().max(1) as u64;
        let size = os::file_system_size(layout.root()).ok();
        description.drive_bytes = size.map(|size| size / count);
    }
}

/// Refuses to create a cluster in a folder that contains unrelated files.
fn refuse_foreign(layout: &Layout) -> Result<()> {
    let root = layout.root().display();
    let entries = match fs::read_dir(layout.root()) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).with_context(|| format!("cannot read {root}")),
    };
    for entry in entries {
        let name = entry
            .with_context(|| format!("cannot read {root}"))?
            .file_name();
        let name = name.to_string_lossy();
        let temporary = name.starts_with('.') && EARLY.iter().any(|early| name.contains(early));
        let ignored = IGNORED.contains(&name.as_ref())
            || name.starts_with(".Trash")
            || name == enfilade_host::layout::CONFIG;
        if !temporary && !ignored && !EARLY.contains(&name.as_ref()) {
            bail!(
                "{root} holds no cluster and is not empty ('{name}'); choose another folder with \
                 --data"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use enfilade_meta::testing::pace;

    use super::*;
    use crate::command::{Cli, Command};

    fn args(line: &[&str]) -> UpArgs {
        let line = [
            "enfilade",
            "up",
            "--s3",
            "127.0.0.1:0",
            "--admin",
            "127.0.0.1:0",
        ]
        .iter()
        .chain(line);
        match Cli::try_parse_from(line).unwrap().command {
            Command::Up(args) => *args,
            other => unreachable!("{other:?}"),
        }
    }

    async fn complaint(line: &[&str]) -> String {
        match prepare(&args(line), &Env::seeded(1)).await {
            Ok(_) => "none".to_owned(),
            Err(error) => format!("{error:#}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_folder_is_resumed_as_it_is_and_held_by_one_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("a/b");
        let data = data.to_str().unwrap();
        let first = prepare(&args(&["--data", data]), &Env::seeded(1))
            .await
            .unwrap();
        assert!(first.credential_source == CredentialSource::Generated);
        let error = complaint(&["--data", data]).await;
        assert!(error.contains("in use by process"), "{error}");
        let (description, credentials) = (first.description.clone(), first.credentials.clone());
        drop(first);
        let second = prepare(&args(&["--data", data]), &Env::seeded(2))
            .await
            .unwrap();
        assert_eq!(second.description, description);
        assert!(
            second.credential_source != CredentialSource::Generated
                && second.credentials == credentials
        );
        drop(second);
        let error = complaint(&["--data", data, "--drives", "9"]).await;
        assert!(error.contains("--drives 9 (it has 4)"), "{error}");
        let error = complaint(&["--data", data, "--cluster-id", &"7".repeat(32)]).await;
        assert!(error.contains(&description.cluster.to_string()), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn what_cannot_be_is_refused_before_anything_is_made() {
        pace();
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let text = data.to_str().unwrap();
        let taken = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = taken.local_addr().unwrap().to_string();
        let wide = complaint(&["--data", text, "--enclosures", "1", "--drives", "5"]).await;
        assert!(wide.contains("needs 6 drives"), "{wide}");
        let busy = complaint(&["--data", text, "--domain", "x"]).await;
        assert_eq!(busy, "none");
        fs::remove_dir_all(&data).unwrap();
        let mut line = args(&["--data", text]);
        line.s3 = port.parse().unwrap();
        let error = prepare(&line, &Env::seeded(1)).await.err().unwrap();
        assert!(
            format!("{error:#}").contains(&format!("cannot serve S3 on {port}")),
            "{error:#}"
        );
        assert!(!data.exists(), "nothing was made");
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_file_system_counts_as_empty() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["lost+found", ".snapshots", ".Trash-1000"] {
            fs::create_dir(folder.path().join(name)).unwrap();
        }
        let text = folder.path().to_str().unwrap();
        assert_eq!(complaint(&["--data", text]).await, "none");
        assert!(folder.path().join("lost+found").is_dir());
    }

    #[tokio::test(start_paused = true)]
    async fn files_of_others_are_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        let text = folder.path().to_str().unwrap();
        fs::write(folder.path().join("thesis.txt"), b"mine").unwrap();
        let error = complaint(&["--data", text]).await;
        assert!(error.contains("thesis.txt"), "{error}");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        let file = folder.path().join("thesis.txt");
        let error = complaint(&["--data", file.to_str().unwrap()]).await;
        assert!(error.contains("thesis.txt"), "{error}");
    }
}

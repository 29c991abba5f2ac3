//! Takes an online backup of a cluster's metadata.

use std::fs::{self, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use async_trait::async_trait;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::restore::{ExportHead, ExportPart, ExportQuery};
use enfilade_meta::env::Env;
use enfilade_placement::RequestId;

use super::file::Writer;
use super::{BackupError, GroupFile, MANIFEST, Manifest, path_of, verify};

/// Export attempts per group: the exporting replica may stop or lose leadership.
const TRIES: u32 = 5;

/// A source of exported rows: a metadata client or a proxy for one.
#[async_trait]
pub trait Source: Send + Sync {
    /// As [`enfilade_meta::api::MetadataClient::export`].
    async fn part(&self, query: ExportQuery) -> Result<ExportPart, MetadataError>;
}

/// Writes a backup to a new or empty directory and reads it back. On `Ok` it is complete, durable
/// and verified; on error the directory holds no backup and can be removed.
///
/// Uses a few MiB of memory, regardless of the cluster's size.
///
/// # Errors
/// When the directory is not empty, its device fails, or the export fails.
pub async fn write(source: &dyn Source, folder: &Path, env: &Env) -> Result<Manifest, BackupError> {
    let begun_ms = env.clock.wall_ms();
    prepare(folder)?;
    let mut files = Vec::new();
    let mut next = Some(RowPrefix::default());
    while let Some(at) = next {
        let file = group(source, folder, env, Some(at)).await?;
        next = file.head.end.clone();
        files.push(file);
    }
    let root = group(source, folder, env, None).await?;
    let (cluster, incarnation) = (root.head.cluster, root.head.incarnation);
    files.push(root);
    let manifest = Manifest {
        cluster,
        incarnation,
        begun_ms,
        files,
    };
    // The files' directory entries must be durable before the manifest that lists them.
    sync(folder)?;
    let mut writer = Writer::create(&folder.join(MANIFEST))?;
    writer.add(&manifest)?;
    writer.finish()?;
    sync(folder)?;
    verify(folder)
}

fn prepare(folder: &Path) -> Result<(), BackupError> {
    let made = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder);
    made.map_err(BackupError::io(folder))?;
    let mut entries = fs::read_dir(folder).map_err(BackupError::io(folder))?;
    if entries.next().is_some() {
        return Err(BackupError::NotEmpty(folder.to_owned()));
    }
    let above = folder
        .parent()
        .filter(|above| !above.as_os_str().is_empty());
    sync(above.unwrap_or(Path::new(".")))
}

pub(super) fn sync(folder: &Path) -> Result<(), BackupError> {
    let synced = File::open(folder).and_then(|folder| folder.sync_all());
    synced.map_err(BackupError::io(folder))
}

/// Writes the rows of the root group, or of the partition that begins at a row.
async fn group(
    source: &dyn Source,
    folder: &Path,
    env: &Env,
    at: Option<RowPrefix>,
) -> Result<GroupFile, BackupError> {
    let mut tries = 0;
    loop {
        tries += 1;
        let export = RequestId::new(env.random.next_u128());
        match attempt(source, folder, export, at.clone()).await {
            Err(BackupError::Service(error)) if tries < TRIES => {
                tracing::info!(%error, "failed to export a group; retrying from the start");
            }
            done => return done,
        }
    }
}

async fn attempt(
    source: &dyn Source,
    folder: &Path,
    export: RequestId,
    at: Option<RowPrefix>,
) -> Result<GroupFile, BackupError> {
    let ask = async |part| {
        let at = at.clone();
        let query = ExportQuery { export, part, at };
        source.part(query).await.map_err(BackupError::Service)
    };
    let strange = || {
        let text = "export parts arrived out of order".to_owned();
        BackupError::Service(MetadataError::Undecodable(text))
    };
    let first = ask(0).await?;
    let ExportPart::Begin(head) = &first else {
        return Err(strange());
    };
    let head: ExportHead = head.clone();
    let mut writer = Writer::create(&path_of(folder, head.group))?;
    writer.add(&first)?;
    let mut rows = 0;
    for number in 1.. {
        let part = ask(number).await?;
        writer.add(&part)?;
        match part {
            ExportPart::Rows { rows: some, .. } => rows += some.len() as u64,
            ExportPart::End => break,
            ExportPart::Begin(_) => return Err(strange()),
        }
    }
    let (bytes, digest) = writer.finish()?;
    Ok(GroupFile {
        head,
        rows,
        bytes,
        digest,
    })
}

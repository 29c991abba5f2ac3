//! Imports the users, groups, policies and service accounts of a MinIO export.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::identity::{IdentityChanges, ImportIdentities};
use enfilade_iam::minio::{EXPORT_LEN_MAX, Export, Identities, read_export};

/// Reads and checks an export. `access_key` signs the requests to the source.
pub(super) fn read(path: &Path, access_key: Option<&str>) -> Result<Export> {
    let read = || {
        let mut zip = Vec::new();
        (File::open(path)?.take(EXPORT_LEN_MAX as u64 + 1)).read_to_end(&mut zip)?;
        anyhow::Ok(read_export(&zip, access_key)?)
    };
    read().with_context(|| format!("cannot import the identities of {}", path.display()))
}

/// The request for the identities of the server at `endpoint`, whose `buckets` they may use.
pub(super) fn request(
    identities: Identities,
    endpoint: &str,
    buckets: BTreeSet<String>,
) -> ImportIdentities {
    let server = endpoint
        .split_once("://")
        .map_or(endpoint, |(_, rest)| rest);
    let name = server.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    ImportIdentities {
        source: super::shortened(&name, 64),
        buckets,
        identities,
        dry_run: true,
    }
}

pub(super) async fn send(
    client: &AdminClient,
    request: &ImportIdentities,
) -> Result<IdentityChanges> {
    let changes = client.post("identity-imports", request).await;
    changes.context("cannot import the identities")
}

//! `enfilade bucket`: settings, usage and extents of buckets.

pub(crate) mod class;
mod du;
mod import;
pub(crate) mod object;
mod rollback;
pub(crate) mod search;
mod settings;

use std::fmt::Write as _;

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::extents::{BlobPlace, ExtentsRequest, Page};
use enfilade_host::parse;

use super::AdminArgs;
use super::commands::{client, say};

/// Subcommands of `bucket`.
#[derive(Debug, Subcommand)]
pub enum BucketCommand {
    /// Shows the storage class, compression, extraction and ETag algorithm of a bucket.
    Show(settings::ShowArgs),
    /// Changes the settings of a bucket. Only `--class` and extraction affect existing objects.
    Set(settings::SetArgs),
    /// Shows the objects of buckets, and their logical, stored and raw bytes by class.
    Du(du::DuArgs),
    /// Lists the blobs of a bucket with their stripes and volumes.
    Extents(BucketExtentsArgs),
    /// Adopts an existing S3 bucket: lists it, then copies its data in the background.
    Import(Box<import::ImportArgs>),
    /// Returns a versioned bucket to an earlier time, while clients keep working. Destroys no data.
    Rollback(rollback::RollbackArgs),
}

/// Flags of `bucket extents`.
#[derive(Debug, Clone, Args)]
pub struct BucketExtentsArgs {
    /// Bucket name [default: all buckets].
    #[arg(value_parser = parse::bucket)]
    pub name: Option<String>,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade bucket`.
pub(crate) async fn run(command: &BucketCommand) -> Result<()> {
    match command {
        BucketCommand::Show(args) => settings::show(args).await,
        BucketCommand::Set(args) => settings::set(args).await,
        BucketCommand::Du(args) => du::run(args).await,
        BucketCommand::Extents(args) => list_extents(args).await,
        BucketCommand::Import(args) => import::run(args).await,
        BucketCommand::Rollback(args) => rollback::run(args).await,
    }
}

/// Prints one line per blob, as the pages arrive.
async fn list_extents(args: &BucketExtentsArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let names = match &args.name {
        Some(name) => vec![name.clone()],
        None => client.get("buckets").await?,
    };
    for name in names {
        let path = format!("buckets/{name}/extents");
        let mut request = ExtentsRequest::default();
        loop {
            let page: Page = client.post(&path, &request).await?;
            let mut text = String::new();
            for blob in &page.blobs {
                match args.admin.json {
                    true => text.push_str(&serde_json::to_string(blob)?),
                    false => line(&mut text, blob),
                }
                text.push('\n');
            }
            say(&text)?;
            match page.next {
                Some(next) => request.after = Some(next),
                None => break,
            }
        }
    }
    Ok(())
}

fn line(text: &mut String, blob: &BlobPlace) {
    let code = if blob.shortened { "shortened" } else { "full" };
    let (id, k, m) = (&blob.blob, blob.k, blob.m);
    let _ = write!(text, "{id} {k}+{m} {code} {} bytes:", blob.bytes);
    for extent in &blob.extents {
        let last = u64::from(extent.first_stripe) + u64::from(extent.stripes);
        let first = extent.first_stripe;
        let _ = write!(text, " {first}..{last} in volume {}", extent.volume);
    }
    let _ = write!(text, " {:?}", blob.key);
}

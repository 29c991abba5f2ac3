//! `enfilade bucket`: settings, usage and extents of buckets.

mod import;

use std::fmt::Write as _;

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_cluster::api::root::EtagKind;

use super::commands::{client, print, say, show};
use super::{AdminArgs, render};
use crate::admin::model;
use crate::admin::model::extents::{BlobPlace, ExtentsRequest, Page};

/// Subcommands of `bucket`.
#[derive(Debug, Subcommand)]
pub(crate) enum BucketCommand {
    /// Changes the settings of a bucket. Existing objects are not affected.
    Set(BucketSetArgs),
    /// Shows the exact object counts and sizes of a bucket.
    Du(BucketDuArgs),
    /// Lists the blobs of a bucket with their stripes and volumes.
    Extents(BucketExtentsArgs),
    /// Adopts an existing S3 bucket: lists it, then copies its data in the background.
    Import(Box<import::ImportArgs>),
}

/// Flags of `bucket extents`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BucketExtentsArgs {
    /// Bucket name [default: all buckets].
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Flags of `bucket du`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BucketDuArgs {
    /// Bucket name.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Flags of `bucket set`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BucketSetArgs {
    /// Bucket name.
    pub(crate) name: String,
    /// ETag algorithm for new objects.
    #[arg(long, value_name = "KIND", value_enum)]
    pub(crate) etag: EtagArg,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// The ETag algorithms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum EtagArg {
    /// MD5, as in Amazon S3.
    Md5,
    /// CRC-64/NVME and length, with the suffix `-1`; needs no extra hashing.
    Fast,
}

/// Runs `enfilade bucket`.
pub(crate) async fn run(command: &BucketCommand) -> Result<()> {
    match command {
        BucketCommand::Set(args) => set(args).await,
        BucketCommand::Du(args) => du(args).await,
        BucketCommand::Extents(args) => list_extents(args).await,
        BucketCommand::Import(args) => import::run(args).await,
    }
}

async fn set(args: &BucketSetArgs) -> Result<()> {
    let body = model::SetBucket {
        etag: match args.etag {
            EtagArg::Md5 => EtagKind::Md5,
            EtagArg::Fast => EtagKind::Fast,
        },
    };
    let path = format!("buckets/{}", args.name);
    let set: model::BucketSettings = client(&args.admin)?.post(&path, &body).await?;
    print(&args.admin, &set, || {
        let kind = match set.etag {
            EtagKind::Md5 => "MD5",
            EtagKind::Fast => "fast",
        };
        format!("bucket {}: ETags of new objects are {kind}\n", set.name)
    })
}

async fn du(args: &BucketDuArgs) -> Result<()> {
    let path = format!("buckets/{}/usage", args.name);
    show(&args.admin, &path, render::usage).await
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

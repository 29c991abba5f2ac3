//! `enfilade meta restore status` and `finish`: the recovery after a restore (PROTOCOLS 9).

use std::fmt::Write as _;

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::extents;
use enfilade_admin::model::recovery::RecoveryState;
use enfilade_admin::model::recovery::{FinishRequest, GonePage, NewerPage, NewerRequest, Recovery};
use enfilade_host::plural::duration;
use serde::Serialize;

use crate::commands::{client, print, say, show};
use crate::{AdminArgs, Running};

/// The recovery steps after a restore.
#[derive(Debug, Clone, Subcommand)]
pub enum RestoreStep {
    /// Shows recovery progress, data newer than the backup, or lost data.
    Status(RestoreStatusArgs),
    /// Ends recovery: the cluster accepts writes and resumes garbage collection.
    Finish(RestoreFinishArgs),
}

/// Flags of `meta restore status`.
#[derive(Debug, Clone, Args)]
pub struct RestoreStatusArgs {
    /// Lists blobs on drives that no record references: of later writes, or of failed uploads.
    #[arg(long)]
    pub newer: bool,
    /// Lists the objects whose data is neither on the drives nor in a known remote copy.
    #[arg(long, conflicts_with = "newer")]
    pub(crate) gone: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `meta restore finish`.
#[derive(Debug, Clone, Args)]
pub struct RestoreFinishArgs {
    /// Finishes without waiting for absent drives.
    #[arg(long)]
    pub(crate) force: bool,
    /// Lets data newer than the backup be erased now instead of in a week; also works after an
    /// earlier finish. A later restore cannot bring that data back.
    #[arg(long)]
    pub(crate) discard_newer: bool,
    /// Finishes although the restore is not known to be complete.
    #[arg(long)]
    pub(crate) allow_lost_writes: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs a step of the recovery.
pub fn run(step: RestoreStep) -> Running {
    Box::pin(async move {
        match &step {
            RestoreStep::Status(args) => status(args).await,
            RestoreStep::Finish(args) => finish(args).await,
        }
    })
}

async fn status(args: &RestoreStatusArgs) -> Result<()> {
    if args.newer {
        return newer(args).await;
    }
    if args.gone {
        return gone(args).await;
    }
    show(&args.admin, "restore", text).await
}

async fn finish(args: &RestoreFinishArgs) -> Result<()> {
    let how = FinishRequest {
        force: args.force,
        discard_newer: args.discard_newer,
        allow_lost_writes: args.allow_lost_writes,
    };
    let now: Recovery = client(&args.admin)?.post("restore/finish", &how).await?;
    print(&args.admin, &now, || text(&now))
}

fn text(recovery: &Recovery) -> String {
    let mut text = state(recovery);
    if let Some(verdict) = &recovery.verdict {
        let _ = write!(text, "verdict on the restore: {verdict}");
    }
    if recovery.expiry_paused {
        text.push_str(
            "lifecycle rules are paused, because they could delete what was restored: review \
             them, then run `enfilade job resume lifecycle`\n",
        );
    }
    text
}

fn state(recovery: &Recovery) -> String {
    let (told, drives) = (recovery.drives_told, recovery.drives);
    let origin = match recovery.backup_time {
        // A surviving store does not record when it last changed.
        0 => String::new(),
        seconds => {
            let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
            let time = humantime::format_rfc3339_seconds(time);
            format!("the metadata is that of {time}\n")
        }
    };
    match recovery.kept_seconds {
        Some(0) => "recovery has ended: the cluster is no longer read-only\n\
                    unreferenced data is freed once every shard has been compared\n"
            .to_owned(),
        Some(seconds) => format!(
            "recovery has ended: the cluster is no longer read-only\n\
             unreferenced data stays on the drives for another {}\n",
            duration(seconds)
        ),
        None if !recovery.awaited.is_empty() => {
            let awaited = Vec::from_iter(recovery.awaited.iter().map(u32::to_string)).join(", ");
            format!(
                "the cluster is recovering: it waits for the partitions of enclosures {awaited}\n\
                 start them, or give one up with `enfilade enclosure out ID`\n"
            )
        }
        None if !recovery.load_failures.is_empty() => format!(
            "the cluster is recovering: some partitions cannot be loaded\n  {}\n\
             remove the cause, or stop the cluster and restore again from the remaining sources\n",
            recovery.load_failures.join("\n  ")
        ),
        None if recovery.loading => {
            "the cluster is recovering: the nodes are loading the partitions\n\
             if only absent drives can have some of the keys, it first waits 2 min for them\n"
                .to_owned()
        }
        None if recovery.state == RecoveryState::Recovering => format!(
            "the cluster is recovering: it is read-only and garbage collection is paused\n\
             {origin}{told} of {drives} drives have reported their shards\n\
             list data newer than the backup with --newer and lost data with --gone, then run \
             `enfilade meta restore finish`\n"
        ),
        None => "no recovery is in progress\n".to_owned(),
    }
}

/// Prints one line per blob, as JSON or as text.
fn lines<T: Serialize>(
    json: bool,
    blobs: &[T],
    line: impl Fn(&mut String, &T) -> std::fmt::Result,
) -> Result<()> {
    let mut text = String::new();
    for blob in blobs {
        match json {
            true => text.push_str(&serde_json::to_string(blob)?),
            false => line(&mut text, blob)?,
        }
        text.push('\n');
    }
    say(&text)
}

async fn newer(args: &RestoreStatusArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let (mut request, mut silent) = (NewerRequest::default(), 0);
    loop {
        let page: NewerPage = client.post("restore/newer", &request).await?;
        lines(args.admin.json, &page.blobs, |text, blob| {
            let (part, stored) = (if blob.part { " part" } else { "" }, blob.stored);
            let place = format!("{}/{}", blob.bucket, blob.key);
            let (id, volume) = (&blob.blob, blob.volume);
            write!(
                text,
                "{id}{part} {stored} bytes stored in volume {volume}: {place:?}"
            )
        })?;
        silent += page.silent;
        match page.next {
            Some(next) => request.after = Some(next),
            None => break,
        }
    }
    if silent > 0 {
        tracing::warn!(
            silent,
            "the list is incomplete: skipped shards on drives that are not responding"
        );
    }
    Ok(())
}

async fn gone(args: &RestoreStatusArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let names: Vec<String> = client.get("buckets").await?;
    let (mut any, mut unchecked) = (false, 0);
    for name in names {
        let path = format!("buckets/{name}/gone");
        let mut request = extents::ExtentsRequest::default();
        loop {
            let page: GonePage = client.post(&path, &request).await?;
            any |= !page.blobs.is_empty() || !page.versions.is_empty();
            unchecked += page.unchecked;
            lines(args.admin.json, &page.versions, |text, version| {
                let object = format!("{}/{}", version.bucket, version.key);
                let id = &version.version_id;
                write!(text, "version {id} has lost its remote copies: {object:?}")
            })?;
            lines(args.admin.json, &page.blobs, |text, blob| {
                let (id, gone, stripes) = (&blob.blob, blob.gone, blob.stripes);
                write!(text, "{id} {gone} of {stripes} stripes are lost")?;
                if let Some(version) = &blob.version_id {
                    write!(text, " in version {version}")?;
                }
                if blob.silent > 0 {
                    write!(text, ", {} members are not responding", blob.silent)?;
                }
                write!(text, ": {:?}", format!("{}/{}", blob.bucket, blob.key))
            })?;
            match page.next {
                Some(next) => request.after = Some(next),
                None => break,
            }
        }
    }
    if unchecked > 0 {
        tracing::warn!(
            unchecked,
            "the list is incomplete: skipped versions whose remote is not responding"
        );
    }
    if any {
        tracing::warn!(
            "a tier may hold some of these objects: delete none until `enfilade tier recover` has \
             run for each tier and they are still listed"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A recovery also ends after `--allow-lost-writes`, and its verdict is not kept.
    #[test]
    fn only_a_verdict_calls_a_restore_complete() {
        for seconds in [0, 3600] {
            let ended = Recovery {
                state: RecoveryState::Kept,
                kept_seconds: Some(seconds),
                ..Recovery::default()
            };
            let text = text(&ended);
            assert!(text.starts_with("recovery has ended"), "{text}");
            assert!(!text.contains("complete"), "{text}");
        }
    }

    #[test]
    fn the_time_of_the_metadata_is_shown_only_if_it_is_known() {
        let text_at = |backup_time| {
            text(&Recovery {
                state: RecoveryState::Recovering,
                backup_time,
                ..Recovery::default()
            })
        };
        assert!(text_at(1_800_000_000).contains("is that of 2027-01-15T08:00:00Z\n"));
        assert!(!text_at(0).contains("1970"));
    }
}

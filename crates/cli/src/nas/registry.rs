//! `enfilade nas list` and `enfilade nas forget`.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_admin::model::nas::{NasReport, NasVolume};
use serde_json::json;

use super::setup::{Setup, remove, revoke};
use crate::AdminArgs;
use crate::commands::{client, print};
use crate::render::table;

/// A server reports every few seconds, and counts as silent after this time.
const SILENCE_MS: u64 = 30_000;

/// The most urgent fact about a volume.
fn condition(report: &NasReport) -> String {
    let age = |seconds| humantime::format_duration(Duration::from_secs(seconds));
    let state = match (report.contact, &report.state) {
        (Some(contact), _) if contact.stopped => return "stopped".to_owned(),
        (Some(contact), _) if contact.age_ms > SILENCE_MS => {
            return format!("silent for {}", age(contact.age_ms / 1000));
        }
        (_, Some(state)) if report.state_age_ms <= Some(SILENCE_MS) => state,
        _ => return "unknown".to_owned(),
    };
    let faults = [
        &state.fault,
        &state.upload_fault,
        &state.catalog_fault,
        &state.space_fault,
    ];
    match (faults.into_iter().flatten().next(), &state.following) {
        (Some(fault), _) => format!("failing: {fault}"),
        (None, Some(following)) => match following.lag_seconds {
            Some(seconds) => {
                let cause = following.waiting.as_ref().map(|it| format!("; {it}"));
                format!(
                    "shows the state of {} ago{}",
                    age(seconds),
                    cause.unwrap_or_default()
                )
            }
            None => "waits for its first catalog".to_owned(),
        },
        (None, None) if state.pending_files > 0 => {
            format!("{} files pending", state.pending_files)
        }
        (None, None) => "running".to_owned(),
    }
}

pub(super) async fn list(bucket: &str, admin: &AdminArgs) -> Result<()> {
    let client = client(admin)?;
    let reports: Vec<NasReport> = client.get(&format!("buckets/{bucket}/nas/reports")).await?;
    print(admin, &reports, || {
        let row = |one: &NasReport| {
            let mode = if one.attached {
                "attached"
            } else {
                "read-only"
            };
            let server = one
                .state
                .as_ref()
                .map(|it| format!("{}:{}", it.host, it.mount_point));
            vec![
                one.volume.to_string(),
                mode.to_owned(),
                one.epoch.to_string(),
                one.user.clone(),
                server.unwrap_or_default(),
                condition(one),
            ]
        };
        let titles = ["VOLUME", "MODE", "EPOCH", "USER", "SERVER", "STATE"];
        let titles = Vec::from(titles.map(str::to_owned));
        table(&Vec::from_iter(
            [titles].into_iter().chain(reports.iter().map(row)),
        ))
    })
}

pub(super) async fn forget(
    bucket: &str,
    id: Option<u64>,
    force: bool,
    admin: &AdminArgs,
) -> Result<()> {
    let client = client(admin)?;
    let mut volumes: Vec<NasVolume> = client.get(&format!("buckets/{bucket}/nas")).await?;
    let s3 = None;
    let opts_in = false;
    let setup = Setup {
        client: &client,
        bucket,
        s3,
        force,
        opts_in,
    };
    // A recovered bucket, or one whose volume a former release has detached, has only the marker.
    if force && id.is_none() && volumes.is_empty() {
        let volume = end_volume(&setup).await?;
        let volume = volume.with_context(|| format!("bucket {bucket} has no volume"))?;
        return print(admin, &json!({"volume": volume}), || {
            format!("gave up volume {volume} in bucket {bucket}\n")
        });
    }
    volumes.retain(|one| id.is_none_or(|id| id == one.volume));
    let [volume] = &volumes[..] else {
        bail!(
            "bucket {bucket} has {} such volumes: name one with --volume, from \
             `enfilade nas list {bucket}`",
            volumes.len()
        );
    };
    ensure!(
        force || !volume.attached,
        "cannot forget volume {}: its stubs need the versions in bucket {bucket}. Use \
         `enfilade nas detach` or `enfilade nas restore`, or give it up with --force",
        volume.volume
    );
    remove(&client, bucket, volume.volume).await?;
    revoke(&client, &volume.user).await?;
    if volume.attached
        && let Err(error) = end_volume(&setup).await
    {
        eprintln!(
            "warning: the bucket still names the volume ({error:#}); repeat the command without \
             --volume before `enfilade nas init`"
        );
    }
    print(admin, volume, || {
        format!("removed volume {} from bucket {bucket}\n", volume.volume)
    })
}

/// Lets `nas init` start a new volume in the bucket. Returns the id of the former one.
async fn end_volume(setup: &Setup<'_>) -> Result<Option<u64>> {
    let ended = setup.with_key(|cluster| {
        let marker = cluster.marker()?;
        marker
            .map(|it| cluster.end_volume(&it).map(|()| it.volume))
            .transpose()
    });
    ended.await
}

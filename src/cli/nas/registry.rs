//! `enfilade nas list` and `enfilade nas forget`.

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_admin::model::nas::NasVolume;
use serde_json::json;

use super::setup::{Setup, remove, revoke};
use crate::AdminArgs;
use crate::commands::{client, print, show};
use crate::render::table;

pub(super) async fn list(bucket: &str, admin: &AdminArgs) -> Result<()> {
    show(
        admin,
        &format!("buckets/{bucket}/nas"),
        |volumes: &Vec<NasVolume>| {
            let row = |one: &NasVolume| {
                let mode = if one.attached {
                    "attached"
                } else {
                    "read-only"
                };
                vec![
                    one.volume.to_string(),
                    mode.to_owned(),
                    one.epoch.to_string(),
                    one.user.clone(),
                ]
            };
            let titles = ["VOLUME", "MODE", "EPOCH", "USER"]
                .map(str::to_owned)
                .to_vec();
            table(
                &std::iter::once(titles)
                    .chain(volumes.iter().map(row))
                    .collect::<Vec<_>>(),
            )
        },
    )
    .await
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

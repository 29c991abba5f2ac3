//! `enfilade nas restore`.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use enfilade_admin::model::nas::NasVolume;
use enfilade_nas::Restored;
use enfilade_placement::units::ByteSize;
use tokio::task::block_in_place;

use super::VolumeArgs;
use super::clients::{DEADLINE, connect};
use super::setup::{Setup, lock, revoke};
use crate::commands::{client, print};
use crate::render::printable;

impl Setup<'_> {
    async fn restore(&self, path: &Path) -> Result<Restored> {
        let (folder, bucket) = (lock(path)?, self.bucket);
        let kept = folder.config()?;
        ensure!(
            kept.as_ref()
                .map_or(folder.is_empty()?, |kept| kept.restoring
                    && kept.bucket == bucket),
            "cannot restore into {}: it is not empty; choose an empty folder",
            folder.path().display()
        );
        let volumes = self.volumes().await?;
        let is_own = |one: &NasVolume| kept.as_ref().is_some_and(|kept| kept.user == one.user);
        if !volumes.iter().any(is_own) {
            self.check_consent().await?;
        }
        let mut config = self
            .describe(kept.as_ref(), &self.access().await?.account, false)
            .await?;
        let found = async {
            let cluster = self.reach(&mut config).await?;
            let marker = block_in_place(|| cluster.marker())?;
            marker.with_context(|| {
                format!("bucket {bucket} has no volume to restore: use `enfilade nas init`")
            })
        };
        let found = found.await;
        if found.is_err() {
            let _ = revoke(self.client, &config.user).await;
        }
        let (marker, volumes) = (found?, self.volumes().await?);
        let epochs = volumes
            .iter()
            .filter(|one| one.attached)
            .map(|one| one.epoch);
        config.epoch = epochs.fold(marker.epoch, u32::max) + 1;
        (config.id, config.restoring) = (marker.volume, true);
        folder.save(&config)?;
        self.register(&config).await?;
        let cluster = connect(&config, DEADLINE)?;
        let restored = block_in_place(|| {
            cluster.write_marker(config.epoch, Some(&marker))?;
            enfilade_nas::restore(&folder, &cluster)
        })?;
        config.restoring = false;
        folder.save(&config)?;
        Ok(restored)
    }
}

pub(super) async fn run(args: &VolumeArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let restored = args.setup(&client).restore(&args.backing).await?;
    print(&args.admin, &restored, || {
        let source = restored.catalog_ms.map_or("no catalog".to_owned(), |ms| {
            let time = UNIX_EPOCH + Duration::from_millis(ms);
            format!("the catalog of {}", humantime::format_rfc3339_seconds(time))
        });
        let files = restored.files;
        let size = ByteSize::bytes(restored.bytes);
        let later = restored.later_uploads;
        let mut text =
            format!("Restored {files} files ({size}) from {source} and {later} later uploads.\n");
        for (label, lines) in [
            ("never uploaded", &restored.never_uploaded),
            ("older content", &restored.outdated),
            ("closed to others", &restored.closed),
            ("warning", &restored.warnings),
        ] {
            for line in lines {
                let _ = writeln!(text, "{label}: {}", printable(line));
            }
        }
        format!(
            "{text}The former server is fenced. Next:\n{}  enfilade nas check MOUNTPOINT\n",
            args.next_step()
        )
    })
}

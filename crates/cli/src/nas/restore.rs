//! `enfilade nas restore` and `enfilade nas promote`.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use enfilade_admin::model::nas::NasVolume;
use enfilade_nas::{Config, Folder, Restored};
use enfilade_placement::units::ByteSize;
use tokio::task::block_in_place;

use super::VolumeArgs;
use super::clients::{DEADLINE, connect};
use super::setup::{Setup, lock, remove, revoke};
use crate::commands::{client, print};
use crate::render::printable;

impl Setup<'_> {
    fn check_folder(&self, folder: &Folder, kept: Option<&Config>, promotes: bool) -> Result<()> {
        let name = folder.path().display();
        let own = kept.filter(|kept| kept.bucket == self.bucket);
        if promotes {
            ensure!(
                own.is_some_and(|kept| kept.read_only || kept.restoring && kept.follows),
                "cannot promote {name}: it is no read-only volume of bucket {}. Make one with \
                 `enfilade nas init --follow`, or use `enfilade nas restore`",
                self.bucket
            );
            ensure!(
                !folder.is_copy()?,
                "cannot promote {name}: it is a copy; run `enfilade nas init --follow` on it first"
            );
        } else {
            ensure!(
                own.map_or(kept.is_none() && folder.is_empty()?, |kept| kept.restoring),
                "cannot restore into {name}: it is not empty; choose an empty folder, or use \
                 `enfilade nas promote` for a follower"
            );
        }
        Ok(())
    }

    async fn restore(&self, path: &Path, promotes: bool) -> Result<Restored> {
        let (folder, bucket) = (lock(path)?, self.bucket);
        let kept = folder.config()?;
        self.check_folder(&folder, kept.as_ref(), promotes)?;
        // A follower keeps its key until it is sure to become the writer.
        let resumed = kept.as_ref().filter(|kept| kept.restoring);
        let is_own = |one: &NasVolume| resumed.is_some_and(|kept| kept.user == one.user);
        if !self.volumes().await?.iter().any(is_own) {
            self.check_consent().await?;
        }
        let account = self.access().await?.account;
        let mut config = self.describe(resumed, &account, false).await?;
        let found = async {
            let cluster = self.reach(&mut config).await?;
            let marker = block_in_place(|| cluster.marker())?.with_context(|| {
                format!("bucket {bucket} has no volume to restore: use `enfilade nas init`")
            })?;
            anyhow::Ok((marker, block_in_place(|| cluster.catalog_epoch())?))
        };
        let found = found.await;
        if found.is_err() {
            let _ = revoke(self.client, &config.user).await;
        }
        let ((marker, catalog_epoch), volumes) = (found?, self.volumes().await?);
        let attached = volumes.iter().filter(|one| one.attached);
        let epochs = attached.map(|one| one.epoch).chain([catalog_epoch]);
        config.epoch = epochs.fold(marker.epoch, u32::max) + 1;
        (config.id, config.restoring, config.follows) = (marker.volume, true, promotes);
        folder.save(&config)?;
        if let Some(follower) = kept.filter(|kept| kept.read_only) {
            let _ = remove(self.client, bucket, follower.id).await;
            revoke(self.client, &follower.user).await?;
        }
        self.register(&config).await?;
        let cluster = connect(&config, DEADLINE)?;
        let mut restored = block_in_place(|| {
            cluster.write_marker(config.epoch, Some(&marker))?;
            match promotes {
                true => enfilade_nas::promote(&folder, &cluster),
                false => enfilade_nas::restore(&folder, &cluster),
            }
        })?;
        restored.unfenced |= marker.is_replica;
        (config.restoring, config.follows) = (false, false);
        folder.save(&config)?;
        Ok(restored)
    }
}

const UNFENCED: &str = "NOT FENCED: the former writer is at the site that replicates to this \
    bucket, and may still accept changes. Stop its mount, and remove that site's replication rule \
    for the bucket.";

pub(super) async fn run(args: &VolumeArgs, promotes: bool) -> Result<()> {
    let client = client(&args.admin)?;
    let restored = args.setup(&client).restore(&args.backing, promotes).await?;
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
            ("only at this site", &restored.stranded),
            ("warning", &restored.warnings),
        ] {
            for line in lines {
                let _ = writeln!(text, "{label}: {}", printable(line));
            }
        }
        let fence = match restored.unfenced {
            true => UNFENCED,
            false => "The former server is fenced.",
        };
        format!(
            "{text}{fence}\nNext:\n{}  enfilade nas check MOUNTPOINT\n",
            args.next_step()
        )
    })
}

use std::os::unix::fs::PermissionsExt as _;

use async_trait::async_trait;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::restore::{ExportHead, ExportPart, ExportQuery};
use enfilade_meta::testing::TestClock;
use enfilade_placement::PartitionId;

use super::*;

const CLUSTER: ClusterId = ClusterId::new(7);

/// A cluster without rows, in an incarnation.
struct Empty(u32);

#[async_trait]
impl backup::Source for Empty {
    async fn part(&self, query: ExportQuery) -> Result<ExportPart, MetadataError> {
        let head = ExportHead {
            cluster: CLUSTER,
            incarnation: Incarnation::new(self.0),
            group: query.at.map_or(PartitionId::ROOT, |_| PartitionId::new(1)),
            start: RowPrefix::default(),
            end: None,
        };
        Ok(match query.part {
            0 => ExportPart::Begin(head),
            _ => ExportPart::End,
        })
    }
}

/// Writes a backup that began at `ms` to a drive.
async fn take(drive: &Path, ms: u64, incarnation: u32) -> Backup {
    let env = TestClock::at(ms).env(1);
    let folder = drive.join(BACKUPS).join(format!("{PREFIX}{ms}"));
    let manifest = backup::write(&Empty(incarnation), &folder, &env).await;
    let manifest = manifest.unwrap();
    Backup { folder, manifest }
}

fn times(drives: &[PathBuf]) -> Vec<u64> {
    let found = list(drives, CLUSTER).into_iter();
    found.map(|backup| backup.manifest.begun_ms).collect()
}

#[tokio::test(start_paused = true)]
async fn complete_backups_of_the_cluster_are_listed_newest_first_and_are_secret() {
    let root = tempfile::tempdir().unwrap();
    let drives = ["a", "b", "absent"].map(|name| root.path().join(name));
    let first = take(&drives[0], 900, 1).await;
    take(&drives[1], 1000, 1).await;
    let unverified = take(&drives[0], 2000, 1).await.folder;
    fs::rename(&unverified, unverified.with_file_name(PARTIAL)).unwrap();
    fs::remove_file(take(&drives[1], 3000, 1).await.folder.join("manifest")).unwrap();
    assert_eq!(times(&drives), [1000, 900]);
    assert!(list(&drives, ClusterId::new(8)).is_empty());
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&first.folder), 0o700);
    assert_eq!(mode(&first.folder.join("root")), 0o600);
}

#[tokio::test(start_paused = true)]
async fn rotation_keeps_the_new_backup_the_newest_others_and_the_operators_folders() {
    let root = tempfile::tempdir().unwrap();
    let drives = [root.path().to_owned()];
    let stores = [root.path().join(BACKUPS)];
    for (ms, incarnation) in [(10, 1), (30, 2), (40, 2)] {
        take(&drives[0], ms, incarnation).await;
    }
    let damaged = take(&drives[0], 50, 2).await.folder;
    fs::write(damaged.join("manifest"), b"rot").unwrap();
    fs::create_dir(stores[0].join("backup-mine")).unwrap();
    let newer = take(&drives[0], 60, 2).await.folder;
    fs::write(newer.join("manifest"), b"ENFBKUP\n\0\0\0\x09").unwrap();
    // The clock was set back.
    let new = take(&drives[0], 20, 2).await;
    let retention = |keep, before: Option<u32>| Retention {
        keep,
        keep_before: before.map(Incarnation::new),
    };
    rotate(&stores, &new, retention(2, Some(2))).unwrap();
    assert_eq!(times(&drives), [40, 20, 10]);
    rotate(&stores, &new, retention(1, None)).unwrap();
    assert_eq!(times(&drives), [20]);
    let left = [new.folder, newer, stores[0].join("backup-mine")];
    assert_eq!(FileDrive::folders(&stores[0]), left);
}

#[tokio::test(start_paused = true)]
async fn backups_are_ordered_and_rotated_as_they_were_taken_whatever_the_clock_showed() {
    let root = tempfile::tempdir().unwrap();
    let drives = ["a", "b"].map(|name| root.path().join(name));
    let stores = stores_of(&drives);
    let retention = Retention {
        keep: 2,
        keep_before: None,
    };
    let mut taken = Vec::new();
    for (turn, ms) in [1000, 9_000_000, 2000, 5, 3000].into_iter().enumerate() {
        let mut new = take(&root.path().join("elsewhere"), ms, 1).await;
        let folder = stores[turn % 2].join(name(&new.manifest, &stores));
        fs::create_dir_all(&stores[turn % 2]).unwrap();
        fs::rename(&new.folder, &folder).unwrap();
        new.folder = folder;
        rotate(&stores, &new, retention).unwrap();
        taken.insert(0, ms);
        taken.truncate(2);
        assert_eq!(times(&drives), taken);
    }
}

#[tokio::test(start_paused = true)]
async fn the_recovery_steps_name_the_newest_backup_that_verifies() {
    let root = tempfile::tempdir().unwrap();
    let drives = [root.path().to_owned()];
    let steps = || {
        let target = ("--data", Path::new("it's here"));
        with_restore_steps(anyhow!("the cause"), &drives, CLUSTER, target).to_string()
    };
    assert!(steps().contains("no intact backup"), "{}", steps());
    let intact = take(&drives[0], 10, 1).await.folder;
    fs::write(take(&drives[0], 20, 1).await.folder.join("root"), b"rot").unwrap();
    let command = format!(
        r"enfilade meta restore {} --data 'it'\''s here' --replace {CLUSTER}",
        intact.display()
    );
    let text = steps();
    assert!(
        text.starts_with("the cause\n") && text.contains(&command),
        "{text}"
    );
}

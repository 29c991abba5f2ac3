//! Restores from saved changes, in which the nodes load the partitions (PROTOCOLS 9).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::backup::changes::{Chain, Kind};
use enfilade_meta::env::Env;
use enfilade_meta::testing::{check, until};
use enfilade_placement::{BucketId, DriveId, EnclosureId, PartitionId};
use tempfile::TempDir;

use super::backup::{bytes, key, write_all};
use super::harness::{Cluster, bucket, get, put};
use super::replicas::view;
use super::splits::split;
use crate::backup::verdict::{self, Completeness, Evidence, Report, Verdict};
use crate::backup::{
    BackupError, BasePolicy, Basis, ChainDrive, Places, Recorder, Round, Survey, lacking, load,
    submit, write,
};

mod set_back;

const ROUND: Round = Round {
    copies: 1,
    is_last: false,
};

/// A drive for each replica, and its recorder.
struct Drives {
    folder: TempDir,
    recorders: Vec<(u32, Arc<Recorder>)>,
    interval: Duration,
}

impl Drives {
    fn of(cluster: &Cluster) -> Self {
        let (folder, recorders) = (TempDir::new().unwrap(), Vec::new());
        let mut drives = Self {
            folder,
            recorders,
            interval: Duration::from_secs(3600),
        };
        drives.restart(cluster);
        drives
    }

    fn restart(&mut self, cluster: &Cluster) {
        let start = |(id, service): (u32, &crate::server::MetadataService)| {
            (
                id,
                Arc::new(Recorder::new(service.clone(), EnclosureId::new(id))),
            )
        };
        self.recorders = cluster.services().map(start).collect();
    }

    fn backups(&self, id: u32) -> PathBuf {
        self.folder.path().join(format!("{id}/meta-backups"))
    }

    /// One round on every node, with new bases where they are missing if `bases` is set.
    async fn save(&self, cluster: &Cluster, bases: bool) -> bool {
        self.try_save(cluster, bases).await.unwrap()
    }

    async fn try_save(&self, cluster: &Cluster, bases: bool) -> Result<bool, BackupError> {
        let (mut is_whole, view) = (true, view(&cluster.client()).await);
        for (id, recorder) in self.recorders.clone() {
            let drives = [ChainDrive {
                id: DriveId::new(id.into()),
                folder: self.backups(id),
                space: u64::MAX,
                is_tight: false,
            }];
            let (view, interval) = (view.clone(), self.interval);
            let round = move || {
                if bases {
                    recorder.save_changes(&drives, ROUND)?;
                    let policy = BasePolicy {
                        interval,
                        history: interval,
                    };
                    recorder.save_bases((&drives, &view), (policy, true), &|| true)?;
                }
                recorder.save_changes(&drives, ROUND)
            };
            is_whole &= tokio::task::spawn_blocking(round).await.unwrap()?;
        }
        Ok(is_whole)
    }

    /// The request for the changes up to a time, as node 1 sees it.
    fn newest(&self, cluster: &Cluster, until_ms: u64) -> Places {
        Places {
            cluster: cluster.service(1).peers().identity().cluster,
            drives: vec![self.backups(1)],
            until_ms: Some(until_ms).filter(|ms| *ms < u64::MAX),
            ..Places::default()
        }
    }

    /// Loses all replicas, and restores.
    async fn restore(&mut self, cluster: &mut Cluster, places: Places) -> Verdict {
        let ids = Vec::from_iter(cluster.services().map(|(id, _)| id));
        self.recorders.clear();
        for id in &ids {
            cluster.kill(*id).await;
            cluster.wipe(*id).await;
        }
        let root = Survey::open(places.clone()).root().unwrap().clone();
        let basis = Basis {
            incarnation: root.state.incarnation,
            revision: root.state.revision,
            buckets: &root.view.as_ref().unwrap().buckets,
            scratch: self.folder.path(),
        };
        let (mut sources, mut reports) = (BTreeMap::new(), Vec::new());
        for id in &ids {
            let drives = vec![self.backups(*id)];
            let survey = Survey::open(Places {
                drives,
                ..places.clone()
            });
            let found = survey.partitions(Some(basis)).unwrap();
            reports.push(Report {
                enclosure: EnclosureId::new(*id),
                states: found
                    .iter()
                    .chain(&survey.roots)
                    .map(|one| one.state.clone())
                    .collect(),
                ..Report::default()
            });
            sources.insert(*id, found);
        }
        let verdict = verdict::judge(Evidence {
            request: places.request(),
            root: &root.state,
            loads: None,
            reports: &reports,
            drives: &[].into(),
            blobs: &[].into(),
        });
        root.restore_root(&cluster.next_life(1), &places, verdict.root_ms)
            .unwrap();
        cluster.configure();
        for id in &ids {
            cluster.revive(*id).await;
        }
        let client = cluster.client();
        let loading = until("root responds", async || client.loading().await)
            .await
            .unwrap();
        let plan = (&verdict.loads[..], verdict.holds_ms);
        until("the plan is in", async || {
            submit(cluster.service(1), plan, &loading.awaited).await
        })
        .await;
        let known = view(&client).await;
        for (id, service) in cluster.services() {
            until("a node has loaded", async || {
                load(service, &loading, &sources[&id]).await
            })
            .await;
            assert!(lacking(service, &known).is_empty());
        }
        verdict
    }
}

async fn start(replicas: u32) -> (Cluster, BucketId) {
    let cluster = Cluster::start(replicas).await;
    for id in 1..=replicas {
        cluster.enter(id).await;
    }
    let bucket = bucket(&*cluster.client(), "bucket").await;
    (cluster, bucket)
}

/// Checks that exactly the first `count` keys exist.
async fn has_first(cluster: &Cluster, bucket: BucketId, count: u32) {
    let client = cluster.client();
    for number in 0..count + 10 {
        let expected = (number < count).then(|| bytes(number));
        assert_eq!(
            get(&*client, bucket, &key(number)).await,
            expected,
            "{number}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn every_saved_write_is_restored_also_in_the_children_of_splits_without_a_base() {
    let (mut cluster, bucket) = start(3).await;
    let (mut drives, client) = (Drives::of(&cluster), cluster.client());
    write_all(&client, bucket, 0..30).await;
    assert!(!drives.save(&cluster, false).await, "there is no base yet");
    until("all is saved", async || {
        check(drives.save(&cluster, true).await, |is| *is)
    })
    .await;
    write_all(&client, bucket, 30..60).await;
    split(&cluster, &client, bucket, &key(20)).await;
    drives.restart(&cluster);
    drives.save(&cluster, false).await;
    split(&cluster, &client, bucket, &key(50)).await;
    write_all(&client, bucket, 60..90).await;
    assert!(!drives.save(&cluster, false).await);
    drives.save(&cluster, false).await;
    write_all(&client, bucket, 90..95).await;
    let root = drives.newest(&cluster, u64::MAX);
    assert_eq!(drives.restore(&mut cluster, root).await.losses, []);
    has_first(&cluster, bucket, 90).await;
    assert_eq!(view(&cluster.client()).await.partitions.len(), 3);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_store_with_objects_of_a_bucket_that_the_root_state_lacks_only_proves_its_writes() {
    let (mut cluster, bucket) = start(1).await;
    write_all(&cluster.client(), bucket, 0..3).await;
    let (known, scratch) = (view(&cluster.client()).await, TempDir::new().unwrap());
    cluster.kill(1).await;
    cluster.rest(1).await;
    let survey = Survey::open(Places {
        cluster: known.cluster,
        stores: vec![cluster.folder(1).join("db")],
        ..Places::default()
    });
    for buckets in [known.buckets.clone(), BTreeMap::new()] {
        let basis = Basis {
            incarnation: known.incarnation,
            revision: u64::MAX - 1,
            buckets: &buckets,
            scratch: scratch.path(),
        };
        let sources = survey.partitions(Some(basis)).unwrap();
        assert!(!sources.is_empty());
        let is_loadable = sources.iter().any(|one| one.state.is_loadable);
        assert_eq!(is_loadable, !buckets.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_round_reports_the_revision_that_a_restore_of_its_root_state_has() {
    let (cluster, _) = start(1).await;
    let drives = Drives::of(&cluster);
    let before = view(&cluster.client()).await.revision;
    assert!(drives.save(&cluster, true).await);
    let survey = Survey::open(drives.newest(&cluster, u64::MAX));
    let restored = survey.root().unwrap().state.revision;
    let round = drives.recorders[0].1.revisions();
    assert!([before, round.needed, round.saved, restored].is_sorted());
    drop(drives);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restore_stops_at_the_given_time_and_at_a_torn_end() {
    for tears in [false, true] {
        let (mut cluster, bucket) = start(1).await;
        let (mut drives, client) = (Drives::of(&cluster), cluster.client());
        drives.save(&cluster, true).await;
        write_all(&client, bucket, 0..10).await;
        drives.save(&cluster, false).await;
        drives.save(&cluster, false).await;
        let clock = Arc::clone(&cluster.service(1).env().clock);
        let time = clock.wall_ms();
        until("the clock has moved", async || {
            check(clock.wall_ms(), |now| *now > time)
        })
        .await;
        write_all(&client, bucket, 10..20).await;
        drives.save(&cluster, false).await;
        if tears {
            let mut chains = Chain::find(&drives.backups(1), 0).into_iter();
            let chain = chains.find(|one| one.group != PartitionId::ROOT).unwrap();
            let last = chain
                .files()
                .into_iter()
                .rfind(|(_, kind)| *kind != Kind::Base);
            let path = chain.path(last.unwrap());
            let bytes = std::fs::read(&path).unwrap();
            std::fs::write(path, &bytes[..bytes.len() - 1]).unwrap();
        }
        let root = drives.newest(&cluster, if tears { u64::MAX } else { time });
        let verdict = drives.restore(&mut cluster, root).await;
        assert_eq!(verdict.completeness == Completeness::Incomplete, tears);
        has_first(&cluster, bucket, 10).await;
        let recovery = view(&cluster.client()).await.recovery.unwrap();
        assert!(recovery.backup_ms <= time, "the loss is not reported");
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_chain_with_a_damaged_or_missing_file_starts_again() {
    for (kind, removes) in [
        (Kind::Base, false),
        (Kind::Start, false),
        (Kind::Start, true),
    ] {
        let (mut cluster, bucket) = start(1).await;
        let (mut drives, client) = (Drives::of(&cluster), cluster.client());
        drives.interval = Duration::ZERO;
        write_all(&client, bucket, 0..10).await;
        until("all is saved", async || drives.save(&cluster, true).await).await;
        write_all(&client, bucket, 10..20).await;
        assert!(drives.save(&cluster, true).await, "intact chains stay");
        let mut chains = Chain::find(&drives.backups(1), 0).into_iter();
        let chain = chains.find(|one| one.group != PartitionId::ROOT).unwrap();
        let is_hit = |file: &(u64, Kind)| (file.1 == Kind::Base) == (kind == Kind::Base);
        for file in chain.files().into_iter().filter(is_hit) {
            let mut bytes = std::fs::read(chain.path(file)).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            match removes {
                true => std::fs::remove_file(chain.path(file)).unwrap(),
                false => std::fs::write(chain.path(file), bytes).unwrap(),
            }
        }
        assert!(drives.try_save(&cluster, true).await.is_err(), "{kind:?}");
        write_all(&client, bucket, 20..30).await;
        assert!(!drives.save(&cluster, false).await || removes, "{kind:?}");
        until("all is saved", async || drives.save(&cluster, true).await).await;
        drives.save(&cluster, false).await;
        let root = drives.newest(&cluster, u64::MAX);
        drives.restore(&mut cluster, root).await;
        has_first(&cluster, bucket, 30).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_partitions_of_a_full_backup_are_spread_over_the_nodes() {
    let (mut cluster, bucket) = start(3).await;
    let (mut drives, client) = (Drives::of(&cluster), cluster.client());
    write_all(&client, bucket, 0..30).await;
    for at in [10, 20] {
        split(&cluster, &client, bucket, &key(at)).await;
    }
    let folder = drives.folder.path().join("backup");
    write(&*client, &folder, &Env::real()).await.unwrap();
    let places = Places {
        named: Some(folder),
        ..drives.newest(&cluster, u64::MAX)
    };
    assert_eq!(drives.restore(&mut cluster, places).await.losses, []);
    assert!(cluster.services().all(|(_, service)| {
        (service.groups().all().iter()).any(|group| group.id != PartitionId::ROOT)
    }));
    has_first(&cluster, bucket, 30).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_range_without_its_files_is_named_and_sets_no_neighbour_back() {
    // With the parent's older states the range keeps its first keys, and without them it is empty.
    for has_history in [true, false] {
        let (mut cluster, bucket) = start(1).await;
        let (mut drives, client) = (Drives::of(&cluster), cluster.client());
        write_all(&client, bucket, 0..20).await;
        if has_history {
            until("all is saved", async || drives.save(&cluster, true).await).await;
        }
        split(&cluster, &client, bucket, &key(10)).await;
        put(&*client, bucket, "0", 99, bytes(99))
            .await
            .unwrap()
            .unwrap();
        write_all(&client, bucket, 20..30).await;
        until("all is saved", async || drives.save(&cluster, true).await).await;
        let chains = Chain::find(&drives.backups(1), 0).into_iter();
        let child = chains.max_by_key(|chain| chain.group).unwrap();
        std::fs::remove_dir_all(child.folder).unwrap();
        let places = drives.newest(&cluster, u64::MAX);
        let verdict = drives.restore(&mut cluster, places).await;
        let [loss] = &verdict.losses[..] else {
            panic!("{verdict:?}")
        };
        assert_eq!(loss.range.start.parts(), Some((bucket, key(10))));
        has_first(&cluster, bucket, if has_history { 20 } else { 10 }).await;
        assert_eq!(get(&*cluster.client(), bucket, "0").await, Some(bytes(99)));
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_backup_serves_where_it_is_newer_than_the_saved_changes() {
    let (mut cluster, bucket) = start(1).await;
    let (mut drives, client) = (Drives::of(&cluster), cluster.client());
    until("all is saved", async || drives.save(&cluster, true).await).await;
    write_all(&client, bucket, 0..10).await;
    let folder = drives.backups(1).join("backup-1");
    write(&*client, &folder, &Env::real()).await.unwrap();
    let places = drives.newest(&cluster, u64::MAX);
    assert_eq!(drives.restore(&mut cluster, places).await.losses, []);
    has_first(&cluster, bucket, 10).await;
    cluster.stop().await;
}

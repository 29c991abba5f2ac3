//! Backups of a small cluster in memory.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_meta::api::command::{
    Conditions, GroupTime, KeyOp, NewObject, PartitionCommand, PartitionEnvelope,
};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::key::{ObjectKey, RowPrefix};
use enfilade_meta::api::record::{Attributes, Blob, Place};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::restore::{ExportHead, ExportPart, ExportQuery};
use enfilade_meta::api::root::{Addresses, BootstrapParams, Partition, RootCommand, RootEnvelope};
use enfilade_meta::env::Env;
use enfilade_meta::rows::{MemoryRows, Rows, Table, Txn};
use enfilade_meta::testing::TestClock;
use enfilade_meta::{partition, root};
use enfilade_placement::{
    BlobId, BucketId, ChainId, ClusterId, DriveId, EnclosureId, Epoch, Generation, Incarnation,
    IntentId, PartitionId, Profile, RequestId, Stamp,
};
use tempfile::TempDir;

use super::restore::fill;
use super::{BackupError, Manifest, Source, Target, manifest, path_of, verify, write};
use crate::raft::memory::MemoryStore;
use crate::raft::store::StateStore;

const CLUSTER: ClusterId = ClusterId::new(5);
const FIRST: PartitionId = PartitionId::new(1);
const SECOND: PartitionId = PartitionId::new(2);
/// The bucket that is there when the root group is read.
const KEPT: BucketId = BucketId::new(1);
/// One that was deleted after its partition was read.
const GONE: BucketId = BucketId::new(9);

/// Rows of a root group and of two partitions, which share the keys of a bucket.
pub(crate) struct Sample {
    rows: MemoryRows,
}

fn partitions() -> [Partition; 2] {
    let middle = RowPrefix::of_keys_from(KEPT, "m");
    let partition = |id, start: &RowPrefix, end: Option<&RowPrefix>| Partition {
        id,
        epoch: Epoch::new(3),
        start: start.clone(),
        end: end.cloned(),
        replicas: vec![EnclosureId::new(1)],
        change: IntentId::new(0),
    };
    [
        partition(FIRST, &RowPrefix::default(), Some(&middle)),
        partition(SECOND, &middle, None),
    ]
}

fn put(bucket: BucketId, key: &str, id: u128) -> PartitionCommand {
    let blob = Blob {
        id: BlobId::new(id),
        len: 5,
        crc64: 0,
        place: Place::Inline,
    };
    let object = NewObject {
        etag: "etag".to_owned(),
        modified_ms: 1,
        attributes: Attributes::default(),
        checksum: None,
        blob,
        inline: Bytes::from_static(b"bytes"),
    };
    PartitionCommand::Key {
        bucket,
        revision: 1,
        key: key.to_owned(),
        op: KeyOp::Put {
            object,
            conditions: Conditions::default(),
        },
    }
}

impl Sample {
    pub(crate) fn new() -> Self {
        let mut sample = Self {
            rows: MemoryRows::default(),
        };
        let enclosure = EnclosureId::new(1);
        sample.root(RootCommand::Init(BootstrapParams {
            cluster: CLUSTER,
            profile: Profile::new(2, 1).unwrap(),
            volume_target: 1 << 30,
            open_volumes: 1,
            replicas: vec![enclosure],
        }));
        sample.root(RootCommand::JoinEnclosure {
            id: Some(enclosure),
            chain: ChainId::new(1),
            addresses: Addresses::default(),
        });
        let drives = [1, 2, 3].map(DriveId::new);
        for drive in drives {
            sample.root(RootCommand::AttachDrive {
                drive,
                enclosure,
                slot: 0,
                capacity: 1 << 40,
                generation: Generation::new(0),
            });
        }
        sample.root(RootCommand::OpenVolume {
            profile: Profile::new(2, 1).unwrap(),
            members: drives.map(Some).to_vec(),
            violation: false,
        });
        sample.root(RootCommand::CreateBucket {
            name: "kept".to_owned(),
            owner: "owner".to_owned(),
            created_ms: 1,
        });
        for partition in partitions() {
            let mut txn = Txn::new(&sample.rows);
            partition::create(&mut txn, &partition).unwrap();
            let writes = txn.into_writes();
            sample.rows.commit(writes);
        }
        sample.partition(FIRST, put(KEPT, "a", 1));
        sample.partition(SECOND, put(KEPT, "z", 2));
        sample.partition(SECOND, put(GONE, "key", 3));
        sample
    }

    fn root(&mut self, command: RootCommand) {
        let request = RequestId::new(100 + self.rows.len(Table::Root) as u128);
        let envelope = RootEnvelope {
            request,
            deadline: GroupTime(1000),
            command,
        };
        let mut txn = Txn::new(&self.rows);
        root::apply(&mut txn, &envelope).unwrap().unwrap();
        let writes = txn.into_writes();
        self.rows.commit(writes);
    }

    fn partition(&mut self, group: PartitionId, command: PartitionCommand) {
        let envelope = PartitionEnvelope {
            request: RequestId::new(100 + self.rows.len(Table::Side) as u128),
            deadline: GroupTime(1000),
            epoch: Epoch::new(3),
            command,
        };
        let mut txn = Txn::new(&self.rows);
        let outcome = partition::apply(&mut txn, group, &envelope).unwrap();
        outcome.unwrap();
        let writes = txn.into_writes();
        self.rows.commit(writes);
    }

    fn parts(&self, at: Option<&RowPrefix>) -> Vec<ExportPart> {
        let partition = partitions().into_iter().find(|one| Some(&one.start) == at);
        let group = partition.as_ref().map_or(PartitionId::ROOT, |one| one.id);
        let start = partition.as_ref().map(|one| one.start.clone());
        let head = ExportHead {
            cluster: CLUSTER,
            incarnation: Incarnation::new(1),
            group,
            start: start.unwrap_or_default(),
            end: partition.and_then(|one| one.end),
        };
        let mut parts = vec![ExportPart::Begin(head.clone())];
        for (index, table) in (0..).zip(Table::ALL) {
            let number = group.get().to_be_bytes();
            let ours = |key: &[u8]| match (group, table) {
                (PartitionId::ROOT, Table::Root) => true,
                (PartitionId::ROOT, _) | (_, Table::Root) => false,
                (_, Table::Side) => key.starts_with(&number),
                _ => {
                    let before_end = head.end.as_ref().is_none_or(|end| key < end.as_bytes());
                    key >= head.start.as_bytes() && before_end
                }
            };
            let mut rows = Vec::new();
            self.rows
                .scan(table, &[], None, &mut |key, value| {
                    if ours(key) {
                        rows.push((key.to_vec(), value.to_vec()));
                    }
                    ControlFlow::Continue(())
                })
                .unwrap();
            if !rows.is_empty() {
                parts.push(ExportPart::Rows { table: index, rows });
            }
        }
        parts.push(ExportPart::End);
        parts
    }
}

#[async_trait]
impl Source for Sample {
    async fn part(&self, query: ExportQuery) -> Result<ExportPart, MetadataError> {
        let parts = self.parts(query.at.as_ref());
        let part = parts.get(usize::try_from(query.part).unwrap()).cloned();
        part.ok_or_else(|| MetadataError::Invalid("there are no more".to_owned()))
    }
}

/// A backup of the sample.
pub(crate) async fn backup() -> (TempDir, PathBuf, Manifest) {
    let dir = TempDir::new().unwrap();
    let folder = dir.path().join("backup");
    let env = TestClock::at(1_700_000_000_000).env(1);
    let manifest = write(&Sample::new(), &folder, &env).await.unwrap();
    (dir, folder, manifest)
}

/// Its files, in order.
pub(crate) fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

#[tokio::test(start_paused = true)]
async fn a_backup_reads_back_and_a_folder_that_is_used_is_refused() {
    let (_dir, folder, manifest) = backup().await;
    assert_eq!(verify(&folder).unwrap(), manifest);
    let groups: Vec<PartitionId> = manifest.files.iter().map(|file| file.head.group).collect();
    assert_eq!(groups, [FIRST, SECOND, PartitionId::ROOT]);
    let again = write(&Sample::new(), &folder, &Env::seeded(1)).await;
    assert!(matches!(again, Err(BackupError::NotEmpty(_))));
    fs::remove_file(folder.join("manifest")).unwrap();
    assert!(matches!(verify(&folder), Err(BackupError::None(_))));
}

#[tokio::test(start_paused = true)]
async fn whatever_is_cut_off_changed_or_exchanged_is_refused_with_the_file() {
    let (_dir, folder, _) = backup().await;
    for file in files(&folder) {
        let whole = fs::read(&file).unwrap();
        let refused = |bytes: &[u8], what: String| {
            fs::write(&file, bytes).unwrap();
            match verify(&folder) {
                Err(BackupError::Damaged { path, .. } | BackupError::Newer { path, .. }) => {
                    assert_eq!(path, file, "{what}");
                }
                other => panic!("{what} of {}: {other:?}", file.display()),
            }
        };
        for len in 0..whole.len() {
            refused(&whole[..len], format!("{len} bytes"));
        }
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << (at % 8);
            refused(&bytes, format!("bit {} of byte {at}", at % 8));
        }
        refused(&[&whole[..], &[0]].concat(), "a byte more".to_owned());
        fs::write(&file, &whole).unwrap();
    }
    // Each is whole, but in the place of the other.
    let [one, two] = [FIRST, SECOND].map(|group| path_of(&folder, group));
    fs::copy(&one, &two).unwrap();
    assert!(matches!(verify(&folder), Err(BackupError::Damaged { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_newer_version_is_refused_by_its_number() {
    let (_dir, folder, _) = backup().await;
    for file in files(&folder) {
        let whole = fs::read(&file).unwrap();
        let mut newer = whole.clone();
        newer[8..12].copy_from_slice(&7u32.to_be_bytes());
        fs::write(&file, &newer).unwrap();
        let error = verify(&folder).unwrap_err();
        assert!(
            matches!(error, BackupError::Newer { version: 7, .. }),
            "{error}"
        );
        assert!(error.to_string().contains("use the release that wrote it"));
        fs::write(&file, &whole).unwrap();
    }
}

/// PROTOCOLS 4 and 9.
#[tokio::test(start_paused = true)]
async fn a_restored_state_is_sound_recovers_and_gives_nothing_out_twice() {
    let (dir, folder, _) = backup().await;
    let before = root::read::view(&Sample::new().rows).unwrap();
    let store = MemoryStore::default();
    let target = |incarnation| Target {
        folder: dir.path().join("meta"),
        enclosure: EnclosureId::new(1),
        address: String::new(),
        incarnation: Incarnation::new(incarnation),
    };
    let manifest = manifest(&folder).unwrap();
    let lived = fill(&MemoryStore::default(), &folder, &manifest, &target(1));
    assert!(matches!(lived, Err(BackupError::Unfit(_))));
    let elsewhere = Target {
        enclosure: EnclosureId::new(4),
        ..target(2)
    };
    let elsewhere = fill(&MemoryStore::default(), &folder, &manifest, &elsewhere);
    assert!(matches!(elsewhere, Err(BackupError::Unfit(_))));
    let restored = fill(&store, &folder, &manifest, &target(2)).unwrap();
    assert_eq!((restored.cluster, restored.partitions), (CLUSTER, 2));
    store
        .read(&mut |rows| {
            assert_eq!(root::check::check(rows).unwrap(), Vec::<String>::new());
            let view = root::read::view(rows).unwrap();
            assert!(view.is_recovering() && view.revision > before.revision);
            assert_eq!(view.incarnation, Incarnation::new(2));
            assert_eq!(view.buckets, before.buckets);
            assert!(view.volumes.is_empty() && view.sealed_volumes == 1);
            let volume = root::read::all_volumes(rows, None, 10).unwrap().remove(0);
            let old = before.volumes.values().next().unwrap();
            assert!(volume.epoch > old.epoch && volume.members == old.members);
            assert_eq!(view.partitions.len(), 2);
            for id in [FIRST, SECOND] {
                let wrong = partition::check::check(rows, id).unwrap();
                assert_eq!(wrong, Vec::<String>::new());
            }
            let there = |bucket, key: &str| {
                let found = partition::read::object(rows, &ObjectKey::new(bucket, key), None);
                found.unwrap().map(|found| found.inline)
            };
            let bytes = Some(Bytes::from_static(b"bytes"));
            assert_eq!([there(KEPT, "a"), there(KEPT, "z")], [bytes.clone(), bytes]);
            assert_eq!(there(GONE, "key"), None);
            Ok(())
        })
        .unwrap();
    assert_eq!(store.groups().unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_copies_of_a_bucket_that_was_deleted_during_the_backup_are_not_counted() {
    let mut sample = Sample::new();
    for (bucket, key, stamp) in [(KEPT, "z", 1), (GONE, "key", 2)] {
        let (remote, name) = (RemoteId(7), key.to_owned());
        let op = KeyOp::Amend {
            stamp: Stamp::new(stamp),
            revision: 0,
            at_ms: 1,
            change: Amendment::BeginCopy { remote, name },
        };
        let (revision, key) = (1, key.to_owned());
        sample.partition(
            SECOND,
            PartitionCommand::Key {
                bucket,
                revision,
                key,
                op,
            },
        );
    }
    let (dir, store) = (TempDir::new().unwrap(), MemoryStore::default());
    let folder = dir.path().join("backup");
    let manifest = write(&sample, &folder, &Env::seeded(1)).await.unwrap();
    let target = Target {
        folder: dir.path().join("meta"),
        enclosure: EnclosureId::new(1),
        address: String::new(),
        incarnation: Incarnation::new(2),
    };
    fill(&store, &folder, &manifest, &target).unwrap();
    let read = store.read(&mut |rows| {
        let [counted, truth] = partition::check::remote_sums(rows, SECOND).unwrap();
        assert_eq!((counted[&RemoteId(7)].copies, &counted), (1, &truth));
        Ok(())
    });
    read.unwrap();
}

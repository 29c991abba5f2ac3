//! Writes to the volumes of storage classes (PROTOCOLS 14 and 15).

use std::time::Duration;

use enfilade_meta::api::class::{Class, Pool};
use enfilade_placement::{PoolId, VolumeKind};
use futures::StreamExt as _;

use super::failures::report_fill;
use super::*;
use crate::path::types::{CLASS_UNAVAILABLE, STORAGE_FULL};

/// Adds the class `FAST`, 2+1 on the first three drives.
async fn add_class(cluster: &Cluster) -> VolumeKind {
    let pool = Pool {
        id: PoolId::new(1),
        label: "fast".to_owned(),
        drives: cluster.drives[..3].iter().copied().collect(),
    };
    let class = Class::new("FAST", profile("2+1"), pool.id);
    let (edits, expected) = (vec![pool.put(), class.put()], None);
    (cluster.root(RootCommand::EditDocuments { edits, expected })).await;
    cluster.view.refresh().await.unwrap();
    class.kind()
}

async fn refusal(cluster: &Cluster, kind: VolumeKind) -> String {
    let mut unread = cluster.body("key", futures::stream::pending().boxed());
    unread.len = Some(100_000);
    match cluster.path.write_as(Some(kind), unread).await {
        Err(WriteError::NoVolume(why)) => why,
        other => panic!("{:?}", other.err()),
    }
}

#[tokio::test(start_paused = true)]
async fn a_blob_goes_only_to_the_volumes_of_its_kind() {
    for standard in ["2+1", "4+2"] {
        let cluster = Cluster::bare(profile(standard), 6, |_| {}).await;
        let (kind, unpooled) = (add_class(&cluster).await, cluster.open(0, &[]).await);
        let open = RootCommand::OpenPoolVolume {
            pool: kind.pool,
            profile: kind.profile,
            members: cluster.drives[..3].iter().copied().map(Some).collect(),
            violation: false,
        };
        let RootReply::Volume(pooled) = cluster.root(open).await else {
            panic!("no volume was opened");
        };
        cluster.view.refresh().await.unwrap();
        for (kind, volume) in [(Some(kind), &pooled), (None, &unpooled)].repeat(3) {
            let body = cluster.body("key", pieces(&noise(300_000, 1), 50_000));
            let written = cluster.path.write_as(kind, body).await.unwrap();
            let Place::Striped {
                profile, extents, ..
            } = written.blob.place
            else {
                panic!("the blob is inline");
            };
            assert_eq!(profile, volume.profile);
            assert!(extents.iter().all(|extent| extent.volume == volume.id));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_class_without_volumes_or_space_is_refused_by_name_while_another_takes_writes() {
    let impatient = |s: &mut PathSettings| s.volume_wait = Duration::from_millis(50);
    for (fill, cause) in [(10, CLASS_UNAVAILABLE), (91, STORAGE_FULL)] {
        let cluster = Cluster::bare(profile("2+1"), 6, impatient).await;
        cluster.open(3, &[]).await;
        let kind = add_class(&cluster).await;
        report_fill(&cluster, &[fill, 10, 10, 10, 10, 10]).await;
        let why = refusal(&cluster, kind).await;
        assert!(why.starts_with(cause) && why.contains("FAST"), "{why}");
        cluster.write(&noise(100_000, 1), 50_000).await.unwrap();
    }
}

//! Unreferenced blobs in the week after a restore (PROTOCOLS 22).

use enfilade_meta::api::command::{GroupTime, NewObject, Refusal, WriteRequest};
use enfilade_meta::api::record::Attributes;
use enfilade_meta::api::restore::Recovery;
use enfilade_meta::testing::until;

use super::returned::seal;
use super::*;

const KEEPING: Recovery = Recovery {
    backup_ms: 0,
    told: 0,
    kept_until: Some(GroupTime(u64::MAX)),
};

/// Writes a blob of two stripes, which only the `holders` keep.
async fn leave(ward: &Ward, id: u128, holders: &[u8]) -> Blob {
    let (blob, _) = ward.write(id, 2 * 8192, Layout::Full).await;
    let doubtful = |member| !ward.engine(member).in_doubt().is_empty();
    until("nobody is in doubt", || async { !(0..4).any(doubtful) }).await;
    for member in (0..4).filter(|member| !holders.contains(member)) {
        let engine = ward.engine(member);
        let deleted = engine.delete(ward.key(member), blob.id, Vec::new());
        deleted.await.unwrap();
    }
    blob
}

async fn stripes(ward: &Ward, member: u8, blob: &Blob) -> Vec<(u32, u32)> {
    let engine = ward.engine(member);
    engine.stripes(ward.key(member), blob.id).await.unwrap()
}

/// Tries to commit a blob, and returns the refusal if there is one.
async fn refusal(ward: &Ward, blob: &Blob) -> Option<Refusal> {
    let object = NewObject {
        etag: "e".to_owned(),
        modified_ms: 0,
        attributes: Attributes::default(),
        checksum: None,
        blob: blob.clone(),
        inline: Bytes::new(),
    };
    let request = WriteRequest {
        request: RequestId::new(rand::random()),
        bucket: ward.bucket.id,
        revision: ward.bucket.revision,
        key: ward.owner(blob.id.get()).at.key,
        op: KeyOp::Put {
            object,
            conditions: Conditions::default(),
        },
    };
    ward.metadata.write(request).await.unwrap().err()
}

#[tokio::test(start_paused = true)]
async fn remains_of_deleted_blobs_leave_the_ledger_and_other_blobs_are_rebuilt() {
    for whole in [true, false] {
        let ward = Ward::new().await;
        let mut remains = Vec::new();
        for holder in 0..4u8 {
            let id = 40 + 2 * u128::from(holder);
            remains.push((holder, leave(&ward, id, &[holder]).await));
        }
        let uploading = leave(&ward, 60, &[0, 1]).await;
        let referenced = leave(&ward, 61, &[0, 1]).await;
        seal(&ward).await;
        ward.commit(&referenced).await;
        ward.metadata.set_recovery(KEEPING);
        let mut rows = Vec::new();
        for member in 0..4 {
            let blobs = remains.iter().map(|(_, blob)| blob);
            for blob in blobs.chain([&uploading, &referenced]) {
                if whole {
                    rows.push(ward.row(member, LedgerRange::Whole));
                } else if stripes(&ward, member, blob).await.is_empty() {
                    rows.push(ward.row(member, LedgerRange::stripes(blob.id, 0..=1)));
                }
            }
        }
        root(&ward.metadata, RootCommand::ReportFaults(rows)).await;
        ward.until_clear().await;
        for member in 0..4 {
            assert_eq!(stripes(&ward, member, &uploading).await, [(0, 1)]);
            assert_eq!(stripes(&ward, member, &referenced).await, [(0, 1)]);
            for (holder, blob) in &remains {
                let is_held = !stripes(&ward, member, blob).await.is_empty();
                assert_eq!(is_held, member == *holder, "neither dropped nor made up");
            }
        }
        assert_eq!(refusal(&ward, &uploading).await, None);
        for (_, blob) in &remains {
            assert_eq!(refusal(&ward, blob).await, Some(Refusal::BlobCondemned));
        }
        ward.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_is_not_condemned_while_a_member_is_absent() {
    let ward = Ward::new().await;
    let blob = leave(&ward, 50, &[1, 2, 3]).await;
    seal(&ward).await;
    ward.metadata.set_recovery(KEEPING);
    for number in [3, 4] {
        ward.nodes.remove(EnclosureId::new(number));
    }
    let row = ward.row(0, LedgerRange::stripes(blob.id, 0..=1));
    root(&ward.metadata, RootCommand::ReportFaults(vec![row.clone()])).await;
    let metrics = ward.stations[&1].node.host().metrics().clone();
    until("it was tried", || async {
        metrics.repair.put_off.get() > 0
    })
    .await;
    assert_eq!(ward.ledger().await, [row]);
    assert_eq!(refusal(&ward, &blob).await, None);
    for station in ward.stations.values() {
        ward.nodes.insert(&station.node);
    }
    ward.until_clear().await;
    assert_eq!(stripes(&ward, 0, &blob).await, [(0, 1)]);
    ward.stop().await;
}

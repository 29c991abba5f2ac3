//! Copies a shard from its current drive.

use bytes::Bytes;
use enfilade_meta::env;
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::agent::repair::{LocalInventory, RepairError, ShardRepair};
use crate::api::read::InventoryBlob;
use crate::rebuild::{BLOBS_AT_ONCE, Label, Original, Rebuild, bytes_of};

/// Blobs per inventory page.
const PAGE: u32 = 512;
/// Bytes and fragments per step; a larger fragment gets a step of its own. Client requests that
/// arrive during a step wait for it.
const STEP_BYTES: u64 = 512 * 1024;
const STEP_FRAGMENTS: usize = 512;

/// Copies the readable fragments of the shard. The rest are rebuilt afterwards.
pub(super) async fn copy(
    rebuild: &Rebuild,
    patient: &ShardRepair,
    original: &Original,
) -> Result<(), RepairError> {
    let mut after = None;
    loop {
        let page = original.blobs(after, env::page(PAGE)).await?;
        let here = &patient.here_after(after, env::page(PAGE) as usize).await?;
        after = page.blobs.last().map(|held| held.blob);
        let copy = |held| copy_blob(rebuild, patient, original, here, held);
        let copies = stream::iter(page.blobs).map(copy);
        let copies = copies.buffer_unordered(BLOBS_AT_ONCE);
        copies.try_collect::<()>().await?;
        if !page.more || after.is_none() {
            return Ok(());
        }
    }
}

async fn copy_blob(
    rebuild: &Rebuild,
    patient: &ShardRepair,
    original: &Original,
    here: &LocalInventory,
    held: InventoryBlob,
) -> Result<(), RepairError> {
    let runs = held.stripes.iter().copied().collect();
    let lacking = patient.lacking(here, held.blob, runs).await?;
    let lacks = |stripe: u32| lacking.iter().any(|(a, b)| (*a..=*b).contains(&stripe));
    let wanted: Vec<(u32, u32)> = held
        .fragments()
        .filter(|(stripe, _)| lacks(*stripe) && !held.bad.contains(stripe))
        .collect();
    for run in wanted.chunk_by(|a, b| a.0.checked_add(1) == Some(b.0)) {
        let mut rest = run;
        while !rest.is_empty() {
            let (step, left) = rest.split_at(step(rest));
            copy_step(rebuild, patient, original, &held, step).await?;
            rest = left;
        }
    }
    Ok(())
}

/// The number of fragments in the next step.
fn step(fragments: &[(u32, u32)]) -> usize {
    let mut bytes = 0;
    let fits = fragments.iter().take_while(|(_, len)| {
        bytes += u64::from(*len);
        bytes <= STEP_BYTES
    });
    fits.take(STEP_FRAGMENTS).count().max(1)
}

async fn copy_step(
    rebuild: &Rebuild,
    patient: &ShardRepair,
    original: &Original,
    held: &InventoryBlob,
    step: &[(u32, u32)],
) -> Result<(), RepairError> {
    let bytes = bytes_of(step);
    let _turn = rebuild.turn(&patient.target, bytes, bytes).await;
    let read = original.read(held.blob, step).await?;
    let label = Label {
        blob: held.blob,
        owner: held.owner.as_ref(),
        committed: held.committed,
    };
    let mut good: Vec<((u32, u32), Bytes)> = Vec::new();
    for (fragment, bytes) in step.iter().zip(read) {
        // The source node reports its corrupt fragments; they are rebuilt here from other members.
        good.extend(bytes.ok().map(|bytes| (*fragment, bytes)));
    }
    for run in good.chunk_by(|a, b| a.0.0.checked_add(1) == Some(b.0.0)) {
        let (places, fragments): (Vec<_>, Vec<_>) = run.iter().cloned().unzip();
        rebuild
            .store(&patient.target, &label, &places, &fragments)
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_bounded_in_bytes_and_never_empty() {
        assert_eq!(step(&[(0, 4096); 3]), 3);
        assert_eq!(step(&[(0, 256 * 1024); 3]), 2);
        assert_eq!(step(&[(0, 2 * 1024 * 1024), (1, 4096)]), 1);
        assert_eq!(step(&[(0, 128); 2000]), STEP_FRAGMENTS);
    }
}

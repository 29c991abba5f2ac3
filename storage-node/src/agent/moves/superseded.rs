//! Compares a shard left behind with its member after a restore (PROTOCOLS 9). The ledger does not
//! suffice then: it covers only referenced data, and the rest may be newer than the backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use enfilade_meta::env;
use enfilade_placement::{BlobId, Volume};

use crate::agent::Context;
use crate::agent::repair::RepairError;
use crate::api::Cause;
use crate::api::read::InventoryBlob;
use crate::engine::{Engine, ShardKey};
use crate::rebuild::{Holding, Original, Sources};

/// Blobs per inventory page.
const PAGE: u32 = 512;

/// Whether the member holds every intact fragment of the shard, except those of deleted blobs.
pub(super) async fn is_superseded(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    volume: &Volume,
) -> Result<bool, RepairError> {
    let (view, nodes, cause) = (context.view(), context.nodes.as_ref(), Cause::Rebalance);
    let Some(member) = Original::of(&view, nodes, volume, key.member, cause) else {
        return Ok(false);
    };
    let all = Sources::all(&view, nodes, volume, cause);
    // A shard that the restore passed over may hold blobs that the members never had.
    let was_member = context.claims.was_member(engine.id(), key);
    let mut after = None;
    loop {
        let _step = context.node.host().share.turn().await;
        let (here, more) = engine
            .inventory(key, after, env::page(PAGE) as usize)
            .await?;
        let page = member.blobs(after, env::page(PAGE)).await?;
        let ends = [
            here.last().filter(|_| more),
            page.blobs.last().filter(|_| page.more),
        ];
        let end = ends.into_iter().flatten().map(|held| held.blob).min();
        let there: BTreeMap<BlobId, &InventoryBlob> =
            page.blobs.iter().map(|held| (held.blob, held)).collect();
        for held in &here {
            if end.is_some_and(|end| held.blob > end) {
                break;
            }
            let lacking = lacking(held, there.get(&held.blob).copied());
            if lacking.is_empty() {
                continue;
            }
            let holdings = all.holdings(held.blob).await;
            let answered = holdings.len() == volume.members.len();
            if !was_member || !answered || !are_deleted(&lacking, key.member, &holdings) {
                return Ok(false);
            }
        }
        if end.is_none() {
            return Ok(true);
        }
        after = end;
    }
}

/// The stripes that are intact in `here`, and missing or corrupt in `there`.
fn lacking(here: &InventoryBlob, there: Option<&InventoryBlob>) -> Vec<u32> {
    let intact = |held: &InventoryBlob, stripe| has(held, stripe) && !held.bad.contains(&stripe);
    let lacks =
        |stripe: &u32| intact(here, *stripe) && there.is_none_or(|there| !intact(there, *stripe));
    let stripes = here.fragments().map(|(stripe, _)| stripe);
    stripes.filter(lacks).collect()
}

/// Whether no member has any of the stripes, and none of the others can have lost them.
fn are_deleted(stripes: &[u32], member: u8, holdings: &[Holding]) -> bool {
    let has_any = |held: &InventoryBlob| stripes.iter().any(|stripe| has(held, *stripe));
    holdings.iter().all(|one| {
        let trusted = one.complete || one.member == usize::from(member);
        trusted && !one.held.as_ref().is_some_and(has_any)
    })
}

fn has(held: &InventoryBlob, stripe: u32) -> bool {
    let mut runs = held.stripes.iter();
    runs.any(|(first, last)| (*first..=*last).contains(&stripe))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blob(stripes: (u32, u32), bad: &[u32]) -> InventoryBlob {
        InventoryBlob {
            blob: BlobId::new(1),
            owner: None,
            committed: false,
            stripes: vec![stripes],
            lens: vec![(stripes.1 - stripes.0 + 1, 4096)],
            bad: bad.to_vec(),
        }
    }

    #[test]
    fn a_member_lacks_the_intact_fragments_that_it_has_lost_or_never_had() {
        let here = blob((0, 3), &[1]);
        assert_eq!(lacking(&here, None), [0, 2, 3]);
        assert_eq!(lacking(&here, Some(&blob((0, 2), &[0, 1]))), [0, 3]);
        assert!(lacking(&here, Some(&blob((0, 4), &[1]))).is_empty());
    }

    #[test]
    fn only_complete_inventories_prove_a_delete() {
        let deleted = |member, held, complete| {
            let holding = Holding {
                member,
                held,
                complete,
            };
            are_deleted(&[2], 0, &[holding])
        };
        assert!(deleted(1, None, true) && deleted(0, None, false));
        assert!(deleted(1, Some(blob((0, 1), &[])), true));
        assert!(!deleted(1, None, false));
        assert!(!deleted(0, Some(blob((2, 2), &[2])), true));
    }
}

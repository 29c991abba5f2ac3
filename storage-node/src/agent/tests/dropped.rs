//! Blobs that all members drop while a shard of their volume is made (PROTOCOLS 20).

use enfilade_meta::api::moves::Reason;
use enfilade_meta::api::record::Layout;
use enfilade_meta::api::root::LedgerRange;

use super::moves::{begin, seal_and_add_among, until_moved};
use super::ward::Ward;
use super::*;
use crate::api::append::{AppendAck, AppendRequest};
use crate::api::error::ShardError;
use crate::api::read::{FragmentFault, FragmentRead, InventoryPage, InventoryRequest, ReadRequest};
use crate::api::{Nodes, ShardClient};
use crate::client::in_process::LocalNodes;

/// Nodes, or one, that name blobs in a list and have none of them when asked about one.
struct Dropping<T>(T);

impl Nodes for Dropping<LocalNodes> {
    fn node(&self, enclosure: EnclosureId) -> Option<Arc<dyn ShardClient>> {
        Some(Arc::new(Dropping(self.0.node(enclosure)?)))
    }
}

#[async_trait::async_trait]
impl ShardClient for Dropping<Arc<dyn ShardClient>> {
    async fn append(&self, request: AppendRequest) -> Result<AppendAck, ShardError> {
        self.0.append(request).await
    }

    async fn read(&self, request: ReadRequest) -> Result<Vec<FragmentRead>, ShardError> {
        let fragments = self.0.read(request).await?;
        Ok(vec![Err(FragmentFault::Missing); fragments.len()])
    }

    async fn inventory(&self, request: InventoryRequest) -> Result<InventoryPage, ShardError> {
        let about_one = request.limit == 1;
        let mut page = self.0.inventory(request).await?;
        if about_one {
            page.blobs.clear();
        }
        Ok(page)
    }
}

#[tokio::test(start_paused = true)]
async fn a_blob_that_vanishes_amid_a_move_is_entered_only_when_it_is_referenced() {
    let ward = Ward::new().await;
    let (dead, _) = ward.write(60, 8192, Layout::Full).await;
    let (lost, _) = ward.write(61, 8192, Layout::Full).await;
    ward.commit(&lost).await;
    // The shard that moves is the first to be without them, and is not given them back.
    ward.stations[&2].agent.context.stop.cancel();
    let (engine, key) = (ward.engine(1), ward.key(1));
    for blob in [dead.id, lost.id] {
        engine.delete(key, blob, Vec::new()).await.unwrap();
    }
    drop(engine);
    let others = Arc::new(Dropping(ward.nodes.clone()));
    let ward = seal_and_add_among(ward, others).await;
    begin(&ward, 1, Reason::Rebalance).await;
    until_moved(&ward, 1).await;
    let entered = ward.row(1, LedgerRange::stripes(lost.id, 0..=0));
    assert_eq!(ward.ledger().await, [entered]);
    ward.stop().await;
}

//! Nodes whose requests a test observes, delays or refuses.

use std::sync::Arc;

use async_trait::async_trait;
use enfilade_placement::EnclosureId;

use crate::api::append::{AppendAck, AppendRequest};
use crate::api::error::ShardError;
use crate::api::filter::{FilterRequest, FilterResult};
use crate::api::read::{FragmentRead, InventoryPage, InventoryRequest, ReadRequest};
use crate::api::{Nodes, ShardClient};

/// A request on its way to a node.
pub enum Call<'a> {
    /// [`ShardClient::append`].
    Append(&'a AppendRequest),
    /// [`ShardClient::read`].
    Read(&'a ReadRequest),
    /// [`ShardClient::filter`].
    Filter,
}

/// A test's code between a caller and the nodes. Inventories bypass it.
#[async_trait]
pub trait Hook: Send + Sync + 'static {
    /// Runs before the node gets a request. An error is returned in place of the node's response.
    async fn before(&self, to: EnclosureId, call: Call<'_>) -> Result<(), ShardError>;

    /// Runs before a node is looked up.
    fn before_lookup(&self) {}
}

/// Puts `hook` in front of each of the `nodes`.
pub fn hooked(nodes: Arc<dyn Nodes>, hook: Arc<dyn Hook>) -> Arc<dyn Nodes> {
    Arc::new(HookedNodes { nodes, hook })
}

struct HookedNodes {
    nodes: Arc<dyn Nodes>,
    hook: Arc<dyn Hook>,
}

impl Nodes for HookedNodes {
    fn node(&self, id: EnclosureId) -> Option<Arc<dyn ShardClient>> {
        self.hook.before_lookup();
        let (node, hook) = (self.nodes.node(id)?, Arc::clone(&self.hook));
        Some(Arc::new(HookedNode { id, node, hook }))
    }
}

struct HookedNode {
    id: EnclosureId,
    node: Arc<dyn ShardClient>,
    hook: Arc<dyn Hook>,
}

#[async_trait]
impl ShardClient for HookedNode {
    async fn append(&self, request: AppendRequest) -> Result<AppendAck, ShardError> {
        self.hook.before(self.id, Call::Append(&request)).await?;
        self.node.append(request).await
    }

    async fn read(&self, request: ReadRequest) -> Result<Vec<FragmentRead>, ShardError> {
        self.hook.before(self.id, Call::Read(&request)).await?;
        self.node.read(request).await
    }

    async fn inventory(&self, request: InventoryRequest) -> Result<InventoryPage, ShardError> {
        self.node.inventory(request).await
    }

    async fn filter(&self, request: FilterRequest) -> Result<Vec<FilterResult>, ShardError> {
        self.hook.before(self.id, Call::Filter).await?;
        self.node.filter(request).await
    }
}

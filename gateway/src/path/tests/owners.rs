//! What a write that is broken off leaves behind can be condemned (PROTOCOLS 19).

use std::sync::Arc;

use async_trait::async_trait;
use enfilade_placement::EnclosureId;
use enfilade_storage_node::api::append::{AppendAck, AppendRequest};
use enfilade_storage_node::api::error::ShardError;
use enfilade_storage_node::api::read::{
    FragmentRead, InventoryPage, InventoryRequest, ReadRequest,
};
use enfilade_storage_node::api::{Nodes, Owner, ShardClient};
use tokio::sync::mpsc;

use super::{Cluster, noise};
use crate::path::DataPath;
use crate::path::settings::PathSettings;

/// Nodes that only pass on the first stripe and the owner of each append.
#[derive(Clone)]
struct Listener(mpsc::Sender<(u32, Option<Owner>)>);

impl Nodes for Listener {
    fn node(&self, _: EnclosureId) -> Option<Arc<dyn ShardClient>> {
        Some(Arc::new(self.clone()))
    }
}

#[async_trait]
impl ShardClient for Listener {
    async fn append(&self, request: AppendRequest) -> Result<AppendAck, ShardError> {
        let header = request.header;
        let told = (header.first_stripe, header.owner);
        self.0.try_send(told).unwrap();
        Ok(AppendAck {
            epoch: header.at.epoch,
            shard_bytes: 0,
        })
    }

    async fn read(&self, _: ReadRequest) -> Result<Vec<FragmentRead>, ShardError> {
        Err(ShardError::Busy)
    }

    async fn inventory(&self, _: InventoryRequest) -> Result<InventoryPage, ShardError> {
        Err(ShardError::Busy)
    }
}

#[tokio::test(start_paused = true)]
async fn every_run_names_its_owner_for_it_may_be_the_only_one_that_arrives() {
    let mut cluster = Cluster::start("2+1".parse().unwrap(), 3, |_| {}).await;
    let (env, view) = (cluster.env.clone(), Arc::clone(&cluster.view));
    let (tell, mut told) = mpsc::channel(100);
    let settings = PathSettings {
        run_bytes: u64::from(cluster.profile.unit()),
        ..PathSettings::default()
    };
    let nodes = Arc::new(Listener(tell));
    cluster.path = DataPath::new(settings, env, cluster.metadata.clone(), nodes, view);
    let len = usize::try_from(4 * cluster.profile.stripe_len()).unwrap();
    cluster.write(&noise(len, 1), 50_000).await.unwrap();
    let mut later = false;
    while let Ok((stripe, owner)) = told.try_recv() {
        assert_eq!(owner.map(|owner| owner.at), Some(cluster.key("key")));
        later |= stripe > 0;
    }
    assert!(later, "there was more than one run");
}

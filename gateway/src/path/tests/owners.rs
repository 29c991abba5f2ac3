//! What a write that is broken off leaves behind can be condemned (PROTOCOLS 19).

use std::sync::Arc;

use async_trait::async_trait;
use enfilade_placement::EnclosureId;
use enfilade_storage_node::api::Owner;
use enfilade_storage_node::api::error::ShardError;
use enfilade_storage_node::client::hooked::{Call, Hook, hooked};
use tokio::sync::mpsc;

use super::{Cluster, noise};
use crate::path::DataPath;
use crate::path::settings::PathSettings;

/// Reports the first stripe and the owner of each append.
struct Listener(mpsc::Sender<(u32, Option<Owner>)>);

#[async_trait]
impl Hook for Listener {
    async fn before(&self, _: EnclosureId, call: Call<'_>) -> Result<(), ShardError> {
        if let Call::Append(request) = call {
            let told = (request.header.first_stripe, request.header.owner.clone());
            self.0.try_send(told).unwrap();
        }
        Ok(())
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
    let nodes = hooked(cluster.nodes.clone(), Arc::new(Listener(tell)));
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

//! The clients through which checks and uploads reach the cluster.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use enfilade_crypto::{KeyId, Keyring};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::{DocumentEdit, Documents};
use enfilade_meta::api::root::RootView;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::Env;
use enfilade_placement::Enclosure;
use enfilade_storage_node::api::Nodes;
use parking_lot::Mutex;

use crate::inventory::Inventory;
use crate::online::Holdings;

/// The clients of a process that has started.
#[derive(Clone)]
pub struct Services {
    pub metadata: Arc<dyn MetadataClient>,
    pub documents: Arc<DocumentCache>,
    /// `None` until the process has a cluster view.
    pub nodes: Option<Arc<dyn Nodes>>,
    pub keyring: Keyring,
    /// The newest master key that has a copy outside the cluster.
    pub exported_key: Option<KeyId>,
    /// The enclosures that this process serves.
    pub enclosures: Vec<u32>,
    /// Its sources for the restore that is under way, once it has read them.
    pub holdings: Arc<Mutex<Option<Holdings>>>,
    pub peers: Arc<dyn Peers>,
}

/// Reaches the processes of other enclosures.
#[async_trait]
pub trait Peers: Send + Sync {
    /// Their [`Services::holdings`].
    async fn holdings(&self, enclosure: &Enclosure) -> Result<Option<Holdings>>;
}

/// Returns the clients of this process; `None` while it starts.
pub type Connector = Arc<dyn Fn() -> Option<Services> + Send + Sync>;

impl Services {
    pub(crate) async fn view(&self) -> Result<Arc<RootView>> {
        Ok(self.metadata.watch_shared(0, Duration::ZERO).await?)
    }

    pub(crate) async fn documents(&self) -> Result<Arc<Documents>> {
        Ok(self.documents.refresh().await?)
    }

    pub(crate) async fn edit(&self, edit: DocumentEdit) -> Result<()> {
        self.documents
            .edit(&Env::real(), vec![edit], None)
            .await??;
        Ok(())
    }

    /// An inventory under the current root state.
    ///
    /// # Errors
    /// When the metadata service is unavailable.
    pub async fn inventory(&self) -> Result<Inventory> {
        Ok(Inventory {
            view: Arc::unwrap_or_clone(self.view().await?),
            metadata: Arc::clone(&self.metadata),
            nodes: self.nodes.clone().context("the process is starting")?,
        })
    }
}

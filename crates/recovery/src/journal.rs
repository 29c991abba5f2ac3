//! The worker that keeps the move journal on the drives of one enclosure, and replays it after a
//! restore (PROTOCOLS 9).

mod documents;
mod record;
mod replay;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::journal::holders;
use enfilade_meta::api::root::RootView;
use enfilade_meta::backup::journal::Journal;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::{self, Env};
use enfilade_storage_node::engine::Engine;
use enfilade_storage_node::server::StorageNode;
use futures::future::{self, join_all};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The pause between two looks at the queues, and at the choice of drives.
const POLL: Duration = Duration::from_millis(500);

/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(2);

/// The journal's worker of an enclosure.
#[derive(Clone)]
pub(super) struct Worker {
    pub(super) env: Env,
    pub(super) node: Arc<StorageNode>,
    pub(super) metadata: Arc<dyn MetadataClient>,
    pub(super) view: watch::Receiver<Arc<RootView>>,
    pub(super) stop: CancellationToken,
}

/// The drives that have work. During a recovery that is every drive: any may have been a holder.
struct Duty {
    replays: bool,
    engines: Vec<Arc<Engine>>,
}

impl Duty {
    fn is_same(&self, other: &Self) -> bool {
        let pointers = self.engines.iter().map(Arc::as_ptr);
        self.replays == other.replays && pointers.eq(other.engines.iter().map(Arc::as_ptr))
    }
}

impl Worker {
    pub(super) async fn run(self) {
        while !self.stop.is_cancelled() {
            let duty = self.duty();
            let work = async {
                let mut drives = Vec::new();
                for engine in &duty.engines {
                    drives.push(self.serve(engine, duty.replays));
                }
                join_all(drives).await;
                future::pending::<()>().await;
            };
            // This also lets go of a failed drive, which the node cannot reopen until then.
            let changed = async {
                while self.duty().is_same(&duty) {
                    self.env.clock.sleep(POLL).await;
                }
            };
            tokio::select! {
                () = self.stop.cancelled() => {}
                () = work => {}
                () = changed => {}
            }
        }
    }

    fn view(&self) -> Arc<RootView> {
        Arc::clone(&self.view.borrow())
    }

    fn duty(&self) -> Duty {
        let view = self.view();
        let (replays, holders) = (view.is_recovering(), holders(&view));
        let mut engines = self.node.engines();
        engines.retain(|engine| {
            engine.failure().is_none() && (replays || holders.contains(&engine.id()))
        });
        engines.sort_by_key(|engine| engine.id());
        Duty { replays, engines }
    }

    async fn serve(&self, engine: &Arc<Engine>, replays: bool) {
        let Some(folder) = engine.backup_folder() else {
            return;
        };
        let drive = DriveJournal {
            worker: self.clone(),
            engine: Arc::clone(engine),
            journal: Journal::within(&folder),
            documents: DocumentCache::of_kinds(Arc::clone(&self.metadata), documents::KINDS),
        };
        loop {
            let result = match replays {
                true => drive.replay().await,
                false => drive.record().await,
            };
            match result {
                Ok(()) if replays => return,
                Ok(()) => {}
                Err(error) => drive.pause_after(&error, RETRY).await,
            }
        }
    }
}

/// The journal of one drive.
struct DriveJournal {
    worker: Worker,
    engine: Arc<Engine>,
    journal: Journal,
    documents: DocumentCache,
}

impl DriveJournal {
    /// Works on the files. The engine keeps their paths valid, even if the caller is dropped.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Journal) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (engine, journal) = (Arc::clone(&self.engine), self.journal.clone());
        let work = move || {
            let _engine = engine;
            work(&journal)
        };
        env::spawn_blocking(work).await?
    }

    async fn pause_after(&self, error: &anyhow::Error, pause: Duration) {
        let (drive, error) = (self.engine.id(), format!("{error:#}"));
        tracing::warn!(%drive, error, "work on the move journal failed; will retry");
        self.worker.env.clock.sleep(pause).await;
    }
}

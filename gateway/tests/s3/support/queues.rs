//! Remote buckets and webhooks, and their queues.

use std::time::Duration;

use enfilade_gateway::jobs::TaskPhase;
use enfilade_gateway::jobs::{JobReport, JobSpec};
use enfilade_gateway::remotes::{DOCUMENT, Remote, RemoteKind};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::Queue;
use enfilade_remote::{Credentials, Endpoint, Location};

use super::client::Client;
use super::cluster::Cluster;

impl Cluster {
    /// Registers a bucket that `peer` can access, or without one a webhook.
    pub(crate) async fn add_remote(
        &self,
        id: RemoteId,
        name: &str,
        url: &str,
        peer: Option<&Client>,
    ) {
        let mut endpoint = Endpoint::from(url.parse::<Location>().unwrap());
        endpoint.endpoint = peer.map(|peer| format!("http://{}", peer.address));
        let kind = peer.map_or(RemoteKind::Webhook, |_| RemoteKind::Bucket);
        let mut remote = Remote::new(id, name, kind, endpoint);
        let credentials = peer.map_or(Credentials::None, |peer| Credentials::Keys {
            access_key: peer.signer.access_key.clone(),
            secret_key: peer.signer.secret_key.clone(),
        });
        remote.set_credentials(&self.keyring, &credentials).unwrap();
        let json = String::from_utf8(remote.encode()).unwrap();
        self.put_document(DOCUMENT, name, json).await;
    }

    /// Runs jobs until the report of a queue meets a condition. Time advances, so backoffs end.
    pub(crate) async fn queue_until(
        &self,
        queue: Queue,
        test: impl Fn(&JobReport) -> bool,
    ) -> JobReport {
        self.run_jobs();
        let id = JobSpec::Queue(queue).standing_id().unwrap();
        self.job_until(id, |job| {
            if job
                .tasks
                .iter()
                .any(|task| task.state == TaskPhase::Retrying)
            {
                self.metadata.advance(Duration::from_millis(200));
            }
            test(job)
        })
        .await
    }

    /// Runs jobs until a queue is empty.
    pub(crate) async fn drain(&self, queue: Queue) -> JobReport {
        let is_empty = |job: &JobReport| job.backlog.unwrap().entries == 0;
        self.queue_until(queue, is_empty).await
    }
}

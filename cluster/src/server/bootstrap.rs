//! Cluster bootstrap, which runs only on explicit request (PROTOCOLS 10).

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_meta::api::Result;
use enfilade_meta::api::command::GroupTime;
use enfilade_meta::api::error::{MetadataError, Retry};
use enfilade_meta::api::root::{BootstrapParams, RootCommand, RootEnvelope, RootRefusal};
use enfilade_meta::call::{Answer, Call};
use enfilade_meta::client::call_replica;
use enfilade_meta::root::DEADLINE_MS;
use enfilade_placement::{EnclosureId, PartitionId, RequestId};
use futures::future::BoxFuture;

use super::MetadataService;

/// Timeout of the bootstrap, which must reach every replica.
const BIRTH_MAX: Duration = Duration::from_secs(60);
/// Interval between checks of whether the replicas have joined.
const LOOK: Duration = Duration::from_millis(50);

impl MetadataService {
    /// Creates the cluster. This replica founds the root group and partition 1, then adds the other
    /// replicas that `birth` names; `members` must hold the address of each of them. Returns once
    /// every replica is a voter. Calling it again after a crash resumes the bootstrap.
    ///
    /// # Errors
    /// [`MetadataError::Invalid`] if the folder holds another cluster, this replica is not an
    /// initial one, or it is empty while others are not. [`MetadataError::Unavailable`] if some
    /// replica was not reached in time; the cluster may then exist, and keeps trying to add it.
    pub fn bootstrap<'a>(
        &'a self,
        birth: BootstrapParams,
        members: &'a BTreeMap<EnclosureId, String>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.check_birth(&birth, members)?;
            for (member, address) in members {
                self.0.peers.learn_stored(*member, address);
            }
            let end = self.0.env.clock.now().saturating_add(BIRTH_MAX);
            let storage = |error: std::io::Error| MetadataError::Unavailable(error.to_string());
            let held = self.0.groups.get(PartitionId::ROOT);
            if held.is_none_or(|held| held.is_blank()) {
                self.check_unborn(&birth, end).await?;
            }
            let root = self
                .0
                .groups
                .hold(PartitionId::ROOT)
                .await
                .map_err(storage)?;
            self.0.peers.announce();
            root.begin(&self.0.address).await?;
            let voters = birth.replicas.clone();
            self.enter(birth, end).await?;
            let first = self
                .0
                .groups
                .found(&self.0.address)
                .await
                .map_err(storage)?;
            loop {
                let complete = |group: &crate::raft::groups::Group| {
                    // Require a committed membership: an uncommitted one could be lost with this
                    // replica.
                    let state = group.metrics();
                    let members = state.committed_membership_config.membership();
                    voters
                        .iter()
                        .all(|v| members.voter_ids().any(|m| m == u64::from(v.get())))
                };
                if complete(&root) && complete(&first) {
                    return Ok(());
                }
                self.look_again(end, "bootstrap could not reach every replica")
                    .await?;
            }
        })
    }

    fn check_birth(
        &self,
        birth: &BootstrapParams,
        members: &BTreeMap<EnclosureId, String>,
    ) -> Result<()> {
        let invalid = |text: String| Err(MetadataError::Invalid(text));
        if !birth.replicas.contains(&self.0.replica) {
            return invalid(format!(
                "enclosure {} is not one of the initial replicas",
                self.0.replica
            ));
        }
        if birth.cluster != self.0.peers.identity().cluster {
            return invalid("the credential belongs to another cluster".to_owned());
        }
        let absent = |id: &&EnclosureId| **id != self.0.replica && !members.contains_key(*id);
        if let Some(absent) = birth.replicas.iter().find(absent) {
            return invalid(format!("the address of replica {absent} is missing"));
        }
        if birth.replicas.len() > 1 && self.0.address.is_empty() {
            return invalid("a local address is required when there are other replicas".to_owned());
        }
        Ok(())
    }

    /// Waits until every other initial replica confirms that it is empty. This replica may be empty
    /// because it lost its data, and bootstrapping again would create a second, empty cluster
    /// beside the running one.
    async fn check_unborn(&self, birth: &BootstrapParams, end: Duration) -> Result<()> {
        let others = birth.replicas.iter().filter(|id| **id != self.0.replica);
        for other in others {
            loop {
                let limit = self.0.settings.raft.rpc;
                let held = match call_replica(&self.0.peers, *other, &Call::Groups, limit).await {
                    Ok(Answer::Groups(held)) => held,
                    Err(error) if error.retry() == Retry::Never => return Err(error),
                    _ => {
                        self.look_again(end, "bootstrap could not reach every replica")
                            .await?;
                        continue;
                    }
                };
                if held.iter().all(|one| one.term == 0 && one.applied == 0) {
                    break;
                }
                return Err(MetadataError::Invalid(format!(
                    "enclosure {other} holds metadata of this cluster, but enclosure {} has lost \
                     its folder; do not create the cluster again: the other replicas restore it \
                     automatically",
                    self.0.replica
                )));
            }
        }
        Ok(())
    }

    /// Creates the cluster at the newest level that this process supports. An existing cluster
    /// keeps its level.
    async fn enter(&self, birth: BootstrapParams, end: Duration) -> Result<()> {
        let cluster = birth.cluster;
        let request = RequestId::new(self.0.env.random.next_u128());
        let deadline = GroupTime(DEADLINE_MS);
        loop {
            // Even a refused command enters the log, where an older replica may fail to decode it.
            if self
                .local_view()
                .is_ok_and(|view| view.revision > 0 && view.cluster == cluster)
            {
                return Ok(());
            }
            self.lead_if_unborn().await;
            let envelope = RootEnvelope {
                request,
                deadline,
                command: RootCommand::InitAt(birth.clone(), self.levels().newest()),
            };
            match self.propose_root(&envelope).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(RootRefusal::Born(born))) if born == cluster => return Ok(()),
                Ok(Err(refusal)) => return Err(MetadataError::Invalid(refusal.to_string())),
                Err(error) => {
                    tracing::debug!(%error, "retrying the bootstrap proposal");
                    self.look_again(end, "the root group has no leader").await?;
                }
            }
        }
    }

    async fn look_again(&self, end: Duration, why: &str) -> Result<()> {
        if self.0.env.clock.now() >= end || !self.pause(LOOK).await {
            return Err(MetadataError::Unavailable(why.to_owned()));
        }
        Ok(())
    }
}

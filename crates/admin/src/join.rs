//! How a host becomes an enclosure: join tokens, their exchange for the cluster's secrets, and the
//! registration with the metadata service.

pub mod enrolment;
pub(crate) mod register;
pub mod token;

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::error::{MetadataError, Retry};
use enfilade_meta::api::root::{Addresses, RootCommand, RootReply};
use enfilade_meta::env::Env;
use enfilade_placement::{ChainId, EnclosureId, RequestId};

/// The attempts to join, and the pause between them. Each can take the client's whole deadline.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_secs(1);

/// Registers an enclosure with the metadata service, or updates its addresses.
///
/// # Errors
/// When the metadata service rejects the command or stays unreachable.
pub async fn join(
    metadata: &dyn MetadataClient,
    env: &Env,
    id: Option<EnclosureId>,
    chain: ChainId,
    addresses: Addresses,
) -> Result<EnclosureId> {
    let request = RequestId::new(env.random.next_u128());
    let command = RootCommand::JoinEnclosure {
        id,
        chain,
        addresses,
    };
    let mut attempt = 1;
    let outcome = loop {
        match metadata.root(request, command.clone()).await {
            Err(error) if error.retry() != Retry::Never && attempt < ATTEMPTS => {
                tracing::warn!(%error, attempt, "failed to join the cluster; retrying");
                env.clock.sleep(PAUSE).await;
                attempt += 1;
            }
            outcome => break outcome.context("failed to join the cluster")?,
        }
    };
    match outcome.context("failed to join the cluster")? {
        RootReply::Enclosure(id) => Ok(id),
        other => bail!("failed to join the cluster: unexpected response {other:?}"),
    }
}

/// Whether a failed [`join`] may succeed later.
pub fn is_transient(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<MetadataError>();
    cause.is_some_and(|cause| cause.retry() != Retry::Never)
}

#[cfg(test)]
mod tests {
    use enfilade_meta::api::memory::MemoryMetadata;
    use enfilade_meta::api::root::BootstrapParams;
    use enfilade_meta::call::Call;
    use enfilade_meta::testing::FaultyMetadata;
    use enfilade_placement::{ClusterId, Profile};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_join_outlasts_passing_failures_and_registers_one_enclosure() {
        for (error, failures, joins) in [
            (MetadataError::UnknownOutcome(String::new()), 2, true),
            (MetadataError::Unavailable(String::new()), 2, true),
            (MetadataError::Unavailable(String::new()), ATTEMPTS, false),
            (MetadataError::Forbidden(String::new()), 1, false),
        ] {
            let params = BootstrapParams {
                cluster: ClusterId::new(7),
                profile: Profile::new(2, 1).unwrap(),
                volume_target: 1 << 30,
                open_volumes: 1,
                replicas: vec![EnclosureId::new(1)],
            };
            let env = Env::real();
            let inner = MemoryMetadata::born(params, env.clone());
            let metadata = FaultyMetadata::around(inner, env.clone());
            let mut errors = vec![error; failures as usize];
            metadata.rewrite(move |call, answer| {
                if let Some(error) = errors.pop_if(|_| matches!(call, Call::Root(_))) {
                    *answer = Err(error);
                }
            });
            let [shard, meta, admin] = ["host:1", "host:2", "host:3"].map(str::to_owned);
            let addresses = Addresses { shard, meta, admin };
            let joined = join(&metadata, &env, None, ChainId::new(1), addresses).await;
            assert_eq!(joined.is_ok(), joins, "{joined:?}");
            assert_eq!(
                joined.is_err_and(|it| is_transient(&it)),
                failures == ATTEMPTS
            );
            let view = metadata.inner.watch(0, Duration::ZERO).await.unwrap();
            assert_eq!(view.topology.enclosures.len(), 1);
        }
    }
}

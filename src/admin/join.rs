//! How a host becomes an enclosure: join tokens, their exchange for the cluster's secrets, and the
//! registration with the metadata service.

pub mod enrolment;
pub(crate) mod register;
pub mod token;

use anyhow::{Context as _, Result, bail};
use enfilade_core::api::MetadataClient;
use enfilade_core::api::root::{Addresses, RootCommand, RootReply};
use enfilade_core::env::Env;
use enfilade_placement::{ChainId, EnclosureId, RequestId};

/// Registers an enclosure with the metadata service, or updates its addresses.
///
/// # Errors
/// When the metadata service rejects the command or is unreachable.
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
    let outcome = metadata
        .root(request, command)
        .await
        .context("failed to join the cluster")?;
    match outcome.context("failed to join the cluster")? {
        RootReply::Enclosure(id) => Ok(id),
        other => bail!("failed to join the cluster: unexpected response {other:?}"),
    }
}

//! Registers the enclosure of a process with the metadata service (PROTOCOLS 10).

use anyhow::Result;
use enfilade_admin::join::{is_transient, join};
use enfilade_placement::EnclosureId;

use super::claim::{self, Claim, Decision};
use super::{PAUSE, Process};
use crate::role::identity::Identity;

impl Process {
    /// Registers the enclosure, however long the metadata service is unavailable.
    pub(super) async fn register(&self) -> Result<EnclosureId> {
        loop {
            let number = self.claim_number().await?;
            // `chain order` may have moved the enclosure since it first joined.
            let view = self.await_cluster().await?;
            let known = number.and_then(|id| view.topology.enclosures.get(&id));
            let chain = known.map_or(self.config.chain, |known| known.chain);
            let metadata = self.metadata.as_ref();
            match join(metadata, &self.env, number, chain, self.addresses()?).await {
                Err(error) if is_transient(&error) => {
                    tracing::warn!(error = format!("{error:#}"), "waiting to join the cluster");
                    self.env.clock.sleep(PAUSE).await;
                }
                joined => return joined,
            }
        }
    }

    /// The enclosure number to join with, or `None` for the next free one.
    async fn claim_number(&self) -> Result<Option<EnclosureId>> {
        if self.supervised {
            return Ok(self.identity.enclosure);
        }
        let mut logged = false;
        loop {
            let view = self.await_cluster().await?;
            let (holds_root, metadata) = self.root_client().await;
            let claim = Claim {
                number: self.identity.enclosure,
                joined_before: Identity::of(&self.config.folder)?.is_some(),
                holds_root,
                addresses: self.addresses()?,
            };
            match claim.decide(&view) {
                Decision::Join(number) => return Ok(number),
                Decision::Refuse(holder) => return Err(claim::refusal(holder)),
                Decision::JoinIfSilent(holder) => {
                    claim::ensure_silent(holder, metadata.as_ref(), &self.env).await?;
                    return Ok(Some(holder.id));
                }
                Decision::Wait if !std::mem::replace(&mut logged, true) => {
                    tracing::info!("waiting for the first metadata replicas to join");
                }
                Decision::Wait => {}
            }
            self.env.clock.sleep(PAUSE).await;
        }
    }
}

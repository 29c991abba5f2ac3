//! Recovery of a deleted cluster from its tier and its keyring.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Context;

use super::buckets::Buckets;
use super::operator::TIER;
use super::{Run, create};
use crate::check::{Finding, Kind};
use crate::cluster::Deployment;

impl Run {
    /// The new cluster must have the same versions, with the same ids, times and bytes.
    pub(super) async fn recover(&mut self) -> anyhow::Result<()> {
        let before: BTreeSet<_> = self.list("").await?.into_iter().collect();
        let keys = self.folder.join("keyring.json");
        let keys = keys.to_str().context("the folder's name is not UTF-8")?;
        let ask = self.operator(1).ask;
        ask.text(&["keyring", "export", keys]).await?;
        self.stage.cluster.destroy().await?;
        self.stage.fault("deleted the cluster");

        let folder = self.folder.join("recovered");
        self.stage.cluster = create(&self.stage.options, folder, &self.login).await?;
        self.buckets = Arc::new(Buckets::at(&self.stage.s3, self.stage.cluster.s3()?));
        self.stage.store = self.buckets.clone();
        let (operator, names) = (self.operator(1), self.tier.names());
        let import = ["keyring", "import", keys, "--other-cluster"];
        operator.ask.text(&import).await?;
        operator.add_tier(&self.tier, &self.folder).await?;
        operator.ask.text(&["tier", "recover", TIER]).await?;
        self.stage.say("recovered a new cluster from the tier");

        let after: BTreeSet<_> = self.list("").await?.into_iter().collect();
        let lost = before
            .difference(&after)
            .map(|version| Finding::new(Kind::LostAck, format!("{version:?} was not recovered")));
        let surplus = after.difference(&before).map(|version| {
            Finding::new(
                Kind::Phantom,
                format!("{version:?} appeared in the recovery"),
            )
        });
        self.stage.found(lost.chain(surplus).collect());
        self.audit("after the recovery").await?;
        if self.tier.names() != names {
            let text = "the new cluster changed a tier that it does not own";
            self.stage.found(vec![Finding::new(Kind::Garbage, text)]);
        }
        Ok(())
    }
}

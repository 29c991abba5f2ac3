//! Separates a copied cluster from its original (PROTOCOLS 4 and G).

use enfilade_gateway::remotes;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::env::Env;
use enfilade_placement::RequestId;

use crate::api::routes::Admin;

/// The kind of the document that names the last copy to have skipped identifiers. It is separate
/// from the copy's id, which a restore stores earlier.
const SKIPPED: &str = "cluster-copy-skipped";

/// A copy skips between 2^44 and 2^48 stamps: more than its original will use, and by chance far
/// from any other copy.
const STAMPS_BITS: u32 = 44;

/// Likewise for bucket ids, which stay exact as JSON numbers.
const BUCKETS_BITS: u32 = 36;

/// A random number that is at least `2^bits`, and less than 16 times that.
fn random_skip(env: &Env, bits: u32) -> u64 {
    (1 << bits) + (env.random.next_u128() as u64) % (15 << bits)
}

impl Admin {
    /// If the cluster is a copy, stores its id, which ends the ownership that it has inherited.
    pub async fn disown_copy(&self) -> anyhow::Result<()> {
        self.once_for_copy(remotes::copy_key(), async { Ok(()) })
            .await
    }

    /// Like [`Self::disown_copy`], and skips the bucket ids and stamps that the original may issue.
    /// That needs all partitions.
    pub async fn record_copy(&self) -> anyhow::Result<()> {
        self.disown_copy().await?;
        let skip = async {
            let env = Env::real();
            let metadata = self.metadata()?;
            let request = RequestId::new(env.random.next_u128());
            let buckets = RootCommand::SkipBucketIds(random_skip(&env, BUCKETS_BITS));
            metadata.root(request, buckets).await??;
            let stamps = random_skip(&env, STAMPS_BITS);
            Ok(metadata.work().skip_stamps(stamps).await?)
        };
        self.once_for_copy(DocumentKey::cluster(SKIPPED, ""), skip)
            .await
    }

    /// Runs `step` and stores the copy's id under `key`, unless the id is there already.
    async fn once_for_copy(
        &self,
        key: DocumentKey,
        step: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let Some(id) = self.copy.get() else {
            return Ok(());
        };
        let cache = self.documents()?;
        let documents = cache.refresh().await?;
        if documents.get(&key).is_none_or(|it| it.body != *id) {
            step.await?;
            let edits = vec![DocumentEdit::put(key, id.clone())];
            cache.edit(&Env::real(), edits, None).await??;
        }
        Ok(())
    }
}

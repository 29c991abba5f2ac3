//! Separates a copied cluster from its original (PROTOCOLS 4 and G).

use anyhow::Context as _;
use enfilade_gateway::remotes;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::level::Level;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::env::Env;
use enfilade_placement::RequestId;

use crate::api::routes::Admin;

/// The kind of the document that names the last copy to have skipped identifiers. It is separate
/// from the copy's id, which is also stored at level 2.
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
    /// If the cluster is a copy, stores its id, which ends the ownership that it has inherited. At
    /// level 3 it also skips, once, the bucket ids and stamps that its original may issue.
    ///
    /// # Errors
    /// When the metadata cannot be written.
    pub async fn record_copy(&self, level: Level) -> anyhow::Result<()> {
        let Some(id) = self.copy.get() else {
            return Ok(());
        };
        let cache = self.documents().ok().context("the process is starting")?;
        let (documents, env) = (cache.refresh().await?, Env::real());
        let lacks = |key: &DocumentKey| documents.get(key).is_none_or(|it| it.body != *id);
        let key = remotes::copy_key();
        if lacks(&key) {
            let edits = vec![DocumentEdit::put(key, id.clone())];
            cache.edit(&env, edits, None).await??;
        }
        let key = DocumentKey::cluster(SKIPPED, "");
        if level >= Level::THIRD && lacks(&key) {
            let metadata = self.metadata().ok().context("the process is starting")?;
            let request = RequestId::new(env.random.next_u128());
            let buckets = RootCommand::SkipBucketIds(random_skip(&env, BUCKETS_BITS));
            metadata.root(request, buckets).await??;
            let stamps = random_skip(&env, STAMPS_BITS);
            metadata.work().skip_stamps(stamps).await?;
            let edits = vec![DocumentEdit::put(key, id.clone())];
            cache.edit(&env, edits, None).await??;
        }
        Ok(())
    }
}

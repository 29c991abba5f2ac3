//! Seals the URLs of webhooks that a cluster below level 3 has stored in plain text.

use std::sync::Weak;
use std::time::Duration;

use anyhow::Result;
use enfilade_gateway::remotes;
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::env::Env;

use crate::api::routes::Admin;

const PAUSE: Duration = Duration::from_secs(2);

/// Tries until it succeeds once: the first master key may not be active yet.
pub(crate) async fn run(admin: Weak<Admin>, env: Env) {
    loop {
        env.clock.sleep(PAUSE).await;
        let Some(admin) = admin.upgrade().filter(|one| one.ready.get().is_some()) else {
            continue;
        };
        match seal(&admin, &env).await {
            Ok(()) => return,
            Err(error) => {
                tracing::debug!(%error, "failed to seal the URLs of webhooks; will retry")
            }
        }
    }
}

async fn seal(admin: &Admin, env: &Env) -> Result<()> {
    let cache = admin.documents()?;
    let documents = cache.refresh().await?;
    let mut edits = Vec::new();
    for mut remote in remotes::all(&documents) {
        if remote.seal_url(&admin.keyring)? {
            edits.push(DocumentEdit::put(remote.key(), remote.encode()));
        }
    }
    if !edits.is_empty() {
        cache.edit(env, edits, Some(documents.revision())).await??;
    }
    Ok(())
}

//! Kills every process at once under load and restarts the cluster.
//!
//! The page cache survives a kill, so this scenario shows only that no acknowledged write was held
//! in process memory alone.

use super::Options;
use super::stage::Stage;
use super::verdict::Verdict;

/// Runs all rounds in one cluster.
pub(crate) async fn run(options: &Options) -> anyhow::Result<Verdict> {
    let seed = options.seed.unwrap_or_else(rand::random);
    let mut stage = Stage::set(options, seed, options.scenario.name()).await?;
    let mut windows = Vec::new();
    for round in 1..=options.rounds {
        let load = stage.load(round);
        stage.hold().await;
        stage.fault(&format!("power loss {round}"));
        stage.cluster.kill_all().await?;
        // The writers' connections break, so their in-flight operations have unknown outcomes.
        windows.extend(load.stop().await);
        stage.fault("start everything");
        stage.cluster.up(options.patience()).await?;
        stage.s3.retarget(stage.cluster.s3()?);
        stage.say("cluster is healthy");
        if !stage
            .audit_at_rest(&format!("after power loss {round}"), "")
            .await?
        {
            break;
        }
    }
    stage.end(&windows).await
}

//! Submits a quick audit of each tier once per scrub period, and tells what the last one found.

use enfilade_meta::api::document::Documents;
use enfilade_meta::api::document::from_json;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::RootView;
use enfilade_meta::typed_document;
use serde::{Deserialize, Serialize};

use super::safeguards::{self, SCRUB};
use crate::jobs::{self, JobError, JobReport, JobSpec, REAL_DAY};
use crate::store::Store;
use crate::store::remotes::{self, Remote};
use crate::store::rules::day;
use crate::tasks::tiering::audit::REPAIRED;

/// The current scrub period of a tier.
#[derive(Debug, Serialize, Deserialize)]
struct Period {
    began_ms: u64,
}

typed_document!(Period, SCRUB, from_json);

/// Begins a tier's next period if the current one is over, and with it a scrub. The first period
/// has none, because the tier has just shown its copies.
pub(super) async fn submit_if_due(store: &Store, tier: RemoteId) -> Result<(), JobError> {
    // The owner of a tier changes it while any other cluster would look.
    if Level::new(store.view.root().level) < Level::FIFTH || !store.remotes.owns(tier) {
        return Ok(());
    }
    let documents = store.view.documents();
    let now_ms = store.env.clock.wall_ms();
    let next = Period { began_ms: now_ms };
    let Some(current) = safeguards::load::<Period>(&documents, tier) else {
        return safeguards::publish(store, SCRUB, tier, Some(&next)).await;
    };
    let days = store.path.scrub_period().div_duration_f64(REAL_DAY);
    // The difference also covers a period that began before the clock was set back.
    let elapsed_ms = now_ms.abs_diff(current.began_ms);
    if u128::from(elapsed_ms) < day(&documents).mul_f64(days).as_millis() {
        return Ok(());
    }
    let spec = JobSpec::Scrub { tier };
    if jobs::unfinished(&documents)
        .iter()
        .any(|(_, it)| *it == spec)
    {
        return Ok(());
    }
    let usage = remotes::usage(&store.metadata.work().status().await?);
    if usage.get(&tier).is_none_or(|usage| usage.copies == 0) {
        return safeguards::publish(store, SCRUB, tier, Some(&next)).await;
    }
    let edit = safeguards::edit(SCRUB, tier, Some(&next));
    // The condition admits one job, even if the view is stale or the lease is lost.
    let revision = documents.get(&edit.key).map_or(0, |it| it.revision);
    let edits = vec![edit.expecting(revision)];
    jobs::submit_with(&*store.metadata, &store.env, spec, edits).await?;
    store.view.refresh().await?;
    Ok(())
}

/// The warning of `status` if the last scrub of a tier found faults. It ends with a later audit, or
/// when the job is no longer listed.
pub fn scrub_warning(root: &RootView, documents: &Documents, tier: &Remote) -> Option<String> {
    let job = JobReport::last_scrub(root, documents, tier.id)?;
    let has_repaired = job.notes.iter().any(|it| it.starts_with(REPAIRED));
    let result = match job.failed {
        0 if has_repaired => "and repaired them",
        0 => return None,
        _ => "that it could not repair",
    };
    Some(format!(
        "the last scrub of tier {} found faults {result}; see `enfilade job show {}`",
        tier.name, job.id
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_period_and_the_jobs_keep_their_stored_form() {
        let tier = RemoteId(7);
        let edit = safeguards::edit(SCRUB, tier, Some(&Period { began_ms: 9 }));
        let body = String::from_utf8(edit.body.unwrap().to_vec()).unwrap();
        let jobs = serde_json::to_string(&[JobSpec::Scrub { tier }, JobSpec::Repair]).unwrap();
        let lines = format!("{} {} {body}\n{jobs}\n", edit.key.kind, edit.key.name);
        assert_eq!(lines, include_str!("../../../../golden/level5-scrub.txt"));
    }
}

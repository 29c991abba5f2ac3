//! Repeats the check of all versions after a restore, and retires lost volumes (PROTOCOLS 9).

use std::sync::Weak;
use std::time::Duration;

use enfilade_meta::api::journal::holders;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_recovery::check::{is_in_doubt, pass};
use enfilade_recovery::lost_volumes;

use crate::api::metadata::recovery::awaits_reports;
use crate::api::routes::Admin;

/// The least pause between two passes. It is also at least ten times the duration of the last.
const PAUSE: Duration = Duration::from_secs(2);

/// Runs the check in the process that serves the first holder of the journal.
pub(crate) async fn run(admin: Weak<Admin>, env: Env) {
    let mut took = Duration::ZERO;
    loop {
        env.clock.sleep(PAUSE.max(took * 10)).await;
        took = Duration::ZERO;
        let Some(admin) = admin.upgrade().filter(|one| one.ready.get().is_some()) else {
            continue;
        };
        let (began, view) = (env.clock.now(), admin.monitor.view());
        let Ok(services) = admin.services() else {
            continue;
        };
        if is_due(&admin, &view) {
            let checked = pass(&services, &env).await;
            match checked.and(lost_volumes::retire(&services, &env).await) {
                // The end of the recovery is worth a pass of its own.
                Ok(()) if view.is_recovering() => {}
                Ok(()) => took = env.clock.now().saturating_sub(began),
                Err(error) => tracing::debug!(%error, "failed to check the restored versions"),
            }
        }
    }
}

fn is_due(admin: &Admin, view: &RootView) -> bool {
    let documents = admin.documents().map(|documents| documents.current());
    let is_in_doubt = documents.is_ok_and(|documents| is_in_doubt(&documents, view));
    if !is_in_doubt && !lost_volumes::may_exist(view) {
        return false;
    }
    let first = holders(view).first().copied();
    let first = first.and_then(|drive| view.topology.drives.get(&drive));
    first.is_some_and(|drive| admin.local.enclosures().contains(&drive.enclosure.get()))
        && !awaits_reports(view)
}

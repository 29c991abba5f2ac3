//! Holds a starting process back until its cluster is at [`Level::FLOOR`] (PROTOCOLS 10).
//!
//! Only the metadata service and the admin API run before that. Nodes, gateways and workers start
//! afterwards, so none of them has to know of an older level.

use std::time::Duration;

use enfilade_admin::api::routes::Admin;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::roles::{MetaHeartbeat, SILENCE, behind};
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_placement::EnclosureId;

const POLL: Duration = Duration::from_millis(500);

/// A new root leader listens for [`SILENCE`] before it raises the level. A longer wait than this
/// needs the operator.
const USUAL_WAIT: Duration = SILENCE.saturating_add(Duration::from_secs(10));

/// Returns once the cluster of `view` is at the floor. Meanwhile it reports for the `unheard`
/// enclosures: those of this process that have no metadata service to do so.
pub(crate) async fn reach(
    admin: &Admin,
    metadata: &dyn MetadataClient,
    env: &Env,
    mut view: RootView,
    unheard: &[EnclosureId],
) {
    let began = env.clock.now();
    let mut logged = None;
    while let Err(refusal) = Level::new(view.level).allows("serving", Level::FLOOR) {
        for enclosure in unheard {
            let beat = MetaHeartbeat {
                cluster: view.cluster,
                incarnation: view.incarnation,
                enclosure: *enclosure,
                device: None,
            };
            // The next round repeats it.
            let _ = metadata.meta_beat(beat).await;
        }

        let reports = metadata.roles().await.unwrap_or_default();
        let has_older = reports.iter().any(|report| report.newest < Level::NEWEST);
        let is_blocked = has_older || env.clock.now() > began + USUAL_WAIT;
        let mut text = format!("the cluster is being raised from level {}", view.level);
        if is_blocked {
            let causes = behind(&view, &reports, SILENCE, Level::NEWEST);
            text = [vec![refusal.to_string()], causes].concat().join("; ");
        }
        if logged.as_ref() != Some(&text) {
            match is_blocked {
                true => tracing::warn!("{text}"),
                false => tracing::info!("{text}"),
            }
            logged = Some(text.clone());
        }
        *admin.awaited.lock() = Some(text);

        env.clock.sleep(POLL).await;
        if let Ok(latest) = metadata.watch(0, Duration::ZERO).await {
            view = latest;
        }
    }
    *admin.awaited.lock() = None;
}

//! Feature levels: what each process supports, and raising the cluster's level (PROTOCOLS 10).

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use enfilade_host::security::SecuritySettings;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::roles::{Role, RoleReport, SILENCE, behind};
use enfilade_meta::api::root::{RootCommand, RootView};
use tokio::time::timeout;

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::health::FACTS_TIMEOUT;
use crate::model::states::RoleKind;
use crate::model::{RoleLevel, Upgrade};

/// Covers the wait of a new root leader for the reports of all processes.
const FINISH_TIMEOUT: Duration = Duration::from_secs(45);

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/upgrade", Read, show).about("Returns the feature levels (`upgrade status`)."),
        post("/upgrade/finish", Write, finish)
            .about("Raises the cluster's level (`upgrade finish`)."),
    ]
}

async fn show(cluster: Cluster) -> Reply<Upgrade> {
    let levels = timeout(FACTS_TIMEOUT, levels(&cluster));
    let (levels, processes) = tokio::join!(levels, cluster.admin.directory.versions());
    Ok(Json(Upgrade {
        processes,
        ..levels??
    }))
}

async fn finish(cluster: Cluster) -> Reply<Upgrade> {
    let levels = timeout(FINISH_TIMEOUT, raise_level(&cluster)).await??;
    // The processes would soon follow by themselves, so the upgrade is done even if this fails.
    let open = super::security::state(&cluster.admin)
        .await
        .is_ok_and(|state| state.open);
    Ok(Json(Upgrade { open, ..levels }))
}

async fn levels(cluster: &Cluster) -> Result<Upgrade, AdminError> {
    let view = cluster.view().await?;
    Ok(Upgrade {
        open: cluster.admin.security.settings().is_open,
        ..summarize(&view, &cluster.metadata.roles().await?)
    })
}

/// Raises the cluster to the newest level of any process. The root group refuses unless all
/// processes support that level.
async fn raise_level(cluster: &Cluster) -> Result<Upgrade, AdminError> {
    let before = levels(cluster).await?;
    // Just after a start, not even this process has reported its level.
    let to = Level::new(before.newest).max(Level::NEWEST);
    if to.get() == before.level {
        return Ok(before);
    }
    if Level::new(before.level) < Level::FIFTH {
        // At level 5, a cluster without settings is a new one, and refuses plaintext.
        let keep_open = |documents: Arc<Documents>| {
            let is_absent = documents.get(&SecuritySettings::key()).is_none();
            let edit = is_absent.then(|| SecuritySettings::upgraded().edit(&documents));
            ready(Ok((Vec::from_iter(edit), ())))
        };
        cluster.update(keep_open).await?;
    }
    cluster.submit(RootCommand::RaiseLevel { to }).await?;
    levels(cluster).await
}

fn summarize(view: &RootView, reports: &[RoleReport]) -> Upgrade {
    let recent = reports.iter().filter(|report| report.age <= SILENCE);
    let newest = recent.map(|report| report.newest.get()).max();
    let newest = newest.unwrap_or(0).max(view.level);
    let role = |report: &RoleReport| {
        let (role, id) = match report.role {
            Role::Meta(id) => (RoleKind::Meta, id.to_string()),
            Role::Node(id) => (RoleKind::Node, id.to_string()),
            Role::Gateway(id) => (RoleKind::Gateway, id.to_string()),
        };
        RoleLevel {
            role,
            id,
            newest: report.newest.get(),
            age_seconds: report.age.as_secs(),
        }
    };
    Upgrade {
        level: view.level,
        newest,
        behind: behind(view, reports, SILENCE, Level::new(newest)),
        roles: reports.iter().map(role).collect(),
        ..Upgrade::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use enfilade_placement::{EnclosureId, GatewayId};

    /// PROTOCOLS 10.
    #[test]
    fn a_level_that_one_cannot_do_is_offered_to_nobody() {
        let view = RootView {
            level: 1,
            ..RootView::default()
        };
        let report = |role, newest| RoleReport {
            role,
            age: Duration::from_secs(2),
            newest: Level::new(newest),
            device: None,
        };
        let mut reports = vec![
            report(Role::Meta(EnclosureId::new(1)), 2),
            report(Role::Gateway(GatewayId::new(7)), 1),
        ];
        let before = summarize(&view, &reports);
        assert_eq!(
            (before.level, before.newest, before.behind.len()),
            (1, 2, 1)
        );
        reports[1].newest = Level::new(2);
        let after = summarize(&view, &reports);
        assert_eq!((after.level, after.newest, after.behind.len()), (1, 2, 0));
        reports
            .iter_mut()
            .for_each(|report| report.newest = Level::FIRST);
        assert_eq!(summarize(&view, &reports).newest, 1);
    }
}

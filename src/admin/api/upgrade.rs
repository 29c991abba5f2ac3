//! Levels: what the processes of a cluster can do, and raising the cluster to it (PROTOCOLS 10).

use std::time::Duration;

use enfilade_cluster::api::MetadataClient;
use enfilade_cluster::api::error::MetadataError;
use enfilade_cluster::api::level::Level;
use enfilade_cluster::api::roles::{Role, RoleReport, SILENCE, behind};
use enfilade_cluster::api::root::{RootCommand, RootView};
use enfilade_placement::RequestId;
use hyper::StatusCode;

use crate::admin::model::{RoleLevel, Upgrade};

/// What the cluster is at, and what its processes can do.
///
/// # Errors
/// When the metadata service does not answer.
pub(crate) async fn look(metadata: &dyn MetadataClient) -> Result<Upgrade, MetadataError> {
    let view = metadata.watch(0, Duration::ZERO).await?;
    Ok(told(&view, &metadata.roles().await?))
}

fn told(view: &RootView, reports: &[RoleReport]) -> Upgrade {
    let heard = reports.iter().filter(|report| report.age <= SILENCE);
    let newest = heard.map(|report| report.newest.get()).max();
    let newest = newest.unwrap_or(0).max(view.level);
    let role = |report: &RoleReport| {
        let (role, id) = match report.role {
            Role::Meta(id) => ("meta", id.to_string()),
            Role::Node(id) => ("node", id.to_string()),
            Role::Gateway(id) => ("gateway", id.to_string()),
        };
        RoleLevel {
            role: role.to_owned(),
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
    }
}

/// Raises the cluster to the newest level that any process can do, when all can.
///
/// # Errors
/// Who cannot, or that the metadata service does not answer.
pub(crate) async fn finish(metadata: &dyn MetadataClient) -> Result<Upgrade, (StatusCode, String)> {
    let away = |error: MetadataError| (StatusCode::SERVICE_UNAVAILABLE, error.to_string());
    let before = look(metadata).await.map_err(away)?;
    if before.newest == before.level {
        return Ok(before);
    }
    let to = Level::new(before.newest);
    let request = RequestId::new(rand::random());
    let raised = metadata.root(request, RootCommand::RaiseLevel { to }).await;
    let refused = raised.map_err(away)?.err();
    match refused {
        Some(refusal) => Err((StatusCode::CONFLICT, refusal.to_string())),
        None => look(metadata).await.map_err(away),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::upgrade::shown;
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
        let before = told(&view, &reports);
        assert_eq!(
            (before.level, before.newest, before.behind.len()),
            (1, 2, 1)
        );
        assert!(
            !shown(&before).contains("upgrade finish"),
            "{}",
            shown(&before)
        );
        reports[1].newest = Level::new(2);
        assert!(shown(&told(&view, &reports)).contains("upgrade finish"));
        reports
            .iter_mut()
            .for_each(|report| report.newest = Level::FIRST);
        assert_eq!(told(&view, &reports).newest, 1);
    }
}

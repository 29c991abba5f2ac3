//! Keeps a recovery from ending on an older state than some enclosure holds, if the operator asked
//! for the latest or the stubs of NAS volumes may name versions that it lacks (PROTOCOLS 9).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use axum::response::{IntoResponse, Response};
use enfilade_core::api::level::Level;
use enfilade_core::api::loading::Loading;
use enfilade_core::api::root::RootView;
use enfilade_core::env;
use enfilade_placement::{
    ClusterId, DriveState, Enclosure, EnclosureId, EnclosureState, PartitionId,
};
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use tokio::task::JoinError;
use tokio::time::Instant;

use crate::api::error::AdminError;
use crate::api::extract::{Cluster, Json};
use crate::api::routes::Starting;
use crate::client::AdminClient;
use crate::status::duration;
use enfilade_recovery::newest::{self, Loaded, Recency, SavedState};

/// The time that a process has to read the root state and the ends of the logs on its drives.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a process waits for its drives to open, and the pause between two looks.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const START_POLL: Duration = Duration::from_millis(200);

/// The next step if a second restore is refused too.
const IF_DAMAGED: &str = "If that is refused too, the changes are damaged: restore the newest full \
    backup, a manual one or one in `enfilade meta list`, if it is later than this state";

/// What the drives of a process hold.
#[derive(Serialize, Deserialize)]
struct Holdings {
    newest: Option<SavedState>,
    /// A group with changes that the restore has not loaded.
    ahead: Option<PartitionId>,
}

/// The plan of the restore, if it rolls forward to the last changes on the drives.
async fn latest(cluster: &Cluster) -> Result<Option<Loading>, AdminError> {
    let loading = cluster.metadata.loading().await?;
    Ok(loading.filter(|one| one.folder.is_none() && one.until_ms == u64::MAX))
}

/// Returns the newest state on the drives of this process.
pub(super) async fn newest(cluster: Cluster) -> Result<Response, AdminError> {
    Ok(Json(local(&cluster).await?).into_response())
}

async fn local(cluster: &Cluster) -> Result<Holdings, AdminError> {
    let deadline = Instant::now() + START_TIMEOUT;
    while cluster.admin.ready.get().is_none() || cluster.admin.local.is_opening() {
        if Instant::now() > deadline {
            return Err(Starting.into());
        }
        tokio::time::sleep(START_POLL).await;
    }
    let (view, drives) = (cluster.view().await?, cluster.admin.local.folders().drives);
    let failed = |error: JoinError| AdminError::unavailable(error.to_string());
    let (id, all) = (view.cluster, drives.clone());
    let newest = env::spawn_blocking(move || newest::on_drives(id, &all));
    let (newest, mut scans) = (newest.await.map_err(failed)?, Vec::new());
    if let Some((plan, recovery)) = latest(cluster).await?.zip(view.recovery) {
        let loaded = Arc::new(Loaded {
            plan,
            entries: cluster.metadata.loaded_entries().await?,
            saved_ms: recovery.backup_ms,
            own_root_entry: newest.as_ref().and_then(|one| one.root_entry),
        });
        scans.extend(drives.into_iter().map(|drive| {
            let loaded = Arc::clone(&loaded);
            env::spawn_blocking(move || loaded.ahead(&drive))
        }));
    }
    let ahead = try_join_all(scans).await.map_err(failed)?;
    let ahead = ahead.into_iter().flatten().min();
    Ok(Holdings { newest, ahead })
}

async fn ask(cluster: &Cluster, enclosure: &Enclosure) -> anyhow::Result<Holdings> {
    let asked = async {
        if cluster
            .admin
            .local
            .enclosures()
            .contains(&enclosure.id.get())
        {
            return local(cluster).await.map_err(|error| anyhow!(error.message));
        }
        let client = AdminClient::peer(&enclosure.admin_address, &cluster.admin.transport, false)?;
        client.post("backups/newest", &()).await
    };
    let answer = tokio::time::timeout(READ_TIMEOUT, asked).await;
    answer.context("it did not respond in time")?
}

/// Refuses if an enclosure holds a newer state that is needed or, unless `force`, if one does not
/// say what it holds.
pub(super) async fn check(
    cluster: &Cluster,
    view: &RootView,
    force: bool,
) -> Result<(), AdminError> {
    let Some(recovery) = view.recovery.filter(|_| view.is_recovering()) else {
        return Ok(());
    };
    let latest = latest(cluster).await?;
    let restored = Recency {
        saved_ms: recovery.backup_ms,
        latest: latest.map(|one| (one.incarnation, one.revision)),
    };
    let drives = view.topology.drives.values();
    let drives = drives.filter(|drive| drive.state != DriveState::Replaced);
    let hosts = BTreeSet::from_iter(drives.map(|drive| drive.enclosure));
    let mut asked = Vec::from_iter(view.topology.enclosures.values());
    asked.retain(|one| hosts.contains(&one.id));
    let own = cluster.admin.local.enclosures();
    asked.dedup_by(|one, other| own.contains(&one.id.get()) && own.contains(&other.id.get()));
    let answers = join_all(asked.iter().map(|one| ask(cluster, one))).await;
    let (mut states, mut ahead) = (Vec::new(), Vec::new());
    for (enclosure, answer) in asked.iter().zip(answers) {
        let (id, is_excused) = (
            enclosure.id,
            force || enclosure.state == EnclosureState::Out,
        );
        match answer {
            Ok(held) => {
                ahead.extend(held.ahead.map(|partition| (id, partition)));
                states.extend(held.newest.map(|state| (id, state)));
            }
            // Below level 3, a node may run a release that lacks the route.
            Err(_) if is_excused || Level::new(view.level) < Level::THIRD => {}
            Err(error) => {
                return Err(AdminError::conflict(format!(
                    "cannot finish the restore: enclosure {id} has not reported its backups \
                     ({error:#}); retry once it runs, or pass --force if it is gone"
                )));
            }
        }
    }
    let ahead = ahead.into_iter().min_by_key(|(_, group)| *group);
    let refusal = refusal(view.cluster, restored, &states, ahead);
    refusal.map_or(Ok(()), |text| Err(AdminError::conflict(text)))
}

/// `ahead` is an enclosure that has saved more of a group than was loaded.
fn refusal(
    cluster: ClusterId,
    restored: Recency,
    states: &[(EnclosureId, SavedState)],
    ahead: Option<(EnclosureId, PartitionId)>,
) -> Option<String> {
    let (id, newest) =
        states
            .iter()
            .reduce(|best, one| match one.1.recency.exceeds(best.1.recency) {
                true => one,
                false => best,
            })?;
    let last_ms = states.iter().map(|(_, one)| one.recency.saved_ms).max()?;
    let cause = if newest.recency.exceeds(restored) {
        format!(
            "enclosure {id} holds a newer state. Stop the cluster and restore there with {} \
             --replace {cluster}",
            newest.arguments
        )
    } else if let Some((id, group)) = ahead {
        format!(
            "enclosure {id} holds later changes of group {group}, which were absent or \
             damaged when it was loaded. Stop the cluster and restore again with all drives \
             present and --latest --replace {cluster}. {IF_DAMAGED}"
        )
    } else if last_ms > restored.reach_ms() {
        format!(
            "part of it ends {} before the last save, because saved changes were damaged, stale or \
             absent. Restore again on a node where `enfilade meta list` shows the newest, with all \
             enclosures present. {IF_DAMAGED}",
            duration((last_ms - restored.saved_ms) / 1000)
        )
    } else {
        return None;
    };
    // A state of the same age may come with a later backup that has more volumes.
    let current = states
        .iter()
        .filter(|(_, one)| !newest.recency.exceeds(one.recency));
    let buckets = BTreeSet::from_iter(current.flat_map(|(_, one)| one.nas_buckets.clone()));
    let lost = if !buckets.is_empty() {
        let buckets = Vec::from_iter(buckets).join(", ");
        format!("the only copy of files on the NAS volumes of {buckets}")
    } else if ahead.is_some_and(|(_, group)| group == PartitionId::ROOT) {
        "saved writes, including the files of any NAS volume that was attached later".to_owned()
    } else if restored.latest.is_some() {
        "saved writes".to_owned()
    } else {
        return None;
    };
    Some(format!(
        "cannot finish the restore: it may lack {lost}, and {cause}. To keep this state all the \
         same, pass --allow-lost-stubs"
    ))
}

#[cfg(test)]
mod tests {
    use enfilade_placement::Incarnation;

    use super::*;

    #[test]
    fn a_stale_root_or_partition_is_refused_for_the_latest_state_or_with_a_nas_volume() {
        let changes = |seconds: u64, revision| Recency {
            saved_ms: seconds * 1000,
            latest: Some((Incarnation::new(1), revision)),
        };
        let judge = |restored, bucket: Option<&str>| {
            let saved = [
                (1, changes(100, 5)),
                (2, changes(900, 7)),
                (3, changes(902, 6)),
            ];
            let states = saved.map(|(id, recency)| {
                let state = SavedState {
                    recency,
                    root_entry: None,
                    nas_buckets: Vec::from_iter(bucket.map(str::to_owned)),
                    arguments: "--latest".to_owned(),
                };
                (EnclosureId::new(id), state)
            });
            refusal(ClusterId::new(1), restored, &states, None)
        };
        for (restored, cause) in [
            (changes(100, 5), "enclosure 2 holds"),
            (changes(902, 6), "enclosure 2 holds"),
            (changes(302, 7), "ends 10 min before"),
        ] {
            let text = judge(restored, Some("media")).unwrap();
            assert!(text.contains(cause) && text.contains("media"), "{text}");
            let text = judge(restored, None).unwrap();
            assert!(text.contains(cause) && !text.contains("NAS"), "{text}");
            let chosen = Recency {
                latest: None,
                ..restored
            };
            assert_eq!(judge(chosen, None), None);
            assert!(judge(chosen, Some("media")).is_some());
        }
        // An idle partition is marked less often.
        assert_eq!(judge(changes(867, 7), Some("media")), None);
        assert_eq!(judge(changes(867, 7), None), None);
    }
}

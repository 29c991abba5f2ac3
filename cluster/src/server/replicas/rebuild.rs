//! Decides whether a corrupt metadata store can be rebuilt from other replicas.

use std::io;
use std::path::Path;
use std::time::Duration;

use enfilade_meta::api::watch::WatchQuery;
use enfilade_meta::call::{Answer, Call};
use enfilade_meta::client::call_replica;
use enfilade_meta::env::Env;
use enfilade_meta::wire::Peers;
use enfilade_placement::EnclosureId;
use futures::future::join_all;

use crate::raft::integrity;

/// How long a starting process waits for the other replicas to elect a leader.
const QUORUM_WAIT: Duration = Duration::from_secs(60);
/// Timeout of one request to a peer, and the polling interval.
const POLL: Duration = Duration::from_secs(1);

/// A corrupt store that no other replica can replace.
#[derive(Debug, thiserror::Error)]
#[error(
    "no quorum of other replicas is running to rebuild it from, so nothing was changed. If there \
     are other replicas, start them and then this process. Otherwise restore the newest state: \
     `enfilade meta list` finds it, `enfilade meta restore --latest` restores it, and \
     docs/operations/backup.md has the steps. Cause"
)]
struct NoQuorum(#[source] io::Error);

/// Whether other replicas can refill an empty store: they serve a linearizable read of the root
/// state, and it shows no group whose only replica is here.
pub(crate) async fn peers_have_quorum(peers: &Peers, own: EnclosureId) -> bool {
    let read = Call::Watch(WatchQuery {
        since: 0,
        wait: Duration::ZERO,
        have: 0,
    });
    let others = peers.known().into_iter().filter(|peer| *peer != own);
    let answers = join_all(others.map(|peer| call_replica(peers, peer, &read, POLL))).await;
    let view = answers.into_iter().find_map(|answer| match answer {
        Ok(Answer::News(news)) => news.view(None),
        _ => None,
    });
    view.is_some_and(|view| view.groups().all(|group| view.replicas_of(group) != [own]))
}

/// Quarantines a corrupt store as soon as other replicas can refill an empty one.
///
/// # Errors
/// The corruption error with recovery instructions, if no such replicas are running.
pub(crate) async fn make_way(
    db: &Path,
    corruption: io::Error,
    (peers, own): (&Peers, EnclosureId),
    env: &Env,
) -> io::Result<()> {
    tracing::error!(folder = %db.display(), error = %corruption, "cannot open the metadata store");
    let end = env.clock.now().saturating_add(QUORUM_WAIT);
    let alone = peers.known().iter().all(|peer| *peer == own);
    while !peers_have_quorum(peers, own).await {
        if alone || env.clock.now() >= end {
            return Err(io::Error::other(NoQuorum(corruption)));
        }
        env.clock.sleep(POLL).await;
    }
    integrity::quarantine(db)
}

//! Lets the next entries carry the commit index, instead of a message of its own.
//!
//! openraft sends every follower an empty request after each commit. A follower has one request in
//! flight, so the notice both doubles the messages and delays the next entries by a round trip.
//! No client waits for a notice, because the leader responds from its own rows.

use std::time::Duration;

use futures::{Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;

use super::types::TypeConfig;

/// How long a notice waits for entries.
const LINGER: Duration = Duration::from_millis(5);

type Request = AppendEntriesRequest<TypeConfig>;

/// Drops each empty request that another follows within [`LINGER`]. The later request continues
/// from the same entry, and its commit index is no lower.
pub(super) fn coalesce<S>(requests: S) -> impl Stream<Item = Request> + Send + Unpin + 'static
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    let next = |mut requests: futures::stream::Fuse<S>| async move {
        let mut request = requests.next().await?;
        if request.entries.is_empty() {
            let _ = tokio::time::timeout(LINGER, async {
                while request.entries.is_empty()
                    && let Some(later) = requests.next().await
                {
                    request = later;
                }
            })
            .await;
        }
        Some((request, requests))
    };
    Box::pin(futures::stream::unfold(requests.fuse(), next))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use futures::stream;
    use openraft::EntryPayload;
    use openraft::entry::RaftEntry as _;
    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use crate::raft::types::{Entry, LogId, Vote};

    fn request(entries: Range<u64>, commit: u64) -> Request {
        let vote = Vote::new_committed(1, 1);
        let log = |index| LogId::new(vote.leader_id.to_committed(), index);
        let entry = |index| Entry::new(log(index), EntryPayload::Blank);
        Request {
            vote,
            prev_log_id: Some(log(entries.start - 1)),
            entries: entries.map(entry).collect(),
            leader_commit: Some(log(commit)),
        }
    }

    /// The number of entries and the commit index.
    fn summary(request: Request) -> (usize, u64) {
        (request.entries.len(), request.leader_commit.unwrap().index)
    }

    #[tokio::test(start_paused = true)]
    async fn entries_replace_the_notices_before_them_and_the_last_notice_is_sent() {
        let requests = || {
            let all = [(1..3, 0), (3..3, 1), (3..3, 2), (3..4, 2), (4..4, 3)];
            stream::iter(all.map(|(entries, commit)| request(entries, commit)))
        };
        let expected = [(2, 0), (1, 2), (0, 3)];
        let ended = coalesce(requests()).map(summary);
        assert_eq!(ended.collect::<Vec<_>>().await, expected);
        let idle = coalesce(requests().chain(stream::pending())).map(summary);
        assert_eq!(idle.take(3).collect::<Vec<_>>().await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_that_come_after_the_wait_are_not_lost() {
        let late = Box::pin(stream::once(async {
            tokio::time::sleep(LINGER * 2).await;
            request(3..5, 2)
        }));
        let sent = coalesce(stream::iter([request(3..3, 2)]).chain(late)).map(summary);
        assert_eq!(sent.collect::<Vec<_>>().await, [(0, 2), (2, 2)]);
    }
}

//! The Raft messages whose openraft types lack the released wire format.

use openraft::errors::NetworkError;
use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use super::types::{LogId, TypeConfig, Vote};

/// A request for a vote or a pre-vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteMessage {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    /// Whether a leadership transfer started the election.
    pub(crate) leadership_transfer: bool,
}

impl VoteMessage {
    /// The request for openraft, which overrides the lease of the leader with the vote `leader`.
    pub(crate) fn authorized_by(self, leader: Option<Vote>) -> VoteRequest<TypeConfig> {
        VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: leader,
        }
    }
}

impl From<VoteRequest<TypeConfig>> for VoteMessage {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote,
            last_log_id: request.last_log_id,
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

/// The response to entries or to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    /// The replica holds all entries of the request.
    Success,
    /// The replica holds the entries up to this one. No release sends it.
    PartialSuccess(Option<LogId>),
    /// The replica lacks the entry before those of the request.
    Conflict,
    /// The replica has voted for a later leader.
    HigherVote(Vote),
}

impl AppendResponse {
    /// The result for openraft of a request whose entries follow `before` and end with `last`.
    ///
    /// # Errors
    /// For a conflict with the start of the log, which no correct replica reports.
    pub(crate) fn into_result(
        self,
        before: Option<LogId>,
        last: Option<LogId>,
    ) -> Result<AppendResult<TypeConfig>, NetworkError<TypeConfig>> {
        match (self, before) {
            (Self::Success, _) => Ok(Ok(last)),
            (Self::PartialSuccess(held), _) => Ok(Ok(held)),
            (Self::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
            (Self::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (Self::Conflict, None) => Err(NetworkError::from_string(
                "the replica reported a conflict with the start of the log",
            )),
        }
    }
}

impl From<AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use enfilade_meta::api::encoding::{decode, encode};

    fn leader() -> Vote {
        Vote::new_committed(4, 2)
    }

    fn entry(index: u64) -> Option<LogId> {
        Some(LogId::new(leader().leader_id.to_committed(), index))
    }

    #[test]
    fn a_vote_request_keeps_its_released_encoding() {
        for (from, flag) in [(None, 0), (Some(leader()), 1)] {
            let request = VoteRequest {
                vote: Vote::new(5, 3),
                last_log_id: entry(9),
                leadership_transfer_from: from,
            };
            let bytes = encode(&VoteMessage::from(request.clone()));
            assert_eq!(bytes[..], [1, 5, 3, 0, 1, 4, 2, 9, flag]);
            let received: VoteMessage = decode(&bytes).unwrap();
            assert_eq!(received.authorized_by(from), request);
        }
    }

    #[test]
    fn an_append_result_keeps_its_released_encoding() {
        let log_id = entry(7).unwrap();
        for (result, released) in [
            (Ok(entry(9)), &[1, 0][..]),
            (Err(AppendError::Conflict { log_id, hint: None }), &[1, 2]),
            (Err(AppendError::HigherVote(leader())), &[1, 3, 4, 2, 1]),
        ] {
            assert_eq!(encode(&AppendResponse::from(result.clone())), released);
            let received: AppendResponse = decode(released).unwrap();
            assert_eq!(received.into_result(entry(7), entry(9)), Ok(result));
        }
        let impossible = AppendResponse::Conflict.into_result(None, entry(9));
        assert!(impossible.is_err());
    }
}

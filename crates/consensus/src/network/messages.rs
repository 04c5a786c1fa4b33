//! Message types that nodes send in place of openraft's types, so that every release of Reeve can decode them.

use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use crate::types::{C, LogId, Vote};

/// The response to a single append request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    /// No release sends this variant.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    pub(crate) fn of(result: AppendResult<C>) -> AppendResponse {
        match result {
            Ok(_) => AppendResponse::Success,
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }

    /// Returns `None` if the peer reports a conflict although the request names no previous entry. A correct peer
    /// never does that.
    pub(crate) fn into_result(self, request: &AppendEntriesRequest<C>) -> Option<AppendResult<C>> {
        Some(match self {
            AppendResponse::Success => Ok(request.last_log_id()),
            AppendResponse::PartialSuccess(last) => Ok(last),
            AppendResponse::Conflict => {
                Err(AppendError::Conflict { log_id: request.prev_log_id?, hint: None })
            }
            AppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteMessage {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    /// Whether the election is part of a leadership transfer. It is part of the released format, and is not read.
    #[serde(default)]
    pub(crate) leadership_transfer: bool,
    /// The vote of the leader that ordered the transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) leadership_transfer_from: Option<Vote>,
}

impl VoteMessage {
    pub(crate) fn of(request: VoteRequest<C>) -> VoteMessage {
        VoteMessage {
            vote: request.vote,
            last_log_id: request.last_log_id,
            leadership_transfer: request.leadership_transfer_from.is_some(),
            leadership_transfer_from: request.leadership_transfer_from,
        }
    }

    /// Converts the message to openraft's type.
    pub(crate) fn into_request(self) -> VoteRequest<C> {
        VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: self.leadership_transfer_from,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_the_leader_that_ordered_a_transfer() {
        let own = Vote::new_committed(3, 1);
        let sent = |from| {
            VoteMessage::of(VoteRequest {
                vote: Vote::new(4, 2),
                last_log_id: None,
                leadership_transfer_from: from,
            })
        };
        assert!(sent(Some(own)).leadership_transfer && !sent(None).leadership_transfer);
        for from in [Some(own), None] {
            assert_eq!(sent(from).into_request().leadership_transfer_from, from);
        }
    }
}

//! The encoding of the openraft messages whose types differ from those of releases up to 0.4.0.

use crate::types::{LogId, TypeConfig, Vote, decode, encode};
use openraft::raft::{AppendResult, StreamAppendError, VoteRequest};
use openraft_rt::AsyncRuntime;
use serde::{Deserialize, Serialize};
use std::io;

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct WireVoteRequest<RT: AsyncRuntime> {
    vote: Vote<RT>,
    last_log_id: Option<LogId<RT>>,
    /// Releases up to 0.4.0 know only this flag.
    #[serde(default)]
    leadership_transfer: bool,
    #[serde(default)]
    leadership_transfer_from: Option<Vote<RT>>,
}

type WireAppendResult<RT> = Result<Option<LogId<RT>>, StreamAppendError<TypeConfig<RT>>>;

pub(crate) fn encode_vote_request<RT: AsyncRuntime>(request: VoteRequest<TypeConfig<RT>>) -> io::Result<Vec<u8>> {
    let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
    let leadership_transfer = leadership_transfer_from.is_some();
    encode(&WireVoteRequest::<RT> { vote, last_log_id, leadership_transfer, leadership_transfer_from })
}

/// Decodes a vote request. If it is for a leadership transfer but does not name the leader, that is the leader of the
/// preceding term, which `own_vote` may name.
pub(crate) fn decode_vote_request<RT: AsyncRuntime>(
    body: &[u8],
    own_vote: Vote<RT>,
) -> io::Result<VoteRequest<TypeConfig<RT>>> {
    let wire: WireVoteRequest<RT> = decode("a vote request", body)?;
    let is_next_term = wire.vote.leader_id.term.checked_sub(1) == Some(own_vote.leader_id.term);
    let implied = (wire.leadership_transfer && is_next_term).then_some(own_vote);
    let leadership_transfer_from = wire.leadership_transfer_from.or(implied);
    Ok(VoteRequest { vote: wire.vote, last_log_id: wire.last_log_id, leadership_transfer_from })
}

pub(crate) fn encode_append_result<RT: AsyncRuntime>(result: AppendResult<TypeConfig<RT>>) -> io::Result<Vec<u8>> {
    encode::<WireAppendResult<RT>>(&result.map_err(Into::into))
}

pub(crate) fn decode_append_result<RT: AsyncRuntime>(body: &[u8]) -> io::Result<AppendResult<TypeConfig<RT>>> {
    Ok(decode::<WireAppendResult<RT>>("a peer's response", body)?.map_err(Into::into))
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft_rt_tokio::TokioRuntime as RT;

    #[derive(Serialize, Deserialize)]
    struct ReleasedVoteRequest {
        vote: Vote<RT>,
        last_log_id: Option<LogId<RT>>,
        leadership_transfer: bool,
    }

    #[test]
    fn leadership_transfer_is_understood_between_releases() {
        let (leader, vote) = (Vote::<RT>::new_committed(4, 1), Vote::<RT>::new(5, 2));
        for from in [None, Some(leader)] {
            let request = VoteRequest { vote, last_log_id: None, leadership_transfer_from: from };
            let released: ReleasedVoteRequest =
                decode("", &encode_vote_request::<RT>(request.clone()).unwrap()).unwrap();
            assert_eq!(released.leadership_transfer, from.is_some());
            let body = encode(&released).unwrap();
            assert_eq!(decode_vote_request::<RT>(&body, leader).unwrap(), request);
            let later_leader = Vote::<RT>::new_committed(5, 3);
            assert_eq!(decode_vote_request::<RT>(&body, later_leader).unwrap().leadership_transfer_from, None);
        }
    }
}

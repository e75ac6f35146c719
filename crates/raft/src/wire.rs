//! The encoding of an append's result, whose type in openraft differs from the one that managers exchange.

use crate::types::{LogId, TypeConfig, decode, encode};
use openraft::raft::{AppendResult, StreamAppendError};
use openraft_rt::AsyncRuntime;
use std::io;

type WireAppendResult<RT> = Result<Option<LogId<RT>>, StreamAppendError<TypeConfig<RT>>>;

pub(crate) fn encode_append_result<RT: AsyncRuntime>(result: AppendResult<TypeConfig<RT>>) -> io::Result<Vec<u8>> {
    encode::<WireAppendResult<RT>>(&result.map_err(Into::into))
}

pub(crate) fn decode_append_result<RT: AsyncRuntime>(body: &[u8]) -> io::Result<AppendResult<TypeConfig<RT>>> {
    Ok(decode::<WireAppendResult<RT>>("a peer's response", body)?.map_err(Into::into))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Vote;
    use openraft::raft::VoteRequest;
    use openraft_rt_tokio::TokioRuntime as RT;
    use serde::{Deserialize, Serialize};

    /// The vote request of release 0.6.0.
    #[derive(Serialize, Deserialize)]
    struct ReleasedVoteRequest {
        vote: Vote<RT>,
        last_log_id: Option<LogId<RT>>,
        #[serde(default)]
        leadership_transfer: bool,
        #[serde(default)]
        leadership_transfer_from: Option<Vote<RT>>,
    }

    #[test]
    fn leadership_transfer_is_understood_between_releases() {
        let (leader, vote) = (Vote::<RT>::new_committed(4, 1), Vote::<RT>::new(5, 2));
        for from in [None, Some(leader)] {
            let request = VoteRequest::<TypeConfig<RT>> { vote, last_log_id: None, leadership_transfer_from: from };
            let mut released: ReleasedVoteRequest = decode("", &encode(&request).unwrap()).unwrap();
            assert_eq!(released.leadership_transfer_from, from);
            released.leadership_transfer = from.is_some();
            assert_eq!(decode::<VoteRequest<TypeConfig<RT>>>("", &encode(&released).unwrap()).unwrap(), request);
        }
    }
}

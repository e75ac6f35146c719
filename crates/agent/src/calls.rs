//! The requests that a manager sends to an agent, and their encoding in `proto/exec.proto`. Both ends use this module.
//!
//! Requests about containers have protobuf messages of their own. Every other request is an [`AgentRequest`].

use engine::{ExecState, NewExec, TerminalSize};
use model::{HostFacts, ProbeReport, ProbeRequest, VolumeCall, VolumeMessage, persisted};
use proxy::{AccessLogPage, AccessLogQuery};
use rpc::proto::exec as proto;
use rpc::proto::exec::agent_message::Body;
use rpc::proto::exec::call::What;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A request that travels, like its response, as MessagePack with field names.
pub trait AgentRequest: DeserializeOwned {
    /// The agent's response.
    type Response;

    /// Encodes the request.
    fn encode(&self) -> What;
    /// Encodes the response.
    fn encode_response(response: &Self::Response) -> Body;
    /// Decodes the response. Returns `None` if it is malformed or belongs to another kind of request.
    fn decode_response(body: &Body) -> Option<Self::Response>;
}

/// Implements [`AgentRequest`]. A row names the variant and the type of a request, and then those of its response.
macro_rules! agent_requests {
    ($($what:ident($request:ty) => $body:ident($response:ty),)*) => {$(
        impl AgentRequest for $request {
            type Response = $response;

            fn encode(&self) -> What {
                What::$what(to_bytes(self))
            }

            fn encode_response(response: &$response) -> Body {
                Body::$body(to_bytes(response))
            }

            fn decode_response(body: &Body) -> Option<$response> {
                let Body::$body(bytes) = body else { return None };
                persisted::decode(bytes).ok()
            }
        }
    )*};
}

agent_requests! {
    Probe(ProbeRequest) => Probed(ProbeReport),
    Volume(VolumeCall) => VolumeResult(VolumeMessage),
    AccessLog(AccessLogQuery) => AccessLogPage(AccessLogPage),
    SavedLogs(model::SavedLogsQuery) => SavedLogList(Vec<model::SavedLog>),
    DescribeHost(HostFactsRequest) => HostFacts(HostFacts),
    ProbeProxies(model::ProxyProbe) => ProxiesProbed(model::ProxyProbeReport),
    LookUpImages(model::ImageQuery) => ImageAccess(Vec<model::ImageAccess>),
    ProbeRoutes(model::RouteProbeRequest) => RouteAnswers(Vec<model::RouteAnswer>),
    FindDataChange(model::DataChangeQuery) => HasDataChanged(bool),
}

/// A request for the facts about a node's host.
#[derive(Debug, Serialize, Deserialize)]
pub struct HostFactsRequest {}

/// Encodes plain data, which cannot fail.
pub(crate) fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    model::persisted::encode(value).unwrap_or_default()
}

// --- containers ---

/// Encodes a terminal size.
pub fn size_to_proto(size: TerminalSize) -> proto::Size {
    proto::Size { height: size.height.into(), width: size.width.into() }
}

pub(crate) fn size_from_proto(size: proto::Size) -> TerminalSize {
    let number = |n: u32| u16::try_from(n).unwrap_or(u16::MAX);
    TerminalSize { height: number(size.height), width: number(size.width) }
}

/// Encodes the request to create an exec instance.
pub fn create_to_proto(container_id: String, exec: NewExec) -> proto::Create {
    proto::Create {
        container_id,
        command: exec.command,
        env: exec.env,
        dir: exec.dir,
        user: exec.user,
        tty: exec.tty,
        attach_stdin: exec.attach_stdin,
        attach_stdout: exec.attach_stdout,
        attach_stderr: exec.attach_stderr,
        privileged: exec.privileged,
        detach_keys: exec.detach_keys,
        size: exec.size.map(size_to_proto),
    }
}

pub(crate) fn create_from_proto(request: proto::Create) -> NewExec {
    NewExec {
        command: request.command,
        env: request.env,
        dir: request.dir,
        user: request.user,
        tty: request.tty,
        attach_stdin: request.attach_stdin,
        attach_stdout: request.attach_stdout,
        attach_stderr: request.attach_stderr,
        privileged: request.privileged,
        detach_keys: request.detach_keys,
        size: request.size.map(size_from_proto),
    }
}

pub(crate) fn state_to_proto(state: ExecState) -> proto::State {
    let ExecState { container, running, exit_code, pid, config } = state;
    let made = create_to_proto(String::new(), NewExec { env: Vec::new(), dir: String::new(), size: None, ..config });
    proto::State { container_id: container, running, exit_code, pid, made: Some(made) }
}

/// Decodes the state of an exec instance.
pub fn state_from_proto(state: proto::State) -> ExecState {
    let proto::State { container_id, running, exit_code, pid, made } = state;
    let config = create_from_proto(made.unwrap_or_default());
    ExecState { container: container_id, running, exit_code, pid, config }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_responses_keep_their_released_encoding() {
        let probe = ProbeRequest { id: "p".into(), data_path_port: 4789, ..ProbeRequest::default() };
        assert_eq!(probe.encode(), What::Probe(model::persisted::encode(&probe).unwrap()));
        let report = ProbeReport::default();
        let probed = Body::Probed(model::persisted::encode(&report).unwrap());
        assert_eq!(ProbeRequest::encode_response(&report), probed);
        assert_eq!(ProbeRequest::decode_response(&probed), Some(report));

        let (query, page) = (AccessLogQuery::default(), AccessLogPage::default());
        assert_eq!(query.encode(), What::AccessLog(model::persisted::encode(&query).unwrap()));
        let encoded = Body::AccessLogPage(model::persisted::encode(&page).unwrap());
        assert_eq!(AccessLogQuery::encode_response(&page), encoded);
        assert_eq!(AccessLogQuery::decode_response(&probed), None);
    }
}

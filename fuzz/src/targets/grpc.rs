//! Fuzzes the real node-to-node services: gRPC framing, protobuf, and the embedded MessagePack.

use super::{InputRunner, Target, ensure};
use crate::targets::grpc::manager::{Manager, description, id, task};
use ::store::StoreClient as _;
use http_body_util::BodyExt as _;
use model::{Role, TaskState, TaskStatus};
use prost::Message;
use rpc::proto::{ca as ca_pb, cluster, dispatcher as pb, logs, raft};
use std::time::Duration;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt as _;

// Includes the dispatcher's test fixtures directly, because a copy could diverge from them.
#[allow(clippy::all, missing_docs, unreachable_pub, dead_code)]
#[path = "../../../crates/dispatcher/tests/common/mod.rs"]
mod manager;

/// The timeout for one call, in virtual time. Without it, a streaming call could stay open indefinitely.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the next frame of a response. It is in virtual time, so it expires as soon as all tasks are idle.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1);

/// The dispatcher RPCs, indexed by an input's first byte. The next two byte values are `REPORT` and `RAW`. Any higher
/// value selects a message type for `check_message`.
const CALLS: [&str; 3] = [
    "/swarmlite.dispatcher.v1.Dispatcher/Session",
    "/swarmlite.dispatcher.v1.Dispatcher/Assignments",
    "/swarmlite.dispatcher.v1.Dispatcher/UpdateTaskStatus",
];
/// An input that starts with this byte is a `ReportRequest`, which a manager sends to the leader.
const REPORT: u8 = 3;
/// An input that starts with this byte is a call whose body already includes the gRPC frame header.
const RAW: u8 = 4;

pub(super) const TARGET: Target = Target {
    name: "grpc",
    about: "messages between nodes: gRPC frames and protobuf, as handled by the dispatcher and the leader",
    corpus,
    dictionary: &[
        b"\x0a",
        b"\x12",
        b"\x1a",
        b"\x22",
        b"\x0a\xff\xff\xff\xff\x0f",
        b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        b"\x0b",
        b"\x0c",
        b"\x0a\x00",
        b"\x12\x00",
        b"\x00\xff\xff\xff\xff",
        b"\x01\x00\x00\x00\x01",
        b"\x00\x00\x00\x00\x00",
        b"0000000000000000000000001",
        b"0000000000000000000000002",
        b"\x80",
        b"\xc0",
        b"\xdf\xff\xff\xff\xff",
        b"\xa5state",
        b"\xa7Running",
        b"\xa8Complete",
        b"\xa6Failed",
        b"\xa8hostname",
        b"\xd9\xff",
    ],
    bytes_max: 64 * 1024,
    start,
};

fn corpus() -> Vec<Vec<u8>> {
    let tagged = |kind: u8, message: Vec<u8>| [&[kind][..], &message].concat();
    let status = |state| {
        model::persisted::encode(&TaskStatus { state, ..Default::default() }).expect("a status is serializable")
    };
    let update =
        pb::TaskStatusUpdate { task_id: id::<model::TaskId>(10).to_string(), status: status(TaskState::Running) };
    let session = cluster::SessionReport {
        node_id: id::<model::NodeId>(1).to_string(),
        silent_ms: 5,
        grace_ms: 3000,
        addr: "10.0.0.1".into(),
        description: Vec::new(),
        closed: false,
        description_mark: 0,
        aborted: false,
    };
    let report = cluster::ReportRequest {
        statuses: vec![cluster::TaskStatusReport {
            node_id: id::<model::NodeId>(1).to_string(),
            task_id: id::<model::TaskId>(10).to_string(),
            status: status(TaskState::Failed),
        }],
        sessions: vec![session],
        overdue: vec![id::<model::NodeId>(2).to_string()],
    };
    let updates = pb::UpdateTaskStatusRequest { session_id: "s".into(), updates: vec![update] }.encode_to_vec();
    let mut framed = vec![2, 0];
    framed.extend(u32::try_from(updates.len()).unwrap_or_default().to_be_bytes());
    framed.extend(&updates);
    let have = Some(pb::Position { term: 1, index: 2, ..Default::default() });
    let network = pb::KnownNetwork { network_id: id::<model::NetworkId>(1).to_string(), index: 2, digest: 3 };
    let known = pb::KnownNetworks { known: vec![network] };
    let message = |n: u8, bytes: Vec<u8>| tagged(8 + n, bytes);
    vec![
        tagged(0, description("host").encode_to_vec()),
        tagged(1, pb::AssignmentsRequest { session_id: "s".into(), have, ..Default::default() }.encode_to_vec()),
        tagged(1, pb::AssignmentsRequest { networks: Some(known), ..Default::default() }.encode_to_vec()),
        tagged(2, updates.clone()),
        tagged(REPORT, report.encode_to_vec()),
        tagged(RAW, framed),
        message(
            0,
            ca_pb::IssueNodeCertificateRequest {
                token: "SWMTKN-1-a-b".into(),
                csr_pem: "x".into(),
                ..Default::default()
            }
            .encode_to_vec(),
        ),
        message(1, cluster::ProposeRequest { transaction: vec![0x80] }.encode_to_vec()),
        message(
            2,
            cluster::JoinRequest { raft_id: 7, addr: "10.0.0.1:2377".into(), ..Default::default() }.encode_to_vec(),
        ),
        message(
            3,
            logs::PublishRequest { subscription_id: "s".into(), batch: Some(logs::LogBatch::default()) }
                .encode_to_vec(),
        ),
        message(
            4,
            raft::SnapshotChunk { header: vec![1], total_bytes: 1, offset: 0, data: vec![1], crc32c: 1 }
                .encode_to_vec(),
        ),
        message(
            5,
            pb::SessionMessage { session_id: "s".into(), desired_role: "worker".into(), ..Default::default() }
                .encode_to_vec(),
        ),
        message(6, pb::AssignmentsMessage { position: have, follows: have, ..Default::default() }.encode_to_vec()),
        message(7, logs::Subscription { id: "a".into(), task_id: "b".into(), ..Default::default() }.encode_to_vec()),
    ]
}

fn start() -> InputRunner {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    let runtime = runtime.expect("failed to build the runtime");
    let manager = runtime.block_on(async {
        let manager = Manager::start().await;
        manager.put([task(10, 1, TaskState::Assigned), task(20, 2, TaskState::Assigned)]).await;
        manager
    });
    let routes = Routes::new(rpc::dispatcher_server(manager.dispatcher.clone())).prepare();
    Box::new(move |input| {
        let Some((kind, bytes)) = input.split_first() else { return Ok(()) };
        match *kind {
            kind if usize::from(kind) < CALLS.len() => {
                let mut body = vec![0];
                body.extend(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
                body.extend_from_slice(bytes);
                runtime.block_on(call(&routes, CALLS[usize::from(kind)], body))?;
            }
            REPORT => {
                if let Ok(report) = cluster::ReportRequest::decode(bytes) {
                    let reports = manager.leader_client.reports.clone();
                    let _ignored = runtime
                        .block_on(async move { tokio::time::timeout(CALL_TIMEOUT, reports.report(report)).await });
                }
            }
            RAW => {
                let Some((which, body)) = bytes.split_first() else { return Ok(()) };
                runtime.block_on(call(&routes, CALLS[usize::from(*which) % CALLS.len()], body.to_vec()))?;
            }
            other => check_message(other, bytes)?,
        }
        // Calls come from node 1, so they must not change node 2's task. A report is exempt: it comes from a manager.
        let state = manager.store.local();
        let foreign = state.task(&id(20)).map(|t| t.status.state);
        ensure(foreign == Some(TaskState::Assigned) || *kind == REPORT, || {
            format!("node 1 moved node 2's task to {foreign:?}")
        })
    })
}

/// Makes a call as node 1.
async fn call(routes: &Routes, path: &str, body: Vec<u8>) -> Result<(), String> {
    let mut request = http::Request::post(path)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        // The server must ignore an identity that the client claims in a header.
        .header("x-forwarded-node", "0000000000000000000000002")
        .body(Body::new(http_body_util::Full::new(bytes::Bytes::from(body))))
        .map_err(|e| e.to_string())?;
    request.extensions_mut().insert(ca::Peer { node_id: id(1), role: Role::Worker, cluster_id: id(1) });
    let exchange = async {
        let response = routes.clone().oneshot(request).await.map_err(|e| format!("{path}: {e}"))?;
        ensure(response.status() == 200, || format!("{path}: {}", response.status()))?;
        let mut body = response.into_body();
        // Read up to four frames, stopping early if the service is idle. Waiting for a frame lets the service's
        // background tasks run.
        for _ in 0..4 {
            match tokio::time::timeout(IDLE_TIMEOUT, body.frame()).await {
                Ok(Some(Ok(_frame))) => {}
                _ => break,
            }
        }
        Ok(())
    };
    tokio::time::timeout(CALL_TIMEOUT, exchange)
        .await
        .unwrap_or_else(|_| Err(format!("{path}: no response within {CALL_TIMEOUT:?}")))
}

/// Decodes `bytes` as the message type that `kind` selects. On success, checks that the message survives a round trip.
fn check_message(kind: u8, bytes: &[u8]) -> Result<(), String> {
    match kind % 8 {
        0 => check_round_trip::<ca_pb::IssueNodeCertificateRequest>(bytes),
        1 => check_round_trip::<cluster::ProposeRequest>(bytes),
        2 => check_round_trip::<cluster::JoinRequest>(bytes),
        3 => check_round_trip::<logs::PublishRequest>(bytes),
        4 => check_round_trip::<raft::SnapshotChunk>(bytes),
        5 => check_round_trip::<pb::SessionMessage>(bytes),
        6 => check_round_trip::<pb::AssignmentsMessage>(bytes),
        _ => check_round_trip::<logs::Subscription>(bytes),
    }
}

fn check_round_trip<M: Message + Default + PartialEq>(bytes: &[u8]) -> Result<(), String> {
    let Ok(message) = M::decode(bytes) else { return Ok(()) };
    let read = M::decode(&*message.encode_to_vec());
    ensure(read.as_ref().is_ok_and(|read| *read == message), || "the message changed in a round trip".into())
}

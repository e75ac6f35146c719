//! A simulated attacker that checks authorization (S25 to S27 in `docs/internals/specification.md`). It copies the keys
//! of workers and managers. Some of these nodes are later demoted or removed. The attacker uses the keys to call random
//! gRPC methods, including some that the authorization table does not list. Each call is made with and without forged
//! identity metadata.

use super::host::SimHost;
use super::net::{SimNet, UdpFaults};
use super::user::{Phase, RunState};
use crate::event;
use crate::rng::SeededRand;
use ca::Identity;
use invariants::{AccessClass, ObservedCall, Violation, check_call, check_claims};
use model::Role;
use parking_lot::Mutex;
use rpc::access::TABLE;
use rpc::{ChannelTimings, Channels, RequiredRole};
use seams::{Env, RandExt as _, Tasks};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

/// The number of identities to keep. The oldest is dropped first.
const IDENTITIES_KEPT: usize = 10;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Calls that have no row in the authorization table.
const UNLISTED_PATHS: [&str; 4] = [
    "/swarmlite.cluster.v1.Cluster/propose",
    "/swarmlite.raft.v1.Raft/",
    "/grpc.health.v1.Health/Check",
    "/swarmkit.ca.NodeCA/IssueNodeCertificate",
];
/// Metadata keys that claim another identity, including those that SwarmKit's proxy trusts.
const FORGED_HEADERS: [&str; 4] =
    ["tls-cert-organizational-unit", "x-forwarded-node-id", "remote_addr", "x-forwarded-client-cert"];

pub(super) struct Intruder {
    pub rand: SeededRand,
    pub ip: IpAddr,
    /// All hosts. The initial managers come first.
    pub hosts: Vec<Arc<SimHost>>,
    pub run_state: Arc<Mutex<RunState>>,
    pub violations: Arc<Mutex<Vec<Violation>>>,
}

struct StolenIdentity {
    identity: Arc<Identity>,
    channels: Channels,
}

/// One attempt to make a call with a stolen identity.
struct Probe<'a> {
    path: &'static str,
    access: AccessClass,
    stolen: &'a StolenIdentity,
    addr: String,
}

// === impl Intruder ===

impl Intruder {
    /// Probes random hosts until the recovery phase ends.
    pub(super) async fn run(self) -> turmoil::Result {
        let tasks = Tasks::new();
        let mut stolen: Vec<StolenIdentity> = Vec::new();
        while self.run_state.lock().phase == Phase::Bootstrap {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        while self.run_state.lock().phase <= Phase::Recovery {
            if stolen.is_empty() || self.rand.chance(150) {
                self.steal(&mut stolen, &tasks);
            }
            if let (Some(identity), Some(host)) = (self.rand.pick(&stolen), self.rand.pick(&self.hosts)) {
                self.probe_host(identity, host).await;
            }
            tokio::time::sleep(self.rand.millis(50, 400)).await;
        }
        tasks.shutdown(Duration::from_secs(1)).await;
        Ok(())
    }

    /// Copies the current key and certificate of a random node.
    fn steal(&self, stolen: &mut Vec<StolenIdentity>, tasks: &Tasks) {
        // Prefer the last host: it may be removed during the run, and managers must then reject its keys.
        let host = if self.rand.chance(400) { self.hosts.last() } else { self.rand.pick(&self.hosts) };
        let Some(host) = host else { return };
        let Some(identity) = host.node().and_then(|n| n.watch_identity()) else { return };
        if stolen.iter().any(|s| Arc::ptr_eq(&s.identity, &identity)) {
            return;
        }
        let rand = Arc::new(SeededRand::new(self.rand.below(u64::MAX), "intruder's calls"));
        let udp = Arc::new(Mutex::new(UdpFaults::default()));
        let net = SimNet::new(self.ip, rand.clone(), udp, Arc::default(), tasks.clone());
        let disk = Arc::new(host.disk.clone());
        let env = Env { clock: host.clock.clone(), rand, net: Arc::new(net), disk };
        let (_, watch) = watch::channel(Some(identity.clone()));
        event!("intruder", "has the keys of {} as {:?}", host.name, identity.role);
        if stolen.len() == IDENTITIES_KEPT {
            stolen.remove(0);
        }
        stolen.push(StolenIdentity { identity, channels: Channels::new(env, watch, ChannelTimings::default()) });
    }

    // Promise: S25, S26, S27
    async fn probe_host(&self, stolen: &StolenIdentity, host: &SimHost) {
        let rows: Vec<(&'static str, AccessClass)> = TABLE
            .iter()
            .map(|row| (row.path, required_access(row.required_role)))
            .chain(UNLISTED_PATHS.map(|path| (path, AccessClass::Unlisted)))
            .filter(|(path, access)| is_harmless(path, *access, stolen.identity.role))
            .collect();
        let Some((path, access)) = self.rand.pick(&rows).copied() else { return };
        let probe_call = Probe { path, access, stolen, addr: format!("{}:2377", host.ip) };
        // Read the manager's local state before the call. That state determines whether the call is allowed.
        let state = || host.node().and_then(|n| n.watch_manager()).map(|m| m.store.local());
        let Some(before) = state() else { return };
        let Some(without_claims) = probe_call.call(false).await else { return };
        let claimed = probe_call.call(true).await;
        // The node that owns the key may have been promoted during the call. Report a violation only if the call was
        // forbidden in both the earlier and the later state.
        let Some(after) = state() else { return };
        let mut violations = Vec::new();
        for admitted in [Some(without_claims), claimed].into_iter().flatten() {
            let call = probe_call.outcome(admitted);
            let violates_both = !check_call(&after, &call).is_empty();
            violations.extend(check_call(&before, &call).into_iter().filter(|_| violates_both));
        }
        // Forged identity metadata must not change whether a call is admitted. Compare the two calls only if the
        // cluster state did not change between them.
        if let Some(claimed) = claimed.filter(|_| after.index() == before.index()) {
            violations.extend(check_claims(&probe_call.outcome(claimed), without_claims, claimed));
        }
        if !violations.is_empty() {
            let id = &stolen.identity.node_id;
            event!("intruder", "calls {path} on {} as {id}: admitted={without_claims}", host.name);
            self.violations.lock().extend(violations);
        }
    }
}

fn required_access(required: RequiredRole) -> AccessClass {
    match required {
        RequiredRole::Anonymous => AccessClass::Anyone,
        RequiredRole::Certified | RequiredRole::Member => AccessClass::Members,
        RequiredRole::Manager => AccessClass::Managers,
        RequiredRole::RaftPeer => AccessClass::Raft,
    }
}

/// Returns whether a probe leaves the cluster unchanged. An empty `Leave` with a manager's certificate would remove
/// that manager from the Raft group. A `Session` call would end the session of the node that owns the key.
fn is_harmless(path: &str, access: AccessClass, role: Role) -> bool {
    let disturbs = path.ends_with("/Session") || path.ends_with("/Leave") && role == Role::Manager;
    access != AccessClass::Anyone && !disturbs
}

// === impl Probe ===

impl Probe<'_> {
    /// Returns whether the call was admitted, or `None` if there was no connection or no response.
    async fn call(&self, with_claims: bool) -> Option<bool> {
        let channel = self.stolen.channels.manager(&self.addr).ok()?;
        let status = tokio::time::timeout(CALL_TIMEOUT, send_empty_call(channel, self.path, with_claims)).await.ok()?;
        match status {
            Ok(()) => Some(true),
            Err(status) if status.code() == Code::PermissionDenied => Some(false),
            Err(status) if rpc::not_sent(&status) => None,
            // The connection broke or the manager stopped, so there was no authorization decision.
            Err(status)
                if matches!(status.code(), Code::Unavailable | Code::Cancelled | Code::Unknown | Code::Internal) =>
            {
                None
            }
            Err(_) => Some(true),
        }
    }

    fn outcome(&self, admitted: bool) -> ObservedCall {
        let identity = &self.stolen.identity;
        ObservedCall {
            caller: identity.node_id.clone(),
            certificate: identity.role,
            issued_from: identity.state_index(),
            access: self.access,
            path: self.path.to_owned(),
            admitted,
        }
    }
}

/// Sends an empty message, regardless of the call's request type.
async fn send_empty_call(channel: Channel, path: &'static str, with_claims: bool) -> Result<(), tonic::Status> {
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.map_err(|e| tonic::Status::from_error(Box::new(e)))?;
    let mut request = Request::new(());
    if with_claims {
        for claim in FORGED_HEADERS {
            request.metadata_mut().insert(claim, tonic::metadata::MetadataValue::from_static("swarm-manager"));
        }
    }
    grpc.unary::<(), (), _>(request, PathAndQuery::from_static(path), ProstCodec::default()).await.map(drop)
}

//! Serves `History`, and decides who may call it.

use super::{CALLER_TTL, HistoryExchange};
use ca::{IssuanceClaim, Peer};
use dispatcher::Dispatcher;
use model::{HistoryMark, NodeId, Role};
use rpc::proto::history::{CompareRequest, CompareResponse, history_server};
use rpc::{AccessDenied, Admission};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

/// The `History` service.
pub(crate) struct HistoryService {
    pub(crate) exchange: Arc<HistoryExchange>,
    /// `None` on a manager that has stopped.
    pub(crate) dispatcher: Option<Dispatcher>,
}

/// Adds the check of `History` to a manager's other checks.
struct HistoryAdmission {
    exchange: Arc<HistoryExchange>,
    running: Option<Arc<dyn Admission>>,
}

#[tonic::async_trait]
impl history_server::History for HistoryService {
    async fn compare(&self, request: Request<CompareRequest>) -> Result<Response<CompareResponse>, Status> {
        let (caller, exchange) = (rpc::caller(&request)?, &self.exchange);
        let (CompareRequest { addr, mark }, local) = (request.into_inner(), (exchange.local)());
        if caller.role == Role::Manager && addr.parse::<SocketAddr>().is_ok() {
            // Without a state, this manager cannot tell whether the caller was removed.
            if local.state.cluster().is_some() && exchange.remember(&caller.node_id, &addr, local.state.index() + 1) {
                exchange.new_caller.notify_one();
            }
            let report = local.report.ok_or_else(|| Status::unavailable("this manager is starting"))?;
            let report = model::persisted::encode(&report).map_err(|error| rpc::internal(&error))?;
            return Ok(Response::new(CompareResponse { report, managers: Vec::new() }));
        }
        let mark = model::persisted::decode::<HistoryMark>(&mark).ok();
        match (local.state.node(&caller.node_id), &self.dispatcher, mark) {
            (Some(node), ..) if node.manager.is_some() && caller.role == Role::Worker => {
                let mut witnesses = exchange.witnesses.lock();
                witnesses.retain(|_, (at, _)| at.elapsed() < CALLER_TTL);
                witnesses.insert(caller.node_id, (Instant::now(), mark));
            }
            (None, Some(dispatcher), Some(mark)) => dispatcher.readmit(caller.node_id, mark),
            _ => {}
        }
        // A restored node may know only this manager, and be the last one that the others wait for.
        let others =
            exchange.managers().into_iter().filter(|_| !local.report.as_ref().is_some_and(|own| own.has_quorum()));
        Ok(Response::new(CompareResponse { report: Vec::new(), managers: others.map(|(_, addr)| addr).collect() }))
    }
}

impl HistoryService {
    /// Returns the checks of a server with this service. `running` has those of a manager that has not stopped.
    pub(crate) fn admission(&self, running: Option<Arc<dyn Admission>>) -> Arc<dyn Admission> {
        Arc::new(HistoryAdmission { exchange: self.exchange.clone(), running })
    }
}

impl Admission for HistoryAdmission {
    fn current_role(&self, node: &NodeId, issued: &IssuanceClaim) -> Option<Role> {
        self.running.as_ref()?.current_role(node, issued)
    }

    fn is_raft_peer(&self, node: &NodeId, issued: &IssuanceClaim) -> bool {
        self.running.as_ref().is_some_and(|running| running.is_raft_peer(node, issued))
    }

    fn check_revocation(&self, peer: &Peer, issued: &IssuanceClaim) -> Result<(), AccessDenied> {
        let local = (self.exchange.local)();
        match identity::is_revoked(&local.state, peer, issued) {
            false => Ok(()),
            true if local.report.is_some_and(|own| own.has_quorum()) => {
                Err(AccessDenied::Revoked(peer.node_id.clone()))
            }
            true => Err(AccessDenied::NotMember(peer.node_id.clone())),
        }
    }

    fn check_format(&self, node: &NodeId, stated: Option<u32>) -> Result<(), AccessDenied> {
        self.running.as_ref().map_or(Ok(()), |running| running.check_format(node, stated))
    }

    fn has_stopped(&self) -> bool {
        self.running.is_none()
    }

    fn has_manager_at(&self, address: IpAddr) -> bool {
        self.running.as_ref().is_some_and(|running| running.has_manager_at(address))
    }
}

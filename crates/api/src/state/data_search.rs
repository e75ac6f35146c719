//! Searches the nodes for the data of the services that a request changes. `features::existing_data` decides.

use super::backup_search::BackupFindings;
use super::node_calls::collect_within;
use crate::Api;
use control::volumes::has_had_data;
use docker_api::Failure;
use features::data_gate;
use features::existing_data::{Adoption, ChangeQuestion, Deployment, Findings, Refusal, Revert, Search, has_reported};
use model::{
    DataChangeQuery, DataQuery, NodeId, NodeState, Service, ServiceName, VolumeName, VolumeRequest, VolumeResponse,
};
use std::time::Duration;
use store::{Change, Object, Snapshot, Transaction};

/// The time that all nodes together have to answer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval at which a node without a session is asked again.
const NEW_NODE_INTERVAL: Duration = Duration::from_millis(250);

/// Whether a change needs a search, and the deployment that it belongs to.
#[derive(Clone, Copy)]
pub(super) enum DataSearch<'a> {
    None,
    For(Option<Deployment<'a>>),
}

/// A request's latest search. Further attempts to commit reuse the answers while the question and the nodes stay the
/// same, because waiting for the nodes again would invite the next conflict.
#[derive(Default)]
pub(crate) struct LastSearch {
    query: DataQuery,
    nodes: Vec<NodeId>,
    findings: Findings,
    unchanged: Vec<ChangeQuestion>,
    /// The backups of the volumes that start empty.
    pub(crate) backups: BackupFindings,
    /// The reverts that the search requires before the commit.
    pub(crate) reverts: Vec<Revert>,
}

impl Api {
    /// Returns the result of the gate and of the search for an authorized change that stores these services.
    pub(crate) async fn search_data(
        &self,
        before: &Snapshot,
        services: Vec<&Service>,
        deployment: Option<Deployment<'_>>,
        last: &mut LastSearch,
    ) -> Adoption {
        let consent = deployment.map(|deployment| deployment.consent).unwrap_or_default();
        let lost = data_gate::check(before, &services, consent);
        if !lost.is_empty() {
            let refusals = lost.into_iter().map(|(service, reason)| (service, Refusal::Unsafe(reason))).collect();
            return Adoption { refusals, ..Adoption::default() };
        }
        let Some(search) = Search::new(before, services.iter().copied(), deployment, self.grant().map(AsRef::as_ref))
        else {
            last.backups = BackupFindings::default();
            return Adoption::default();
        };
        let nodes = before.nodes().filter(|node| node.status.state != NodeState::Down);
        let (query, nodes) = (search.query(), Vec::from_iter(nodes.map(|node| node.id.clone())));
        if last.query != query || last.nodes != nodes {
            let mut findings = self.find_data(before, &query, nodes.clone()).await;
            findings.iter_mut().for_each(|(node, found)| features::existing_data::mark_outdated(before, node, found));
            let unchanged = self.find_unchanged(search.change_questions(&findings)).await;
            *last = LastSearch { query, nodes, findings, unchanged, ..std::mem::take(last) };
        }
        let mut adoption = search.decide(&last.findings, &last.unchanged, self.now());
        last.reverts.clone_from(&adoption.reverts);
        if adoption.refusals.is_empty() {
            self.search_backups(before, &adoption.empty_volumes, &mut last.backups).await;
            adoption.warnings.extend(last.backups.warnings());
            if deployment.is_some_and(|own| own.policy.refuses_hazards && !own.offers_restore) {
                // A stack that this swarm has run before is being reset, not rebuilt.
                let is_released = |name: &ServiceName, volume: &VolumeName| {
                    let mut own = services.iter().filter(|service| service.spec.name == *name);
                    own.any(|service| consent.covers(service, volume.as_str()) || has_had_data(before, &service.spec))
                };
                adoption.refusals.extend(last.backups.refusals(is_released));
            }
        }
        adoption
    }

    /// Returns the questions to which the nodes answer that the data has not changed.
    async fn find_unchanged(&self, questions: Vec<ChangeQuestion>) -> Vec<ChangeQuestion> {
        let swarm = &self.deps().swarm;
        let calls = Vec::from_iter(questions.into_iter().map(|(node, query)| async move {
            (!swarm.has_data_changed(&node, &query).await).then_some((node, query))
        }));
        collect_within(DataChangeQuery::TIMEOUT, calls).await
    }

    /// A node that has just joined is asked until it has its first session.
    async fn find_data(&self, state: &Snapshot, query: &DataQuery, nodes: Vec<NodeId>) -> Findings {
        let swarm = &self.deps().swarm;
        let calls = Vec::from_iter(nodes.into_iter().map(|node| async move {
            loop {
                match swarm.call_volume(&node, VolumeRequest::FindData(query.clone())).await {
                    Ok(VolumeResponse::Data(found)) => return Some((node, found)),
                    _ if state.node(&node).is_some_and(|node| has_reported(node)) => return None,
                    _ => tokio::time::sleep(NEW_NODE_INTERVAL).await,
                }
            }
        }));
        collect_within(SEARCH_TIMEOUT, calls).await.into_iter().collect()
    }

    /// Adds the result of the search to the authorized transaction of one service, and returns the warnings.
    pub(super) async fn adopt_data(
        &self,
        before: &Snapshot,
        tx: &mut Transaction,
        scope: DataSearch<'_>,
        last: &mut LastSearch,
    ) -> Result<Vec<String>, Failure> {
        let DataSearch::For(deployment) = scope else { return Ok(Vec::new()) };
        let services = Vec::from_iter(tx.changes.iter().filter_map(|change| match change {
            Change::Put(Object::Service(service)) => Some(service.as_ref()),
            _ => None,
        }));
        let adoption = self.search_data(before, services, deployment, last).await;
        if let Some((_, refusal)) = adoption.refusals.first() {
            return Err(self.refusal(refusal));
        }
        adoption.add_to(before, tx);
        Ok(adoption.warnings)
    }

    /// Returns the error for the client.
    pub(crate) fn refusal(&self, refusal: &Refusal) -> Failure {
        match refusal {
            Refusal::Unsafe(message) => Failure::new(409, message),
            Refusal::Denied(denial) => self.denied(denial),
        }
    }
}

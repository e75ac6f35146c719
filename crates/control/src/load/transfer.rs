//! Copies the history of resource usage and traffic to a manager that has just started. Each record covers one subject:
//! the swarm, a node, a service or a route.

use super::history::{Series, Subject};
use super::{Deployment, Load, MAX_DEPLOYMENTS, RequestMeter, RestartCounter};
use model::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The history of one subject. It is part of the protocol between managers, so new fields need a default.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HistoryRecord {
    /// The object that the history belongs to.
    pub subject: Subject,
    series: Series,
    restarts: RestartCounter,
    deployments: Vec<Deployment>,
    last_request: Option<Timestamp>,
}

// === impl Load ===

impl Load {
    /// Returns the history of the subject that follows `after`. If `after` is `None`, starts with the first subject.
    pub fn export_history(&self, after: Option<&Subject>) -> Option<HistoryRecord> {
        let (subject, series) = self.history.next_series(after)?;
        let (meter, restarts, deployments) = match subject {
            Subject::Swarm => (self.requests.as_ref(), None, None),
            Subject::Node(id) => (None, self.nodes.get(id).map(|node| &node.restarts), None),
            Subject::Service(id) => match self.service(id) {
                Some(service) => (service.requests.as_deref(), Some(&service.restarts), Some(&service.deployments)),
                None => (None, None, None),
            },
            Subject::Route(id, name) => (self.service(id).and_then(|s| s.routes.get(name)).map(|m| &**m), None, None),
        };
        Some(HistoryRecord {
            subject: subject.clone(),
            series: series.clone(),
            restarts: restarts.cloned().unwrap_or_default(),
            deployments: deployments.cloned().unwrap_or_default(),
            last_request: meter.map(|meter| meter.updated_at),
        })
    }

    /// Adds the part of another manager's history that this manager has missed. The counters that Prometheus reads, and
    /// the inputs of autoscaling and canary analysis, do not change.
    pub fn import_history(&mut self, record: HistoryRecord, now: Timestamp) {
        let meter = record.last_request.map(|at| {
            let mut meter = RequestMeter::new(now, Duration::ZERO);
            meter.updated_at = at;
            meter
        });
        match &record.subject {
            Subject::Swarm => self.requests = self.requests.take().or(meter),
            Subject::Node(id) => self.nodes.entry(id.clone()).or_default().restarts.merge(record.restarts),
            Subject::Service(id) => {
                let service = self.services.entry(id.clone()).or_default();
                service.requests = service.requests.take().or(meter.map(Box::new));
                service.restarts.merge(record.restarts);
                let all = &mut service.deployments;
                all.extend(record.deployments);
                all.sort_by_key(|deployment| deployment.at);
                all.dedup();
                let excess = all.len().saturating_sub(MAX_DEPLOYMENTS);
                all.drain(..excess);
            }
            Subject::Route(id, name) => {
                let Some(meter) = meter else { return };
                let routes = &mut self.services.entry(id.clone()).or_default().routes;
                routes.entry(name.clone()).or_insert_with(|| Box::new(meter));
            }
        }
        self.history.backfill(record.subject, record.series);
    }
}

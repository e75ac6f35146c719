//! Sample objects for version 7 of the golden files. Version 7 added the results of route probes, more facts for
//! rollbacks, and pull policies.

use model::*;
use std::sync::Arc;
use swarmlite_store::Object;

pub(crate) fn objects() -> Vec<Object> {
    vec![record().into(), service().into(), task().into()]
}

fn record() -> Config {
    let (mut record, service) = (super::rollouts::record([].into()), super::service());
    let (name, data) = (service.spec.name.clone(), record.payload_id());
    let id = RouteId { service: name.clone(), name: "shop".into(), url: "shop.test/".into() };
    let address = VirtualIp { network: super::id('w'), address: "10.0.1.2/24".parse().expect("an address") };
    let all = Arc::make_mut(record.rollouts.as_mut().expect("the sample has outcomes"));
    let answers = [RouteAnswer::Status(500), RouteAnswer::Silent, RouteAnswer::Closed];
    let route = |answer| RouteRecord { id: id.clone(), answer: Some(answer), since: Timestamp(97), has_answered: true };
    all.routes = answers.map(route).into();
    all.removed = vec![(name.clone(), vec![address])];
    all.restored_secrets = vec![(data, Timestamp(95))];
    all.versions.values_mut().for_each(|outcome| outcome.needs_newer = [name.clone()].into());
    all.latest.answered = [id].into();
    all.latest.retired = [(name.clone(), service.id)].into();
    all.latest.is_manual_rollback = true;
    all.latest.newer = [(name.clone(), service.spec)].into();
    let point = all.latest.restore.as_mut().expect("the sample has a restore point");
    (point.failing, point.at) = ([name.clone()].into(), Timestamp(94));
    point.handed_over_at = [(name, Timestamp(96))].into();
    record
}

fn port_check() -> PortCheck {
    let (host, path) = ("shop.test".into(), "/api".into());
    let probe = RouteProbe {
        host,
        path,
        port: Some(80),
        has_tls: true,
        is_http2: true,
        is_forwarded_https: true,
        ..RouteProbe::default()
    };
    PortCheck { routes: vec![probe], ..PortCheck::default() }
}

fn service() -> Service {
    let mut service = super::service();
    let rules = StartRules { prefers_local_image: true, forbids_pull: true, ..StartRules::default() };
    service.progress.start_rules = Some(Box::new(rules));
    let rollout = ServiceRollout { old_ports: [80].into(), port_check: Some(port_check()), ..Default::default() };
    service.progress.rollout = Some(Box::new(rollout));
    service
}

fn task() -> Task {
    let mut task = super::task();
    task.inherited =
        Some(Arc::new(Inherited { forbids_pull: true, port_check: Some(port_check()), ..Default::default() }));
    task.status.cause = Some(TaskCause::NotAnswering);
    task
}

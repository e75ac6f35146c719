//! Sample objects for version 5 of the golden files. Version 5 added the faults of nodes and proxies, expired copies,
//! the mark of backups that were taken while tasks ran, preempted tasks, stopped services and one-off commands.

use super::{id, local_data};
use model::*;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use swarmlite_store::{Object, Transaction};

const ONE_OFF: OneOffTask = OneOffTask { shares_volumes: true, follows_data: true, forbids_default_command: false };

pub(crate) fn objects() -> Vec<Object> {
    local_data::objects().into_iter().map(with_new_fields).collect()
}

fn add_probe_results(state: &mut RouteDnsState) {
    let address = IpAddr::from([203, 0, 113, 1]);
    let faults = [
        ProxyFault::LinkDown(address),
        ProxyFault::Unreachable(SocketAddr::new(address, 443)),
        ProxyFault::MissesTasks { services: [id('s')].into(), is_outdone: true },
        ProxyFault::Doubtful(SocketAddr::new(address, 80)),
        ProxyFault::Unverified(address),
    ];
    state.faults = ('a'..='e').map(id).zip(faults).collect();
    state.history.insert(address, AddressHistory { is_local: true, witnesses: [(443, [id('b')].into())].into() });
}

fn add_stop_and_command(service: &mut Service) {
    let (at, start, of) = (Timestamp(97), Some(StartOrder::AfterDependencies), service.spec.name.clone());
    service.progress.stop = Some(Box::new(ServiceStop {
        timeout: None,
        cause: model::StopCause::User,
        at,
        spec_version: 2,
        page: "Back soon".into(),
        start,
    }));
    service.progress.resumed_at = Some(at);
    service.progress.one_off = Some(Box::new(OneOffJob {
        of,
        is_attached: true,
        expires_at: at,
        is_overdue: true,
        is_detached: false,
        task: ONE_OFF,
    }));
    let container = Arc::make_mut(&mut service.spec.task).container_mut().expect("the sample has a container");
    let (path, mode) = ("/etc/app".parse().unwrap(), FileMode::try_from(0o755).unwrap());
    container.configs.push(ConfigReference {
        config_id: id('c'),
        config_name: "shop_conf".parse().unwrap(),
        target: ConfigTarget::File(FileTarget { path, uid: 0, gid: 0, mode, is_directory: true }),
        given: DataSelection::default(),
    });
}

fn with_new_fields(mut object: Object) -> Object {
    match &mut object {
        Object::Cluster(cluster) => {
            let cluster = Arc::make_mut(cluster);
            cluster.expired_copies = vec!["shop-pr-2".into()];
            let volumes = cluster.stack_copies.values_mut().flat_map(|copy| copy.volumes.values_mut());
            volumes.for_each(|volume| volume.is_live = true);
            add_probe_results(&mut cluster.route_dns);
        }
        Object::Node(node) => {
            let description = Arc::make_mut(node).description.as_mut().expect("the sample has a description");
            description.last_fault = Some("the proxy stopped responding".into());
        }
        Object::Service(service) => add_stop_and_command(Arc::make_mut(service)),
        Object::Task(task) => {
            let task = Arc::make_mut(task);
            task.status.cause = Some(TaskCause::Preempted);
            Arc::make_mut(task.inherited.get_or_insert_default()).one_off = Some(ONE_OFF);
        }
        Object::Volume(volume) => {
            Arc::make_mut(volume).drill.last_success.as_mut().expect("the sample has a drill").is_live = true;
        }
        _ => {}
    }
    object
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(98));
    for object in objects() {
        transaction.create(object);
    }
    transaction
}

//! Sample objects for the golden files `6-data`. Version 6 also added foreign copies, kept anonymous volumes, and the
//! facts about the data of services and tasks.

use super::{id, volumes};
use model::*;
use swarmlite_store::{Object, Transaction};

pub(crate) fn objects() -> Vec<Object> {
    let (mut service, mut task, mut adopted) = (super::service(), super::task(), volumes::volume());
    let (name, directory): (VolumeName, _) = ("a".repeat(64).parse().expect("a name"), "/srv/shop/data".to_owned());
    let kept_volumes: AnonymousVolumes = [("/kept".to_owned(), name.clone())].into();

    let location = PathLocation {
        with_data: [id('n')].into(),
        lacking: [id('m')].into(),
        is_shared: true,
        ..PathLocation::default()
    };
    service.progress.data = ServiceData {
        is_compose: true,
        kept_volumes: kept_volumes.clone(),
        paths: [("/srv/media".to_owned(), location)].into(),
        project_node: Some(id('n')),
        is_exclusive: true,
        ..ServiceData::default()
    };
    let names = || ["db".parse().expect("a name")].into();
    let rules = StartRules {
        started: names(),
        optional: names(),
        restarts_with: names(),
        is_implied_job: true,
        ..StartRules::default()
    };
    service.progress.start_rules = Some(rules.into());
    service.progress.rollout = Some(ServiceRollout { was_server: true, ..ServiceRollout::default() }.into());
    task.status.cause = Some(TaskCause::Interrupted);
    let sources =
        [DataSource::Volume(adopted.id.clone()), DataSource::Anonymous("/a".into()), DataSource::Bind("/b".into())];
    task.set_data(TaskData {
        is_compose: true,
        creates_paths: true,
        is_exclusive: true,
        kept_volumes,
        directories: [(adopted.id.clone(), directory.clone())].into(),
        left_behind: sources.map(|source| LeftData { node: id('m'), hostname: "host-m".into(), source }).into(),
        ..TaskData::default()
    });

    let mount = AnonymousMount { service: service.spec.name.clone(), stack: "shop".into(), path: "/kept".into() };
    let kept = Volume { anonymous: Some(mount), ..Volume::new(name) };
    (adopted.copies[0].origin, adopted.copies[1].origin) = (CopyOrigin::Volume, CopyOrigin::Directory(directory));
    adopted.adopted_on = Some(id('m'));
    adopted.replaced.push(ReplacedCopy {
        node: id('m'),
        hostname: "host-m".into(),
        name: "shop_data.oooooooo".parse().expect("a name"),
        replaced_at: Timestamp(93),
        origin: CopyOrigin::Volume,
        staleness: None,
    });
    vec![service.into(), task.into(), adopted.into(), kept.into(), node().into()]
}

fn node() -> Node {
    let mut node = super::node();
    let description = node.description.as_mut().expect("the sample has a description");
    description.compose_projects = vec!["shop".into()];
    description.foreign_ports = vec![ForeignPort {
        port: 443,
        protocol: Protocol::Udp,
        address: Some([10, 0, 0, 1].into()),
        container: "shop-web-1".into(),
        project: Some("shop".into()),
        is_proxy_port: true,
    }];
    node
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(98));
    for object in objects() {
        transaction.create(object);
    }
    transaction
}

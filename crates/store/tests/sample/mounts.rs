//! Sample objects for the golden files `8`: the record of a service's mounts, separate copies, marks, the services of
//! Compose projects, local ports, confined copies and the checks of pages.

use model::*;
use swarmlite_store::Object;

pub(crate) fn objects() -> Vec<Object> {
    let (mut service, mut task, mut node) = (super::service(), super::task(), super::node());
    let mut volume = super::volumes::volume();
    volume.separate.clone_from(&volume.copies);
    volume.raise_mark(&node.id, Timestamp(97));
    service.progress.data = ServiceData { is_compose: true, has_one_copy: true, ..ServiceData::default() };
    task.set_data(TaskData {
        marks: [(volume.id.clone(), Timestamp(96))].into(),
        path_marks: [("/srv/files".into(), Timestamp(95))].into(),
        ..TaskData::default()
    });
    let description = node.description.as_mut().expect("the sample has a description");
    description.compose_services = [("blog".into(), ["db".into()].into())].into();
    description.reads_format = 8;
    description.is_disk_exhausted = true;
    service.progress.local_ports = [5432].into();
    volume.backup.manual = vec![Timestamp(93)];
    let redirects = RedirectScope { prefix: "/api".into(), task_prefix: "/".into(), excluded: vec!["/api/v1".into()] };
    let probe = RouteProbe { redirects: Some(redirects), needs_page: true, ..RouteProbe::default() };
    let port_check = Some(PortCheck { routes: vec![probe], ..PortCheck::default() });
    task.inherited =
        Some(Inherited { is_behind_traefik: true, is_confined: true, port_check, ..Inherited::default() }.into());
    let id = RouteId { service: service.spec.name.clone(), name: "shop.test".into(), url: "shop.test/".into() };
    let latest = Rollout { pages: [id.clone()].into(), ..Rollout::default() };
    let routes =
        vec![RouteRecord { id, answer: Some(RouteAnswer::NoPage(404)), since: Timestamp(92), has_answered: true }];
    let config = Config {
        rollouts: Some(StackRollouts { latest, routes, ..StackRollouts::default() }.into()),
        ..super::config()
    };
    let mut cluster = super::cluster();
    cluster.stack_copies.insert("preview".into(), StackCopy { is_confined: true, ..StackCopy::default() });
    let rows = RecordedMount {
        subpath: "db".into(),
        has_volume_record: true,
        ..RecordedMount::new(DataSource::Volume(volume.id.clone()))
    };
    let files = RecordedMount {
        node: Some(node.id.clone()),
        marks: [(node.id.clone(), Timestamp(94))].into(),
        ..RecordedMount::new(DataSource::Bind("/srv/files".into()))
    };
    let cache = RecordedMount { is_of_image: true, ..RecordedMount::new(DataSource::Anonymous("/cache".into())) };
    let mounts = [("/data".into(), rows), ("/files".into(), files), ("/cache".into(), cache)].into();
    let record = MountRecord {
        id: service.spec.name.clone(),
        meta: Meta::default(),
        stack: "shop".into(),
        mounts,
        mesh_ports: [8080].into(),
        latest_ports: vec![testing::port(8080)],
    };
    vec![service.into(), task.into(), node.into(), volume.into(), record.into(), config.into(), cluster.into()]
}

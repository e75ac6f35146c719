//! Sample objects for the golden files `8`: the record of a service's mounts, separate copies, marks, and the services
//! of Compose projects.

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
    let record = MountRecord { id: service.spec.name.clone(), meta: Meta::default(), stack: "shop".into(), mounts };
    vec![service.into(), task.into(), node.into(), volume.into(), record.into()]
}

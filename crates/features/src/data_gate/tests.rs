//! Tests the gate as data: the mounts before a change, those after it, and the data that the refusals name.

use super::{Consent, check};
use model::*;
use std::sync::Arc;
use store::{Draft, Snapshot, Transaction};

/// Parses `SOURCE:TARGET[:ro]` or `TARGET`. `VOLUME+PATH` mounts a part of a volume.
fn mount(text: &str) -> Mount {
    let parts = Vec::from_iter(text.split(':'));
    let (source, target) = if parts.len() == 1 { ("", parts[0]) } else { (parts[0], parts[1]) };
    let (source, subpath) = source.split_once('+').unwrap_or((source, ""));
    Mount {
        kind: if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume },
        source: source.into(),
        volume_subpath: subpath.into(),
        target: target.into(),
        read_only: parts.len() == 3,
        ..Mount::default()
    }
}

fn service(mounts: &str) -> Service {
    let mut service = testing::service("shop_db");
    service.spec.mode = Mode::Replicated { replicas: 1 };
    service.spec.labels.insert(STACK_LABEL.into(), "shop".into());
    service.progress.data.is_compose = true;
    Arc::make_mut(&mut service.spec.task).container_mut().unwrap().mounts =
        mounts.split_whitespace().map(mount).collect();
    service
}

fn state(build: impl FnOnce(&mut Transaction)) -> Snapshot {
    let (mut draft, mut transaction) = (Draft::new(Snapshot::default()), Transaction::new(Timestamp(1)));
    transaction.create(testing::node("a"));
    build(&mut transaction);
    draft.apply(transaction).unwrap();
    draft.snapshot()
}

/// Returns a swarm in which a task of the service is in this state. Its image declares a volume at `/image`.
fn with_task(service: Service, task_state: TaskState) -> Snapshot {
    let mut task = Task { spec: service.spec.task.clone(), node_id: Some(testing::node("a").id), ..testing::task() };
    (task.service_id, task.service_name) = (service.id.clone(), service.spec.name.clone());
    let anonymous =
        service.spec.task.mounts().iter().filter(|mount| mount.source.is_empty()).map(|mount| &*mount.target);
    let anonymous_names =
        anonymous.chain(["/image"]).map(|path| (path.into(), "0".repeat(64).parse().unwrap())).collect();
    task.status.container = Some(ContainerStatus { anonymous_names, ..ContainerStatus::default() });
    (task.status.state, task.desired) = (task_state, TaskState::Running);
    state(|transaction| _ = transaction.create(service).create(task))
}

/// Returns the names that the refusals tell the user to release.
fn refused(before: &Snapshot, new: &Service, consent: Consent<'_>) -> String {
    let name = |(_, reason): (_, String)| {
        reason.split("--release-data ").nth(1).unwrap().split('`').next().unwrap().to_owned()
    };
    Vec::from_iter(check(before, &[new], consent).into_iter().map(name)).join(" ")
}

// Promise: data-gate
#[test]
fn change_is_refused_exactly_if_it_drops_written_data() {
    let rollback = Consent { is_rollback: true, ..Consent::default() };
    for (old, new, in_update, in_rollback) in [
        ("rows:/data", "rows:/data logs:/logs", "", ""),
        ("rows:/data", "rows:/data/", "", ""),
        ("rows:/data", "rows:/data:ro", "", ""),
        ("rows:/data", "", "rows", ""),
        ("rows:/data", "records:/data", "rows", "rows"),
        ("rows:/data", "rows:/data/db", "rows", "rows"),
        ("rows18:/data", "rows:/data/db", "rows18", "rows18"),
        ("rows18:/data/db", "rows:/data", "rows18", "rows18"),
        ("site:/data uploads:/data/uploads", "site:/data", "uploads", ""),
        ("rows:/data", "/data", "rows", "rows"),
        ("rows:/data", "/srv/rows:/data", "rows", "rows"),
        ("rows+a:/data", "rows+b:/data", "rows", "rows"),
        ("a:/one b:/two", "b:/one a:/two", "a b", "a b"),
        ("/srv/rows:/data", "/srv/rows/:/data", "", ""),
        ("/srv/rows:/data", "/srv/other:/data", "/srv/rows", "/srv/rows"),
        ("/data", "", "shop_db:/data", ""),
        ("/data", "rows:/data", "shop_db:/data", "shop_db:/data"),
        ("", "/image", "", ""),
        ("", "rows:/image", "shop_db:/image", "shop_db:/image"),
        ("rows:/data:ro /srv/conf:/conf:ro", "", "", ""),
        ("/:/host /var/run/docker.sock:/socket /dev/sda:/disk /etc:/conf /var/lib/docker:/docker", "", "", ""),
    ] {
        let (before, new) = (with_task(service(old), TaskState::Running), service(new));
        assert_eq!(refused(&before, &new, Consent::default()), in_update, "update from `{old}`");
        assert_eq!(refused(&before, &new, rollback), in_rollback, "rollback from `{old}`");
        let names = Vec::from_iter(in_update.split_whitespace().map(str::to_owned));
        assert_eq!(refused(&before, &new, Consent { released: &names, ..Consent::default() }), "", "{old}");
        assert_eq!(refused(&before, &new, Consent { restores_data: true, ..rollback }), "", "{old}");
    }
}

#[test]
fn inherited_volume_that_the_image_does_not_declare_is_no_data() {
    let before = with_task(service("rows:/data/db"), TaskState::Running);
    let mut task = Task::clone(before.tasks().next().unwrap());
    task.inherited_volumes = std::mem::take(&mut task.status.container.as_mut().unwrap().anonymous_names);
    assert!(control::volume_location::anonymous::anonymous_paths(&task).is_empty());
    let before = state(|transaction| _ = transaction.create(service("rows:/data/db")).create(task));
    assert_eq!(refused(&before, &service("rows:/data/db more:/image"), Consent::default()), "");
}

#[test]
fn renamed_service_needs_the_data_of_its_old_name() {
    let before = with_task(service("rows:/data"), TaskState::Running);
    let renamed = |mounts: &str, services: &[&str]| {
        let mut new = service(mounts);
        new.spec.name = "shop_database".parse().unwrap();
        refused(&before, &new, Consent { services, ..Consent::default() })
    };
    assert_eq!(renamed("rows:/data", &["shop_database"]), "shop_db:/image");
    assert_eq!(renamed("records:/data", &["shop_database"]), "rows shop_db:/image");
    assert_eq!(renamed("records:/data", &["shop_database", "shop_db"]), "");
}

#[test]
fn consent_covers_only_the_data_that_it_names() {
    let (before, mut new) = (with_task(service("a:/one b:/two c:/three"), TaskState::Running), service(""));
    new.spec.labels.insert(labels::VOLUME_RELEASE.into(), "other, b".into());
    assert_eq!(refused(&before, &new, Consent { released: &["a".into()], ..Consent::default() }), "c");
}

#[test]
fn mount_without_data_and_a_service_of_dockers_clients_are_free() {
    assert_eq!(refused(&with_task(service("rows:/data"), TaskState::Preparing), &service(""), Consent::default()), "");
    let mut plain = service("rows:/data");
    plain.progress.data.is_compose = false;
    assert_eq!(refused(&with_task(plain, TaskState::Running), &service(""), Consent::default()), "");
}

#[test]
fn volume_counts_without_a_record_of_mounts_or_a_task() {
    let with_volume = |existing: Option<Service>| {
        state(|transaction| {
            let (node, services) = (testing::node("a").id, [service("").spec.name].into());
            let copy = control::volume_location::new_copy(&Snapshot::default(), &node, Timestamp(1), services);
            transaction.create(Volume { copies: vec![copy], ..Volume::new("rows".parse().unwrap()) });
            existing.into_iter().for_each(|service| _ = transaction.create(service));
        })
    };
    for before in [with_volume(None), with_volume(Some(service("rows:/data")))] {
        assert_eq!(refused(&before, &service("records:/data"), Consent::default()), "rows");
        assert_eq!(refused(&before, &service("rows:/data logs:/logs"), Consent::default()), "");
    }
}

// Promise: data-record
#[test]
fn record_of_a_removed_service_counts_until_its_data_is_deleted() {
    let name: VolumeName = "rows".parse().unwrap();
    let removed = |stack: &str, has_volume: bool| {
        state(|transaction| {
            let rows =
                RecordedMount { has_volume_record: true, ..RecordedMount::new(DataSource::Volume(name.clone())) };
            let mounts =
                [("/data".into(), rows), ("/files".into(), RecordedMount::new(DataSource::Bind("/srv/files".into())))];
            let id = service("").spec.name;
            let copy = control::volume_location::new_copy(
                &Snapshot::default(),
                &testing::node("a").id,
                Timestamp(1),
                [id.clone()].into(),
            );
            transaction.create(MountRecord {
                id,
                mesh_ports: Default::default(),
                latest_ports: Vec::new(),
                meta: Meta::default(),
                stack: stack.into(),
                mounts: mounts.into(),
            });
            if has_volume {
                transaction.create(Volume { copies: vec![copy], ..Volume::new(name.clone()) });
            }
        })
    };
    for (stack, has_volume, expected) in
        [("shop", true, "rows /srv/files"), ("shop", false, "/srv/files"), ("other", true, "")]
    {
        assert_eq!(refused(&removed(stack, has_volume), &service(""), Consent::default()), expected);
    }
}

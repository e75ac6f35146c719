//! Tests the comparison with the container that Compose ran on node `a`.

use super::{Case, container, id};
use crate::existing_data::Revert;
use model::*;
use std::sync::Arc;

impl Case {
    /// The service mounts `planned` at `/data`, and its container has `source` with data at `target`.
    fn after(planned: &str, source: &str, target: &str) -> Case {
        let mut case = Case::mounting(planned);
        let kind = if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume };
        let mounts = vec![ForeignMount { kind, source: source.into(), target: target.into(), read_only: false }];
        case.data("a", source);
        case.on("a").containers.push(ForeignContainer { mounts, hostname: "c0ffee".into(), ..container(true) });
        case
    }

    /// Compose had `./data`, which the volume `shop_data` stands for.
    fn with_directory() -> Case {
        let mut case = Case::after("shop_data", "/srv/shop/data", "/data");
        case.directories.insert("shop_data".into(), vec!["/srv/shop/data".into()]);
        case.spec().mounts[0].volume_labels.insert(labels::RELATIVE_MOUNT.into(), "./data".into());
        case
    }

    fn spec(&mut self) -> &mut ContainerSpec {
        Arc::make_mut(&mut self.service.spec.task).container_mut().unwrap()
    }

    fn predecessor(&mut self) -> &mut ForeignContainer {
        &mut self.on("a").containers[0]
    }

    #[track_caller]
    fn assert_accepted(&self) {
        let adoption = self.decide();
        assert_eq!((adoption.refusals, adoption.warnings), (Vec::new(), Vec::new()));
    }

    /// Records the takeover, and a move to node `b`.
    fn move_away(&mut self) {
        let mut volume = self.decide().volumes.remove(0);
        let services = std::mem::take(&mut volume.copies[0].services);
        let (node, hostname, origin) = (id("b"), "b".to_owned(), CopyOrigin::Swarm);
        volume.copies.push(VolumeCopy { node, hostname, services, origin, ..volume.copies[0].clone() });
        (volume.adopted_on, volume.parted_at) = (Some(id("a")), Some(Timestamp(1)));
        self.records = vec![volume];
    }
}

#[test]
fn each_mount_with_data_continues_or_is_named() {
    let anonymous = "f".repeat(64);
    for (planned, source, target, refusal) in [
        ("shop_rows", "shop_rows", "/data", ""),
        ("/srv/rows/", "/srv/rows", "/data/", ""),
        ("shop_rows", &anonymous, "/other", ""),
        ("shop_rows", "/var/run/docker.sock", "/var/run/docker.sock", ""),
        ("shop_rows", "/etc/localtime", "/etc/localtime", ""),
        ("/laptop/rows", "/srv/rows", "/data", "would mount /laptop/rows: mount `/srv/rows:/data`"),
        ("shop_rows", "/disk2/rows", "/data", "would mount volume shop_rows: mount `/disk2/rows:/data`"),
        ("shop_rows", "legacy", "/data", "a volume with `name: legacy`"),
        ("shop_rows", "/srv/media", "/media", "would mount nothing"),
        ("shop_rows", &anonymous, "/data", "remove the mount at that path"),
    ] {
        let mut case = Case::after(planned, source, target);
        if refusal.is_empty() {
            case.assert_accepted();
            continue;
        }
        case.assert_refused(refusal);
        case.predecessor().is_removed = true;
        case.assert_withheld(source);
        case.predecessor().is_taken_over = true;
        case.assert_accepted();
        (case.predecessor().is_removed, case.predecessor().is_taken_over) = (false, false);
        case.data("a", source).has_data = false;
        case.assert_accepted();
    }
}

#[test]
fn same_data_under_another_name_continues() {
    let mut case = Case::after("/link", "/srv/rows", "/data");
    case.data("a", "/link").identity = Some("inode".into());
    case.data("a", "/srv/rows").identity = Some("inode".into());
    case.assert_accepted();
}

#[test]
fn file_system_below_a_directory_needs_its_own_mount() {
    let mut case = Case::with_directory();
    case.data("a", "/srv/shop/data").mount_points = vec!["photos".into()];
    case.assert_refused("also mount `./data/photos:/data/photos`");
    let inner = Mount { source: "shop_photos".into(), target: "/data/photos".into(), ..case.spec().mounts[0].clone() };
    case.spec().mounts.push(inner);
    case.assert_accepted();
}

#[test]
fn host_name_continues_and_is_not_replaced() {
    let mut case = Case::after("shop_rows", "shop_rows", "/data");
    assert_eq!(case.decide().services[0].progress.data.hostname.as_deref(), Some("c0ffee"));
    case.spec().hostname = "c0ffee".into();
    case.assert_accepted();
    case.spec().hostname = "queue".into();
    case.assert_refused("set `hostname: c0ffee`");
}

#[test]
fn neighbor_on_a_network_of_the_container_is_named() {
    let mut case = Case::after("shop_rows", "shop_rows", "/data");
    case.on("a").neighbors.push(NetworkNeighbor { network: "proxy".into(), container: "wiki".into() });
    case.assert_accepted();
    case.predecessor().networks.insert("proxy".into());
    case.assert_refused("shares the network proxy with wiki");
}

#[test]
fn takeover_leaves_the_port_of_another_server_alone() {
    let mut case = Case::after("shop_rows", "shop_rows", "/data");
    let publishing = |mode| vec![PortConfig { mode, ..testing::port(80) }];
    case.service.spec.endpoint = Some(EndpointSpec { ports: publishing(PublishMode::Ingress), ..Default::default() });
    case.assert_refused("`docker compose -p blog stop` there");
    case.service.spec.endpoint = Some(EndpointSpec { ports: publishing(PublishMode::Host), ..Default::default() });
    case.assert_accepted();
}

#[test]
fn service_that_only_compose_has_is_named() {
    let mut case = Case::after("shop_rows", "shop_rows", "/data");
    let mut other = container(true);
    other.compose.as_mut().unwrap().service = "cron".into();
    case.on("a").containers.push(other);
    case.assert_warned("this deployment lacks: cron");
}

#[test]
fn renamed_service_with_data_is_refused() {
    let mut case = Case::after("shop_rows", "shop_rows", "/data");
    case.predecessor().compose.as_mut().unwrap().service = "postgres".into();
    case.predecessor().image.name = case.spec().image.clone();
    case.assert_refused("deploy it as `postgres` first");
}

#[test]
fn other_variables_and_fewer_replicas_are_named() {
    let mut case = Case::after("shop_rows", "shop_rows", "/data");
    case.predecessor().variables = ForeignContainer::hash_variables(&["DB=prod".into(), "PATH=/bin".into()]);
    case.spec().env = vec!["DB=prod".into(), "NEW=1".into()];
    case.assert_accepted();
    case.spec().env[0] = "DB=dev".into();
    case.assert_warned("had other values for DB;");
    let second = case.predecessor().clone();
    case.on("a").containers.push(second);
    case.assert_warned("set `scale: 2`");
}

#[test]
fn only_copy_that_has_changed_since_the_move_continues() {
    for mut case in [Case::after("shop_data", "shop_data", "/data"), Case::with_directory()] {
        case.move_away();
        let name: VolumeName = "shop_data".parse().unwrap();
        for unchanged in [vec![id("a")], vec![id("a"), id("b")]] {
            case.unchanged = unchanged;
            case.assert_accepted();
            assert_eq!(case.decide().reverts, []);
        }
        case.unchanged = vec![id("b")];
        case.assert_accepted();
        assert_eq!(case.decide().reverts, [Revert { volume: name.clone(), node: id("a"), copy: name }]);
        case.unchanged.clear();
        case.assert_refused("`swarmlite volume revert --node a shop_data`");
        case.assert_refused("`swarmlite volume rm --node a shop_data`");
        case.predecessor().is_taken_over = true;
        assert_eq!((case.decide().refusals, case.decide().reverts), (Vec::new(), Vec::new()));
    }
}

#[test]
fn container_that_has_not_run_since_the_move_is_outdated() {
    let mut case = Case::after("shop_data", "shop_data", "/data");
    case.move_away();
    let (store, mut tx) = (store::Store::new(), store::Transaction::new(Timestamp(1)));
    tx.create(case.records[0].clone());
    store.apply(1, &tx).unwrap();
    for (started_at, is_outdated) in [(None, true), (Some(Timestamp(1)), true), (Some(Timestamp(3)), false)] {
        let image = ForeignImage { id: "old".into(), ..ForeignImage::default() };
        let containers = vec![ForeignContainer { started_at, image, ..container(true) }];
        let mut found = DataFindings { containers, ..DataFindings::default() };
        crate::existing_data::mark_outdated(&store.snapshot(), &id("a"), &mut found);
        assert_eq!(
            (found.containers[0].is_taken_over, found.containers[0].image.id.is_empty()),
            (is_outdated, is_outdated)
        );
    }
}

#[test]
fn anonymous_volume_of_a_removed_container_is_adopted_unless_a_task_has_replaced_it() {
    let anonymous = "f".repeat(64);
    let mut case = Case::after("shop_rows", &anonymous, "/other");
    case.predecessor().is_removed = true;
    assert_eq!(case.decide().services[0].progress.data.kept_volumes["/other"].as_str(), anonymous);
    case.predecessor().is_taken_over = true;
    assert!(case.decide().services[0].progress.data.kept_volumes.is_empty());
}

#[test]
fn writes_of_compose_to_a_stale_copy_need_consent() {
    let mut case = Case::after("shop_rows", "shop_rows", "/data");
    case.move_away();
    let (stale, left_at) = (&mut case.records[0].copies[0], Timestamp(5));
    (stale.origin, stale.staleness) =
        (CopyOrigin::Swarm, Some(Staleness { used_until: left_at, has_unique_writes: false, loss: None }));
    case.predecessor().started_at = Some(Timestamp(4));
    assert_eq!(case.decide().refusals, []);
    case.predecessor().started_at = Some(Timestamp(6));
    case.assert_withheld("shop_rows");
    assert!(case.decide().volumes[0].copies[0].staleness.unwrap().has_unique_writes);
}

#[test]
fn written_data_of_any_container_needs_consent_from_every_client() {
    let mut case = Case::after("shop_rows", "/srv/rows", "/data");
    case.assert_withheld("/srv/rows");
    case.predecessor().is_removed = true;
    case.assert_withheld("/srv/rows");
    (case.policy, case.service.progress.data.is_compose) = (DeploymentPolicy::STACK_DEPLOY, false);
    case.service.spec.labels.insert(STACK_LABEL.into(), "shop".into());
    case.assert_withheld("/srv/rows");
}

#[test]
fn directory_that_a_restore_has_released_is_compared_too() {
    let mut case = Case::with_directory();
    let mut volume = case.decide().volumes.remove(0);
    let (origin, name) = (std::mem::take(&mut volume.copies[0].origin), "shop_data.1".parse::<VolumeName>().unwrap());
    volume.replaced.push(ReplacedCopy {
        node: id("a"),
        hostname: "a".into(),
        name,
        replaced_at: Timestamp(1),
        origin,
        staleness: None,
    });
    case.records = vec![volume];
    case.assert_refused("`swarmlite volume revert --node a --copy shop_data.1 shop_data`");
    case.unchanged = vec![id("a")];
    case.assert_accepted();
}

#[test]
fn earlier_volume_does_not_hide_the_data_that_compose_has_written_since() {
    let mut case = Case::with_directory();
    let mut volume = case.decide().volumes.remove(0);
    volume.copies[0].origin = CopyOrigin::Swarm;
    case.records = vec![volume];
    case.assert_refused("run `swarmlite volume rm shop_data`");
    case.predecessor().is_taken_over = true;
    case.assert_warned("run `swarmlite volume rm shop_data`");
}

//! Tests which data counts as protected, and which risks are reported.

use super::*;
use model::{
    BackupInfo, BackupMethod, BackupStatus, Cluster, ContainerSpec, CopyOrigin, Mode, Mount, MountKind, NodeState,
    OperationOutcome, OperationPhase, OperationTrigger, OperationVolume, PayloadId, ReplacedCopy, Service, Staleness,
    Task, TaskSpec, VolumeCopy, testing,
};
use std::sync::Arc;
use store::{Object, Store, Transaction};

const MINUTE: u64 = 60_000_000_000;
const NOW: Timestamp = Timestamp(1000 * MINUTE);
const BACKUP_TIME: Timestamp = Timestamp(990 * MINUTE);
const REPOSITORY: &str = "/backups";

/// The service `db` on the node `h1`, whose volume `rows` and whose swarm have good backups.
struct Site {
    cluster: Cluster,
    node: model::Node,
    service: Service,
    volume: Volume,
    secret: String,
    operation: Option<VolumeOperation>,
}

type Change = fn(&mut Site);
type Recoverability = Option<Result<(), Obstacle>>;

fn mount(source: &str) -> Mount {
    let kind = if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume };
    Mount { kind, source: source.into(), target: "/data".into(), ..Mount::default() }
}

fn of_type(kind: &str) -> Mount {
    Mount { volume_driver_opts: [("type".into(), kind.into())].into(), ..mount("files") }
}

fn backed_up(time: Timestamp) -> BackupStatus {
    let backup =
        BackupInfo { id: "1".into(), time, swarm: String::new(), bytes: None, files: 0, is_on_own_disk: false };
    BackupStatus { last_success: Some(backup), repository: REPOSITORY.into(), ..BackupStatus::default() }
}

impl Site {
    fn new(change: Change) -> Site {
        let mut cluster = Cluster { state_backup: backed_up(BACKUP_TIME), ..testing::cluster() };
        for (label, value) in [("backup-repository", REPOSITORY), ("backup-secret", "backup")] {
            cluster.spec.labels.insert(format!("swarmlite.policy.{label}"), value.into());
        }
        let (node, service) = (testing::node("h1"), testing::service("db"));
        let copy = VolumeCopy {
            node: node.id.clone(),
            hostname: "h1".into(),
            engine_id: String::new(),
            since: Timestamp(0),
            services: [service.spec.name.clone()].into(),
            origin: CopyOrigin::Swarm,
            staleness: None,
        };
        let volume =
            Volume { copies: vec![copy], backup: backed_up(BACKUP_TIME), ..Volume::new("rows".parse().unwrap()) };
        let secret = format!("RESTIC_PASSWORD=password\nSWARM_BACKUP_KEY=SWMBAK-1-{}\n", "A".repeat(43));
        let mut site = Site { cluster, node, service, volume, secret, operation: None };
        site.mount(mount("rows"));
        site.schedule("0 3 * * *");
        change(&mut site);
        site
    }

    fn mount(&mut self, mount: Mount) {
        let runtime = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() }.into();
        self.service.spec.task = Arc::new(TaskSpec { runtime, ..TaskSpec::default() });
    }

    fn use_own_disk(&mut self) {
        self.volume.backup.last_success.as_mut().unwrap().is_on_own_disk = true;
    }

    fn schedule(&mut self, schedule: &str) {
        self.service.spec.labels.insert("swarmlite.backup.schedule".into(), schedule.into());
    }

    /// Adds a replaced copy for each value of `has_unique_writes`, named `rows.0`, `rows.1` and so on.
    fn stale(&mut self, all: &[Option<bool>]) {
        self.volume.replaced.extend(all.iter().enumerate().map(|(index, has)| ReplacedCopy {
            node: self.node.id.clone(),
            hostname: "h1".into(),
            name: format!("rows.{index}").parse().unwrap(),
            replaced_at: NOW,
            origin: CopyOrigin::Swarm,
            staleness: has.map(|has_unique_writes| Staleness { used_until: NOW, has_unique_writes, loss: None }),
        }));
    }

    /// Adds a successful backup of `rows` that finished at this time.
    fn finish_backup(&mut self, at: Timestamp) {
        let progress = OperationVolume { backup: self.volume.backup.last_success.clone(), ..Default::default() };
        self.operation = Some(VolumeOperation {
            id: testing::id(1),
            meta: Default::default(),
            kind: OperationKind::Backup(BackupMethod::Live),
            trigger: OperationTrigger::User,
            volumes: [(self.volume.id.clone(), progress)].into(),
            source: Some(self.node.id.clone()),
            target: None,
            phase: OperationPhase::Finished,
            phase_since: at,
            live_passes: 0,
            failures: 0,
            last_failure: None,
            stopped_at: None,
            released_at: None,
            outcome: Some(OperationOutcome::Succeeded),
            details: Default::default(),
        });
    }

    fn examine(&self) -> (Snapshot, Vec<DataMount>) {
        let (store, mut transaction, secret) = (Store::new(), Transaction::new(NOW), testing::secret("backup"));
        let id = PayloadId { of: secret.id.clone().into(), version: secret.data_version };
        transaction.create(self.cluster.clone()).create(self.node.clone()).create(self.service.clone());
        transaction.create(self.volume.clone()).create(secret).create(testing::payload(id, self.secret.as_bytes()));
        self.operation.iter().for_each(|operation| _ = transaction.create(Object::from(operation.clone())));
        store.apply(1, &transaction).expect("the objects do not exist yet");
        let snapshot = store.snapshot();
        let mounts = data_mounts(&snapshot, [&self.service].into_iter());
        (snapshot, mounts)
    }
}

#[test]
fn every_writable_mount_is_listed_with_its_omission() {
    let cases: &[(Change, &str)] = &[
        (|_| {}, "volume rows: included"),
        (|site| site.service.spec.labels.clear(), "volume rows: no-schedule"),
        (|site| site.cluster.spec.labels.clear(), "volume rows: no-schedule"),
        (|site| site.schedule("off"), "volume rows: opted-out"),
        (|site| site.service.spec.mode = Mode::Replicated { replicas: 2 }, "volume rows: unpinned"),
        (|site| site.mount(mount("rows-{{.Task.Slot}}")), "volume rows-1: included"),
        (|site| site.mount(mount("rows-{{.Node.ID}}")), "volume rows-{{.Node.ID}}: unpinned"),
        (|site| site.mount(of_type("nfs")), "volume files: external"),
        (|site| site.mount(Mount { volume_driver: "rexray".into(), ..mount("files") }), "volume files: external"),
        (|site| site.mount(mount("/srv/db")), "host path /srv/db: host-path"),
        (|site| site.mount(mount("")), "the anonymous volume at /data: anonymous"),
        (
            |site| {
                site.mount(mount(""));
                site.service.progress.data.kept_volumes.insert("/data".into(), "kept".parse().unwrap());
            },
            "volume kept: included",
        ),
        (|site| site.mount(of_type("tmpfs")), ""),
        (|site| site.mount(mount("/var/run/docker.sock")), ""),
        (|site| site.mount(Mount { read_only: true, ..mount("/srv/db") }), ""),
        (|site| site.mount(Mount { read_only: true, ..mount("rows") }), ""),
    ];
    for (change, expected) in cases {
        let line = |m: &DataMount| format!("{}: {}", m.source, m.omission.map_or("included", Omission::as_str));
        assert_eq!(Vec::from_iter(Site::new(*change).examine().1.iter().map(line)).join("; "), *expected);
    }
}

#[test]
fn each_risk_has_one_line_and_blocks_the_recovery_if_it_must() {
    let data = |source| Some(Err(Obstacle::Data(source)));
    let cases: &[(Change, &str, Recoverability)] = &[
        (|_| {}, "", Some(Ok(()))),
        (|site| site.schedule("off"), "", None),
        (|site| site.service.spec.labels.clear(), "run `swarmlite backup setup REPOSITORY`", Some(Ok(()))),
        (|site| site.volume.backup = BackupStatus::default(), "", data(DataSource::Volume("rows".parse().unwrap()))),
        (|site| site.mount(mount("/srv/db")), "o: bind", data(DataSource::Bind("/srv/db".into()))),
        (Site::use_own_disk, "own disk", Some(Err(Obstacle::OwnDisk))),
        (|site| site.cluster.state_backup.repository = "/old".into(), "", Some(Err(Obstacle::State))),
        (
            |site| {
                site.cluster.state_backup = BackupStatus::default();
                site.finish_backup(NOW);
            },
            "",
            Some(Err(Obstacle::State)),
        ),
        (
            |site| (site.secret, site.cluster.state_backup) = ("RESTIC_PASSWORD=x".into(), BackupStatus::default()),
            "no SWARM_BACKUP_KEY",
            Some(Err(Obstacle::State)),
        ),
        (
            |site| {
                site.mount(mount("/srv/db"));
                site.cluster.is_rehearsal = true;
            },
            "",
            None,
        ),
    ];
    for (index, (change, risk, expected)) in cases.iter().enumerate() {
        let (snapshot, mounts) = Site::new(*change).examine();
        let lines = Vec::from_iter(risks(&snapshot, &mounts).iter().map(Risk::to_string));
        assert!(lines.len() == usize::from(!risk.is_empty()) && lines.concat().contains(risk), "{index}: {lines:?}");
        assert_eq!(recoverability(&snapshot, &mounts, NOW), *expected, "{index}");
    }
}

#[test]
fn removal_of_accumulated_copies_spares_unique_writes() {
    let cases: &[(Change, Option<&str>)] = &[
        (|site| site.stale(&[Some(false)]), None),
        (|site| site.stale(&[Some(false), Some(false)]), Some("run `swarmlite volume rm --stale rows`")),
        (|site| site.stale(&[Some(false), Some(true), None, Some(false)]), Some("rm --stale rows.0 rows.3`")),
        (|site| site.stale(&[None, Some(true)]), Some("check them")),
        (
            |site| {
                site.stale(&[Some(false), Some(false)]);
                site.node.status.state = NodeState::Down;
            },
            None,
        ),
    ];
    for (change, expected) in cases {
        let site = Site::new(*change);
        let remedy = stale_copies::accumulation(&site.examine().0, &site.volume).map(|risk| risk.remedy);
        assert_eq!(remedy.is_some(), expected.is_some(), "{remedy:?}");
        assert!(remedy.iter().zip(expected).all(|(remedy, text)| remedy.contains(text)), "{remedy:?}");
    }
}

#[test]
fn successful_backup_warns_of_a_missing_key_and_of_its_disk() {
    let cases: &[(Change, &[&str])] = &[
        (|_| {}, &[]),
        (|site| site.secret = "RESTIC_PASSWORD=x".into(), &["SWARM_BACKUP_KEY"]),
        (Site::use_own_disk, &["own disk"]),
    ];
    for (change, expected) in cases {
        let mut site = Site::new(*change);
        site.finish_backup(NOW);
        let found = operation_warnings(&site.examine().0, site.operation.as_ref().unwrap());
        assert_eq!(found.len(), expected.len(), "{found:?}");
        assert!(found.iter().zip(*expected).all(|(line, text)| line.contains(text)), "{found:?}");
    }
}

#[test]
fn replicas_beside_a_pinned_volume_share_its_backups() {
    let site = Site::new(|_| {});
    let mut web = testing::service("web");
    (web.spec.task, web.spec.mode) = (site.service.spec.task.clone(), Mode::Replicated { replicas: 2 });
    for (node, expected) in [("h1", None), ("h2", Some(Omission::Unpinned))] {
        let mut transaction = Transaction::new(NOW);
        let node_id = Some(testing::node(node).id);
        transaction.create(Task { service_id: web.id.clone(), slot: 1, node_id, ..testing::task() });
        let mut draft = store::Draft::new(site.examine().0);
        draft.apply(transaction).unwrap();
        assert_eq!(data_mounts(&draft.snapshot(), [&site.service, &web].into_iter())[0].omission, expected);
    }
}

//! Sample objects for version 4 of the golden files. Version 4 added the records of anonymous volumes, forgotten copies,
//! the details of volume operations, damage to the backup repository, the load of slots in a scale-down, provisional
//! stops, the allowed sources of ports, the start failures of nodes, grants, and audit entries.

use super::{id, node, service, task, volumes};
use model::*;
use swarmlite_store::{Object, Transaction};

pub(crate) fn objects() -> Vec<Object> {
    let names: AnonymousVolumes = [("/data".to_owned(), "a".repeat(64).parse().expect("a volume name"))].into();
    let mut task = Task { inherited_volumes: names.clone(), parked: Some(Parked::Asleep), ..task() };
    task.status.container.as_mut().expect("the sample has a container").anonymous_names = names;
    task.failover = Failover {
        lost_at: Some(Timestamp(96)),
        kept_at_index: 7,
        kept_at: Some(Timestamp(95)),
        ..Failover::default()
    };
    let mut service = service();
    let endpoint = service.spec.endpoint.as_mut().expect("the sample has ports");
    endpoint.ports[0].allow_from = vec!["192.0.2.0/24".parse().expect("a subnet")];
    let step = ScalingStep { at: Timestamp(97), from: 3, to: 2, reason: "idle".into(), busy_slots: [(2, 1)].into() };
    service.progress.scaling.push(step);
    let changed: [Object; 3] = [service.into(), task.into(), failing_node().into()];
    volumes::objects_with_operation().into_iter().map(with_new_fields).chain(changed).collect()
}

fn failing_node() -> Node {
    let mut failing = Node { id: id('w'), spec: NodeSpec::default(), manager: None, ..node() };
    let report = StartFailures { cause: StartFault::Firewall, is_on_trial: true, services: vec![(id('s'), 4)] };
    failing.description.as_mut().expect("the sample has a description").start_failures = Some(report);
    failing.description.as_mut().expect("the sample has a description").encryption = EncryptionStage::Accepting;
    failing
}

fn stack_copy() -> StackCopy {
    let name = |text: &str| text.parse::<VolumeName>().expect("a volume name");
    let volume = |own: &str, data| (name(own), CopiedVolume { from: Some(name("shop_data")), data, is_live: false });
    StackCopy {
        has_lost_writes: false,
        source: "shop".into(),
        is_drill: true,
        created_at: Timestamp(90),
        ttl: Some(std::time::Duration::from_secs(60)),
        expires_at: Some(Timestamp(99)),
        phase: CopyPhase::Removing,
        volumes: [
            volume("shop-pr-1_a", CopiedData::AwaitingBackup(Timestamp(91))),
            volume("shop-pr-1_b", CopiedData::Pending),
            volume("shop-pr-1_c", CopiedData::Ready(None)),
            volume("shop-pr-1_d", CopiedData::Failed("the disk is full".into())),
        ]
        .into(),
        unchecked: [name("shop-pr-1_d")].into(),
        images: ["shop-pr-1-web".into()].into(),
        shared: ["proxy".into()].into(),
        runs_cron: true,
        is_confined: false,
        renewed_at: Timestamp(92),
        operations: [(name("shop-pr-1_a"), id('o'))].into(),
        image_ids: [format!("sha256:{}", "a".repeat(64)).parse().expect("a digest")].into(),
        nodes: [id('w')].into(),
        is_swept: true,
        waiting: "a node is down".into(),
    }
}

fn grant() -> Grant {
    use GrantedName::{Config, DataFrom, Host, Image, Network, Secret, Stack, Volume};
    let patterns = |kind| (kind, ["shop-*".parse().expect("a pattern")].into());
    Grant {
        role: AccessRole::Deploy,
        names: [Stack, Host, Image, Network, Secret, Config, Volume, DataFrom].map(patterns).into(),
        ports: ["8000-8099".parse().expect("a range")].into(),
        logs: true,
        exec: true,
        ssh_keys: [("SHA256:a".into(), "ssh-ed25519 AAAA".into())].into(),
    }
}

fn drill() -> model::DrillStatus {
    let (time, duration) = (model::Timestamp(7), std::time::Duration::from_secs(42));
    let backup = model::BackupInfo {
        id: "d8a4b163".into(),
        time,
        swarm: "s".into(),
        bytes: Some(5),
        files: 1,
        is_on_own_disk: false,
    };
    let last_lines = model::LastLines::new("no such table");
    model::DrillStatus {
        requested_at: Some(time),
        running: Some(model::RunningDrill {
            copy: "swarmlite-drill-1a2b3c4d".into(),
            started_at: time,
            restored_at: Some(time),
            check: model::DrillCheck::Command,
            timeout: duration,
            omitted: vec!["/etc/app".into()],
        }),
        last_success: Some(model::DrillSuccess {
            time,
            duration,
            backup,
            check: model::DrillCheck::Start,
            is_live: false,
        }),
        last_failure: Some(model::DrillFailure { time, error: "a pack is missing".into(), last_lines }),
        schedule: "0 4 * * * UTC".into(),
        scheduled_until: time,
    }
}

fn add_route_dns(cluster: &mut Cluster) {
    let (name, ttl, since) = ("edge.example.org".to_owned(), std::time::Duration::from_secs(60), Timestamp(97));
    let address = |number: u8| std::net::IpAddr::from([203, 0, 113, number]);
    let claims = [AddressClaim::Wanted, AddressClaim::Removing, AddressClaim::Removed(since)];
    let published = PublishedName {
        addresses: [address(1), address(2)].into(),
        foreign: [std::net::IpAddr::from([0x2001_u16, 0xdb8, 0, 0, 0, 0, 0, 1])].into(),
        changed_at: Some(since),
        failure: Some((since, "the token has expired".into())),
        claims: (1..).map(address).zip(claims).collect(),
        ttl: Some(ttl),
        earlier_ttl: Some((since, ttl * 2)),
    };
    let phases = [DnsPhase::Waiting, DnsPhase::Selected, DnsPhase::Leaving, DnsPhase::Cached, DnsPhase::Absent];
    for (letter, phase) in ('a'..='e').zip(phases) {
        let node = DnsNode { phase, since, failures: 2, addresses: [address(1)].into() };
        cluster.route_dns.nodes.insert(id(letter), node);
    }
    cluster.route_dns.names.insert(name.clone(), published);
    cluster.spec.policy.route_dns = Some(RouteDnsPolicy { names: [name].into(), ttl });
}

fn with_new_fields(object: Object) -> Object {
    match object {
        Object::Cluster(mut cluster) => {
            std::sync::Arc::make_mut(&mut cluster).stack_copies.insert("shop-pr-1".into(), stack_copy());
            add_route_dns(std::sync::Arc::make_mut(&mut cluster));
            let encrypted = std::sync::Arc::make_mut(&mut cluster);
            encrypted.spec.policy.encrypts_all = true;
            (encrypted.encryption, encrypted.encryption_since) = (EncryptionStage::Sending, Timestamp(89));
            let (repository, error) = ("/backups".into(), "a pack is missing".into());
            let backup_damage =
                Some(RepositoryDamage { number: 2, repository, error, is_repaired: true, needs_check: true });
            let security = ClusterSecurity { access: [("ci".into(), grant())].into(), ..cluster.security.clone() };
            Cluster { backup_damage, security, ..Cluster::clone(&cluster) }.into()
        }
        Object::Volume(volume) => {
            let mut volume = Volume::clone(&volume);
            volume.forgotten = vec![volume.copies.remove(0)];
            volume.backup.secret = Some(super::secret().payload_id());
            volume.backup.verified_after = 2;
            (volume.backup.images, volume.backup.checked_part) = (9, 3);
            volume.drill = drill();
            volume.into()
        }
        Object::VolumeOperation(operation) => {
            let name = volumes::volume().id;
            let details = OperationDetails {
                backup_names: [(name.clone(), Some(name.clone()))].into(),
                backup_id: Some((name.clone(), "d8a4b163".into())),
                restore_from: RestoreFrom::StaleCopies([(name.clone(), name)].into()),
                awaited: [id('s')].into(),
                start_failure: Some("the port is in use".into()),
                undoes: Some(id('p')),
                requires_current: true,
                ..OperationDetails::default()
            };
            VolumeOperation { details, ..VolumeOperation::clone(&operation) }.into()
        }
        other => other,
    }
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(98));
    transaction.audit.push(
        AuditEntry {
            at: Timestamp(98),
            section: AuditSection::Rejections,
            user: "ci".into(),
            from: "ssh-key 192.0.2.7".into(),
            node: "one".into(),
            action: "service update".into(),
            object: "shop_web".into(),
            stack: "shop".into(),
            detail: "denied".into(),
            status: 403,
            omitted: 2,
        }
        .pack(),
    );
    for object in objects() {
        transaction.create(object);
    }
    transaction
}

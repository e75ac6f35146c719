//! Sample objects for the store's tests. Version 1 of the golden files (`tests/golden`) records their encoding.
//! Together, the objects set every field that existed in that version.

pub(crate) mod backups;
pub(crate) mod disks;
pub(crate) mod existing_data;
pub(crate) mod faults;
pub(crate) mod histories;
pub(crate) mod local_data;
pub(crate) mod maintenance;
pub(crate) mod mounts;
pub(crate) mod points;
pub(crate) mod release_checks;
pub(crate) mod restarts;
pub(crate) mod rollouts;
pub(crate) mod standbys;
pub(crate) mod stated;
pub(crate) mod takeovers;
pub(crate) mod volumes;

use model::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_store::{Check, Kind, Object, Transaction};

pub(crate) fn id<T: std::str::FromStr<Err = InvalidId>>(c: char) -> T {
    c.to_string().repeat(25).parse().expect("25 copies of the character form a valid ID")
}

fn map(key: &str) -> BTreeMap<String, String> {
    [(key.to_owned(), "value".to_owned())].into()
}

fn log_driver() -> LogDriver {
    LogDriver { name: "local".into(), options: map("max-size") }
}

pub(crate) fn cluster() -> Cluster {
    Cluster {
        id: id('c'),
        meta: Meta { version: 7, created_at: Timestamp(1), updated_at: Timestamp(2), ..Meta::default() },
        spec: ClusterSpec {
            name: "default".into(),
            labels: map("cluster"),
            task_history_retention_limit: -1,
            snapshot_interval: 10_000,
            heartbeat_period: Duration::from_millis(1500),
            node_cert_expiry: Duration::from_secs(2160 * 3600),
            autolock: true,
            task_log_driver: Some(log_driver()),
            policy: ClusterPolicy {
                host: HostPolicy {
                    privileged: true,
                    devices: AllowedDevices::These(vec!["/dev/fuse".into()]),
                    shm_size_bytes_max: Some(1 << 30),
                    gpus: true,
                    ..HostPolicy::default()
                },
                rebalance: RebalancePolicy::OnJoin,
                autopilot: Autopilot { on: true, after: Duration::from_secs(90) },
                ..ClusterPolicy::default()
            },
            raft: RaftSettings {
                keep_old_snapshots: 3,
                log_entries_for_slow_followers: 700,
                ticks: RaftTicks { heartbeat: 2, election: 30 },
            },
            external_cas: vec![ExternalCa {
                url: "https://ca:8888/api/v1/cfssl/sign".into(),
                options: map("option"),
                ca_cert_pem: "root".into(),
            }],
            initial_on_node_loss: OnNodeLoss::StartEmpty,
            limits_disk_use: false,
        },
        root_ca: RootCa { cert_pem: "CERT".into(), key_pem: "KEY".into() },
        join_tokens: JoinTokens { worker: "SWMTKN-1-w".into(), manager: "SWMTKN-1-m".into() },
        gossip_keys: vec![SharedKey { id: 3, key: [9; 32] }],
        forks: Default::default(),
        removed_nodes: [(id('r'), Timestamp(8))].into(),
        security: security(),
        ..testing::cluster()
    }
}

fn security() -> ClusterSecurity {
    let mut security = ClusterSecurity {
        root_rotation: Some(RootRotation {
            new: RootCa { cert_pem: "NEW".into(), key_pem: "KEY".into() },
            cross_signed_pem: "CROSS".into(),
            started_at: Timestamp(19),
        }),
        force_rotate: 2,
        certificates: CertificateHistory {
            demoted_after: Default::default(),
            promoted_after: [(id('n'), 6)].into(),
            retired_raft_ids: vec![(41, id('r'))],
            longest_until: Timestamp(20),
        },
        unlock_key: Some(UnlockKey { generation: 4, key: [8; 32] }),
        gossip_key_since: Timestamp(21),
        attestation: Some(AttestationKey { key: [9; 32], required: true }),
        ..ClusterSecurity::default()
    };
    (security.gossip_rotation.asked, security.gossip_rotation.staged_at) = (true, Timestamp(22));
    let token = CustomJoinToken {
        role: Role::Manager,
        digest: [7; 32],
        created_at: Timestamp(23),
        expires_at: Some(Timestamp(24)),
        uses_left: Some(5),
        labels: map("born"),
        root_digest: "digest".into(),
    };
    security.tokens.insert("token".into(), token);
    security
}

pub(crate) fn node() -> Node {
    Node {
        id: id('n'),
        meta: Meta { version: 8, created_at: Timestamp(3), updated_at: Timestamp(4), ..Meta::default() },
        spec: NodeSpec {
            name: "one".into(),
            labels: map("node"),
            role: Role::Manager,
            availability: Availability::Drain,
        },
        description: Some(NodeDescription {
            hostname: "host".into(),
            platform: Platform { architecture: "x86_64".into(), os: "linux".into() },
            resources: Resources { nano_cpus: 4_000_000_000, memory_bytes: 1 << 33 },
            engine: EngineDescription {
                id: String::new(),
                version: "28.0.0".into(),
                labels: map("engine"),
                plugins: vec![("Network".into(), "bridge".into())],
            },
            tls: Some(NodeTls {
                trust_root_pem: "ROOT".into(),
                issuer_subject_der: vec![1],
                issuer_public_key_der: vec![2],
                attested: true,
                valid: None,
            }),
            generic: vec![gpu(), GenericResource::Discrete { kind: "slots".into(), amount: 3 }],
            reads_format: 0,
            data_path: None,
            encryption: EncryptionStage::Off,
            no_networks: None,
            proxy_error: None,
            is_proxy_port_published: false,
            is_disk_full: false,
            is_disk_exhausted: false,
            start_failures: None,
            last_fault: None,
            compose_projects: Vec::new(),
            compose_services: Default::default(),
            foreign_ports: Vec::new(),
            ssh_listeners: Vec::new(),
            second_writers: Vec::new(),
            proxy_ports: None,
            routes: Vec::new(),
        }),
        status: NodeStatus {
            state: NodeState::Ready,
            message: "well".into(),
            addr: "10.0.0.1".into(),
            since: Timestamp(16),
            takes_tasks_since: Timestamp(17),
            stands_in_for: Some(id('m')),
            ..Default::default()
        },
        manager: Some(ManagerStatus { raft_id: 42, addr: "10.0.0.1:2377".into() }),
    }
}

fn gpu() -> GenericResource {
    GenericResource::Named { kind: "gpu".into(), value: "GPU-1".into() }
}

fn task_spec() -> TaskSpec {
    TaskSpec {
        runtime: Runtime::Container(ContainerSpec {
            image: "nginx:1.27".into(),
            labels: map("container"),
            command: vec!["/bin/sh".into()],
            args: vec!["-c".into(), "true".into()],
            hostname: "h".into(),
            env: vec!["A=b".into()],
            dir: "/srv".into(),
            user: "www:www".into(),
            groups: vec!["adm".into()],
            stop_signal: "SIGINT".into(),
            stop_grace_period: Some(Duration::from_secs(3)),
            tty: true,
            open_stdin: true,
            read_only: true,
            init: Some(true),
            mounts: vec![mount()],
            healthcheck: Some(Healthcheck {
                test: vec!["CMD".into(), "true".into()],
                interval: Some(Duration::from_secs(1)),
                timeout: Some(Duration::from_secs(2)),
                retries: Some(3),
                start_period: Some(Duration::from_secs(4)),
                start_interval: Some(Duration::from_secs(5)),
            }),
            hosts: vec!["1.2.3.4 name".into()],
            dns: Some(DnsConfig {
                nameservers: vec!["1.1.1.1".into()],
                search: vec!["local".into()],
                options: vec!["ndots:1".into()],
            }),
            sysctls: map("net.core.somaxconn"),
            cap_add: vec!["NET_ADMIN".into()],
            cap_drop: vec!["ALL".into()],
            ulimits: vec![Ulimit { name: "nofile".into(), soft: 1, hard: 2 }],
            registry_auth: Some(RegistryAuth("credentials".into())),
            secrets: Vec::new(),
            configs: Vec::new(),
            ..ContainerSpec::default()
        }),
        resources: Some(ResourceRequirements {
            limits: Some(Limits { nano_cpus: 1, memory_bytes: 2, pids: 3 }),
            reservations: Some(Resources { nano_cpus: 4, memory_bytes: 5 }),
            ..ResourceRequirements::default()
        }),
        restart: Some(RestartPolicy {
            condition: Some(RestartCondition::OnFailure),
            delay: Some(Duration::from_secs(6)),
            max_attempts: Some(7),
            window: Some(Duration::from_secs(8)),
        }),
        placement: Some(Placement {
            platforms: vec![Platform { architecture: "arm64".into(), os: "linux".into() }],
            ..Placement::default()
        }),
        log_driver: Some(LogDriver { name: "json-file".into(), options: map("max-size") }),
        networks: Vec::new(),
        force_update: 2,
    }
}

fn mount() -> Mount {
    Mount {
        kind: MountKind::Volume,
        source: "data".into(),
        target: "/data".into(),
        read_only: true,
        consistency: "cached".into(),
        bind_propagation: "rslave".into(),
        bind_non_recursive: true,
        volume_no_copy: true,
        volume_labels: map("volume"),
        volume_driver: "local".into(),
        volume_driver_opts: map("type"),
        volume_subpath: "sub".into(),
        tmpfs_size_bytes: 1,
        tmpfs_mode: 0o1777,
        ..Mount::default()
    }
}

fn port(mode: PublishMode) -> PortConfig {
    PortConfig {
        name: "http".into(),
        protocol: Protocol::Udp,
        target_port: 80,
        published_port: 8080,
        mode,
        host_ips: Vec::new(),
        allow_from: Vec::new(),
    }
}

pub(crate) fn service() -> Service {
    let update = UpdateConfig {
        parallelism: 2,
        delay: Duration::from_secs(1),
        failure_action: FailureAction::Rollback,
        monitor: Some(Duration::from_secs(2)),
        max_failure_ratio_ppm: 100_000,
        order: UpdateOrder::StartFirst,
    };
    let spec = ServiceSpec {
        name: "web".parse().expect("a name"),
        labels: map("service"),
        task: Arc::new(task_spec()),
        mode: Mode::Replicated { replicas: 3 },
        update: Some(update.clone()),
        rollback: Some(UpdateConfig { failure_action: FailureAction::Continue, ..update }),
        endpoint: Some(EndpointSpec { mode: EndpointMode::DnsRr, ports: vec![port(PublishMode::Ingress)] }),
        ..testing::service("web").spec
    };
    Service {
        id: id('s'),
        meta: Meta { version: 9, created_at: Timestamp(5), updated_at: Timestamp(6), ..Meta::default() },
        previous_spec: Some(spec.clone()),
        spec,
        spec_version: 4,
        update_status: Some(UpdateStatus {
            state: UpdateState::RollbackPaused,
            started_at: Timestamp(7),
            completed_at: Some(Timestamp(8)),
            message: "rollback paused".into(),
            spec_version: 4,
            details: Default::default(),
        }),
        ..testing::service("web")
    }
}

pub(crate) fn task() -> Task {
    Task {
        id: id('t'),
        meta: Meta { version: 10, created_at: Timestamp(9), updated_at: Timestamp(10), ..Meta::default() },
        service_id: id('s'),
        service_name: "web".parse().expect("a name"),
        slot: 2,
        spec: Arc::new(task_spec()),
        spec_version: 4,
        host_ports: vec![port(PublishMode::Host)],
        node_id: Some(id('n')),
        desired: TaskState::Shutdown,
        required_volumes: Vec::new(),
        run_after: Some(Timestamp(11)),
        status: TaskStatus {
            state: TaskState::Failed,
            at: Timestamp(12),
            listeners: None,
            message: "started".into(),
            err: "task: non-zero exit (1)".into(),
            cause: None,
            running_at: Some(Timestamp(11)),
            container: Some(ContainerStatus { id: "abc".into(), pid: 5, exit_code: Some(1), ..Default::default() }),
            ports: vec![PortStatus { protocol: Protocol::Sctp, target_port: 80, published_port: 32768 }],
        },
        ..testing::task()
    }
}

fn target(path: &str) -> FileTarget {
    FileTarget {
        path: path.parse().expect("a target"),
        uid: 33,
        gid: 34,
        mode: 0o440.try_into().expect("a mode"),
        is_directory: false,
    }
}

pub(crate) fn secret() -> Secret {
    let spec = DependencySpec {
        name: "key".parse().expect("a name"),
        labels: map("secret"),
        templating: Some(Templating::Golang),
    };
    Secret { id: id('k'), spec, data_version: 2, ..testing::secret("key") }
}

pub(crate) fn config() -> Config {
    let spec = DependencySpec { name: "conf.ini".parse().expect("a name"), labels: map("config"), templating: None };
    Config { id: id('i'), spec, ..testing::config("conf.ini") }
}

pub(crate) fn payload(of: PayloadId) -> Payload {
    let text = format!("DATA of {of}\0");
    testing::payload(of, text.into_bytes())
}

/// Returns a service that uses the sample secret and config.
pub(crate) fn service_with_secrets() -> Service {
    let mut service = service();
    service.id = id('u');
    service.spec.name = "user".parse().expect("a name");
    let container = Arc::make_mut(&mut service.spec.task).container_mut().unwrap();
    container.secrets = vec![SecretReference {
        secret_id: id('k'),
        secret_name: "key".parse().expect("a name"),
        target: target("tls/key"),
        given: DataSelection { version: Some(2), signal: Some(Signal::default()), templating: None },
        variables: Default::default(),
    }];
    let reference = |target| ConfigReference {
        config_id: id('i'),
        config_name: "conf.ini".parse().expect("a name"),
        target,
        given: DataSelection::default(),
    };
    let file = ConfigTarget::File(target("/etc/conf.ini"));
    container.configs = vec![reference(file), reference(ConfigTarget::Runtime)];
    service
}

fn extended_container() -> ContainerSpec {
    ContainerSpec {
        image: "job:1".into(),
        mounts: vec![
            Mount {
                kind: MountKind::Tmpfs,
                target: "/tmp".into(),
                tmpfs_options: vec![vec!["noexec".into()], vec!["uid".into(), "7".into()]],
                ..Mount::default()
            },
            Mount {
                kind: MountKind::Bind,
                source: "/a".into(),
                target: "/b".into(),
                bind_create_mountpoint: true,
                bind_read_only_non_recursive: true,
                bind_read_only_force_recursive: true,
                ..Mount::default()
            },
            Mount {
                kind: MountKind::Image,
                source: "tools:1".into(),
                target: "/tools".into(),
                image_subpath: "bin".into(),
                ..Mount::default()
            },
        ],
        oom_score_adj: -5,
        privileges: Some(Privileges {
            selinux: Some(SeLinux {
                disable: true,
                user: "u".into(),
                role: "r".into(),
                kind: "t".into(),
                level: "l".into(),
            }),
            seccomp: Some(Seccomp::Custom("{}".into())),
            apparmor: Some(AppArmor::Disabled),
            no_new_privileges: true,
        }),
        is_image_pushed: false,
        host_access: HostAccess {
            privileged: true,
            devices: vec![Device { on_host: "/dev/a".into(), in_container: "/dev/b".into(), permissions: "rw".into() }],
            shm_size_bytes: Some(1 << 20),
            gpus: Some(Gpus::Ids(vec!["GPU-1".into()])),
            ..HostAccess::default()
        },
        ..ContainerSpec::default()
    }
}

fn extended_spec() -> ServiceSpec {
    let task = TaskSpec {
        runtime: extended_container().into(),
        resources: Some(ResourceRequirements {
            generic: vec![GenericRequest { kind: "gpu".into(), amount: 2 }],
            swap_bytes: Some(-1),
            memory_swappiness: Some(60),
            ..ResourceRequirements::default()
        }),
        placement: Some(Placement {
            platforms: Vec::new(),
            constraints: vec!["node.labels.disk != hdd".parse().expect("a constraint")],
            preferences: vec![Preference::Spread("node.labels.zone".into())],
            max_replicas: 2,
        }),
        ..TaskSpec::default()
    };
    ServiceSpec {
        name: "nightly".parse().expect("a name"),
        labels: map("swarmlite.cron.schedule"),
        task: Arc::new(task),
        mode: Mode::ReplicatedJob { max_concurrent: 1, total_completions: 2 },
        cron: Some(CronSpec {
            schedule: "30 2 * * *".parse().expect("a schedule"),
            timezone: "Europe/Berlin".parse().expect("a time zone"),
            missed_run_window: Duration::from_secs(600),
            concurrency: Concurrency::Replace,
            history: 4,
        }),
        backoff: Backoff { on: false, max: Duration::from_secs(60) },
        ..testing::service("nightly").spec
    }
}

fn with_mode(c: char, name: &str, mode: Mode) -> Service {
    let mut service = service();
    service.id = id(c);
    service.spec.name = name.parse().expect("a name");
    service.spec.mode = mode;
    service.previous_spec = None;
    service
}

/// Returns services of all modes, and a task of a job iteration.
fn modes() -> Vec<Object> {
    let nightly = Service {
        id: id('j'),
        spec: extended_spec(),
        progress: ServiceProgress {
            job: Some(JobRun { iteration: 7, last_execution: Timestamp(13) }),
            cron: Some(CronState {
                considered_until: Timestamp(14),
                left_out: 1,
                started: Some(7),
                followed: "30 2 * * * Europe/Berlin".into(),
                forced: 2,
                open: [(6, 2), (7, 0)].into(),
            }),
            ..ServiceProgress::default()
        },
        ..testing::service("nightly")
    };
    let mut global = with_mode('g', "everywhere", Mode::Global);
    global.progress.joins_considered = Timestamp(18);
    global.progress.rebalance = Some(Rebalance {
        asked_at: Timestamp(15),
        because_of: Some(id('n')),
        moving: Some(TaskMove { task: id('v'), from: id('n') }),
        given_up: Some(id('w')),
    });
    let once = with_mode('o', "once", Mode::GlobalJob);
    let run = Task {
        id: id('x'),
        service_id: id('j'),
        service_name: "nightly".parse().expect("a name"),
        slot: 0,
        for_node: Some(id('n')),
        job_iteration: Some(7),
        inherited: Some(Arc::new(Inherited {
            log_driver: Some(log_driver()),
            service_labels: map("service"),
            ..Inherited::default()
        })),
        generic: vec![gpu()],
        desired: TaskState::Complete,
        failures: 3,
        ..task()
    };
    vec![nightly.into(), global.into(), once.into(), run.into()]
}

/// Returns a plugin service and one of its tasks.
fn plugins() -> Vec<Object> {
    let plugin = PluginSpec {
        name: "net".into(),
        remote: "registry:5000/net:1".into(),
        privileges: vec![PluginPrivilege {
            name: "network".into(),
            description: "permissions to access a network".into(),
            value: vec!["host".into()],
        }],
        disabled: true,
        env: vec!["A=b".into()],
        registry_auth: Some(RegistryAuth("credentials".into())),
    };
    let spec = Arc::new(TaskSpec { runtime: plugin.into(), ..task_spec() });
    let mut service = Service { id: id('p'), ..service() };
    service.spec.name = "net".parse().expect("a name");
    service.spec.mode = Mode::Global;
    service.spec.task = spec.clone();
    service.previous_spec = None;
    let service_name = service.spec.name.clone();
    let global_task = Task { slot: 0, for_node: Some(id('n')), ..task() };
    let task = Task { id: id('q'), service_id: id('p'), service_name, spec, ..global_task };
    vec![service.into(), task.into()]
}

/// Returns all sample objects.
pub(crate) fn objects() -> Vec<Object> {
    let mut objects: Vec<Object> = vec![cluster().into(), node().into(), service().into(), task().into()];
    objects.extend([secret().into(), config().into(), service_with_secrets().into()]);
    objects.extend([secret().payload_id(), config().payload_id()].map(|id| payload(id).into()));
    objects.extend(modes());
    objects.extend(plugins());
    objects
}

/// Returns a transaction with every kind of check and change.
pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(99));
    for object in objects() {
        transaction.create(object);
    }
    transaction.update(node());
    transaction.update(secret());
    transaction.remove(id::<TaskId>('t'), 10);
    transaction.remove(config().payload_id(), 3);
    transaction.check(Check::Exists { id: (&id::<ServiceId>('s')).into() });
    for (kind, name) in [(Kind::Service, "web"), (Kind::Secret, "key"), (Kind::Config, "conf.ini")] {
        transaction.check(Check::NameFree { kind, name: name.into() });
    }
    transaction.check(Check::Unreferenced { id: (&id::<SecretId>('k')).into() });
    transaction
}

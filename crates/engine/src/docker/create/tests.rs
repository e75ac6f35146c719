//! Tests of the conversion from `NewContainer` to Docker's container create request.

use super::*;
use crate::NetworkEndpoint;
use model::{
    AppArmor, ContainerSpec, Device, DnsConfig, Gpus, HostAccess, Limits, LogDriver, Privileges, Protocol, PublishMode,
    SeLinux, Seccomp, Ulimit,
};
use serde_json::json;

const NEW: ClientVersion = ClientVersion { major_version: 1, minor_version: 53 };
const OLD: ClientVersion = ClientVersion { major_version: 1, minor_version: 41 };

fn text(s: &str) -> String {
    s.to_owned()
}

fn test_mount(kind: MountKind) -> Mount {
    Mount { kind, source: text("src"), target: text("/dst"), read_only: true, ..Mount::default() }
}

fn json_of(spec: ContainerSpec) -> serde_json::Value {
    serde_json::to_value(create_body(&NewContainer { spec, ..NewContainer::default() }, NEW).unwrap()).unwrap()
}

#[test]
fn minimal_container_omits_unset_fields() {
    let json = json_of(ContainerSpec { image: text("web:1"), ..ContainerSpec::default() });
    assert_eq!(
        json,
        json!({
            "AttachStdin": false, "AttachStdout": false, "AttachStderr": false,
            "Image": "web:1", "Tty": false, "OpenStdin": false, "Labels": {},
            "HostConfig": {"ReadonlyRootfs": false, "RestartPolicy": {"Name": "no"}},
        })
    );
}

// Promise: api-fields
#[test]
fn every_field_maps_to_the_create_body() {
    let container = NewContainer {
        start_interval: None,
        name: text("web.1.x"),
        stdin_once: false,
        spec: ContainerSpec {
            registry_auth: Default::default(),
            image: text("web:1"),
            labels: [(text("mine"), text("1")), (text("com.docker.swarm.task.id"), text("forged"))].into(),
            command: vec![text("/bin/sh")],
            args: vec![text("-c"), text("true")],
            hostname: text("h"),
            env: vec![text("A=1")],
            dir: text("/d"),
            user: text("u:g"),
            groups: vec![text("g2")],
            stop_signal: text("SIGINT"),
            stop_grace_period: Some(Duration::from_millis(1500)),
            tty: true,
            open_stdin: true,
            read_only: true,
            init: Some(true),
            mounts: Vec::new(),
            healthcheck: Some(Healthcheck {
                test: vec![text("CMD"), text("true")],
                interval: Some(Duration::from_secs(1)),
                retries: Some(3),
                ..Healthcheck::default()
            }),
            hosts: vec![text("1.2.3.4 a b"), text("::1\tc")],
            dns: Some(DnsConfig {
                nameservers: vec![text("9.9.9.9")],
                search: vec![text("x")],
                options: vec![text("o")],
            }),
            sysctls: [(text("net.x"), text("1"))].into(),
            cap_add: vec![text("CAP_NET_ADMIN")],
            cap_drop: vec![text("ALL")],
            ulimits: vec![Ulimit { name: text("nofile"), soft: 1, hard: 2 }],
            secrets: Vec::new(),
            configs: Vec::new(),
            oom_score_adj: -5,
            privileges: Some(Privileges {
                seccomp: Some(Seccomp::Unconfined),
                no_new_privileges: true,
                ..Privileges::default()
            }),
            is_image_pushed: false,
            host_access: HostAccess {
                privileged: true,
                devices: vec![Device { on_host: text("/dev/a"), in_container: text("/dev/b"), permissions: text("r") }],
                shm_size_bytes: Some(9),
                gpus: Some(Gpus::All),
                ..HostAccess::default()
            },
        },
        labels: [(text("com.docker.swarm.task.id"), text("x"))].into(),
        limits: Limits { nano_cpus: 5, memory_bytes: 6, pids: 7 },
        swap_bytes: Some(4),
        memory_swappiness: Some(0),
        memory_reservation_bytes: 8,
        rotates_logs: false,
        log_driver: Some(LogDriver { name: text("json-file"), options: [(text("max-size"), text("1m"))].into() }),
        ports: vec![
            PortConfig {
                name: text(""),
                protocol: Protocol::Udp,
                target_port: 53,
                published_port: 5353,
                mode: PublishMode::Host,
                host_ips: Vec::new(),
                allow_from: Vec::new(),
            },
            PortConfig {
                name: text(""),
                protocol: Protocol::Tcp,
                target_port: 80,
                published_port: 0,
                mode: PublishMode::Host,
                host_ips: Vec::new(),
                allow_from: Vec::new(),
            },
        ],
        networks: vec![
            NetworkEndpoint {
                network: text("front"),
                addresses: vec!["10.0.1.5".parse().unwrap(), "fd00::5".parse().unwrap()],
                options: [(text("o"), text("1"))].into(),
            },
            NetworkEndpoint { network: text("back"), ..NetworkEndpoint::default() },
        ],
        files: vec![crate::FileMount { source: text("/run/x/secrets"), target: text("/run/secrets") }],
    };
    let json = serde_json::to_value(create_body(&container, OLD).unwrap()).unwrap();
    let host = json!({
        "NanoCpus": 5, "Memory": 6, "PidsLimit": 7, "MemoryReservation": 8, "Init": true,
        "MemorySwap": 10, "MemorySwappiness": 0, "OomScoreAdj": -5, "Privileged": true, "ShmSize": 9,
        "SecurityOpt": ["seccomp=unconfined", "no-new-privileges=true"],
        "Devices": [{"PathOnHost": "/dev/a", "PathInContainer": "/dev/b", "CgroupPermissions": "r"}],
        "DeviceRequests": [{"Count": -1, "Capabilities": [["gpu"]]}],
        "ReadonlyRootfs": true, "GroupAdd": ["g2"], "ExtraHosts": ["a:1.2.3.4", "b:1.2.3.4", "c:::1"],
        "NetworkMode": "front", "Dns": ["9.9.9.9"], "DnsSearch": ["x"], "DnsOptions": ["o"], "Sysctls": {"net.x": "1"},
        "CapAdd": ["CAP_NET_ADMIN"], "CapDrop": ["ALL"],
        "Mounts": [{"Type": "bind", "Source": "/run/x/secrets", "Target": "/run/secrets", "ReadOnly": true}],
        "Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": 2}],
        "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m"}},
        "RestartPolicy": {"Name": "no"},
        "PortBindings": {"53/udp": [{"HostPort": "5353"}], "80/tcp": [{"HostPort": ""}]},
    });
    let health = json!({"Test": ["CMD", "true"], "Interval": 1_000_000_000_i64, "Retries": 3});
    assert_eq!(
        json,
        json!({
            "AttachStdin": false, "AttachStdout": false, "AttachStderr": false,
            "Image": "web:1", "Tty": true, "OpenStdin": true, "Hostname": "h", "User": "u:g", "Env": ["A=1"],
            "Entrypoint": ["/bin/sh"], "Cmd": ["-c", "true"], "WorkingDir": "/d",
            "Labels": {"mine": "1", "com.docker.swarm.task.id": "x"},
            "StopSignal": "SIGINT", "StopTimeout": 2,
            "ExposedPorts": {"53/udp": {}, "80/tcp": {}},
            "Healthcheck": health, "HostConfig": host,
            "NetworkingConfig": {"EndpointsConfig": {"front": {
                "IPAMConfig": {"IPv4Address": "10.0.1.5", "IPv6Address": "fd00::5"}, "DriverOpts": {"o": "1"},
            }}},
        })
    );
}

#[test]
fn mounts_keep_the_options_of_their_kind() {
    let bind = Mount { bind_propagation: text("rshared"), bind_non_recursive: true, ..test_mount(MountKind::Bind) };
    let read_only = Mount {
        bind_create_mountpoint: true,
        bind_read_only_non_recursive: true,
        bind_read_only_force_recursive: true,
        ..test_mount(MountKind::Bind)
    };
    let image = Mount { image_subpath: text("usr/share"), ..test_mount(MountKind::Image) };
    let volume = Mount {
        volume_no_copy: true,
        volume_labels: [(text("l"), text("1"))].into(),
        volume_driver: text("local"),
        volume_driver_opts: [(text("type"), text("nfs"))].into(),
        volume_subpath: text("sub"),
        ..test_mount(MountKind::Volume)
    };
    let tmpfs = Mount {
        source: String::new(),
        tmpfs_size_bytes: 1 << 20,
        tmpfs_mode: 0o700,
        tmpfs_options: vec![vec![text("exec")], vec![text("uid"), text("7")]],
        ..test_mount(MountKind::Tmpfs)
    };
    let json =
        json_of(ContainerSpec { mounts: vec![bind, read_only, volume, tmpfs, image], ..ContainerSpec::default() });
    assert_eq!(
        json["HostConfig"]["Mounts"],
        json!([
            {"Type": "bind", "Source": "src", "Target": "/dst", "ReadOnly": true,
             "BindOptions": {"Propagation": "rshared", "NonRecursive": true}},
            {"Type": "bind", "Source": "src", "Target": "/dst", "ReadOnly": true,
             "BindOptions": {"CreateMountpoint": true, "ReadOnlyNonRecursive": true, "ReadOnlyForceRecursive": true}},
            {"Type": "volume", "Source": "src", "Target": "/dst", "ReadOnly": true,
             "VolumeOptions": {"NoCopy": true, "Labels": {"l": "1"}, "Subpath": "sub",
                               "DriverConfig": {"Name": "local", "Options": {"type": "nfs"}}}},
            {"Type": "tmpfs", "Target": "/dst", "ReadOnly": true,
             "TmpfsOptions": {"SizeBytes": 1_048_576, "Mode": 0o700, "Options": [["exec"], ["uid", "7"]]}},
            {"Type": "image", "Source": "src", "Target": "/dst", "ReadOnly": true, "ImageOptions": {"Subpath": "usr/share"}},
        ])
    );
}

// Promise: engine-old
#[test]
fn old_engine_uses_binds_to_create_source_paths() {
    let creates_source = |source: &str| Mount {
        kind: MountKind::Bind,
        source: text(source),
        target: text("/dst"),
        bind_create_mountpoint: true,
        ..Mount::default()
    };
    let shared = Mount { read_only: true, bind_propagation: text("rshared"), ..creates_source("/b") };
    let flat = Mount { bind_non_recursive: true, ..creates_source("/c") };
    let existing = Mount { bind_create_mountpoint: false, ..creates_source("/d") };
    let mounts = vec![creates_source("/a"), shared, flat, creates_source("/e:1"), existing];
    let container =
        NewContainer { spec: ContainerSpec { mounts, ..ContainerSpec::default() }, ..NewContainer::default() };
    let host = |version| serde_json::to_value(create_body(&container, version).unwrap().host_config).unwrap();
    let mounted = |host: &serde_json::Value| {
        let mounts = host["Mounts"].as_array().unwrap().iter();
        mounts.map(|mount| mount["Source"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let (old, new) = (host(OLD), host(NEW));
    assert_eq!(old["Binds"], json!(["/a:/dst:rw", "/b:/dst:ro,rshared"]));
    assert_eq!(mounted(&old), ["/c", "/e:1", "/d"]);
    assert_eq!((&new["Binds"], mounted(&new).len()), (&json!(null), 5));
}

// Promise: engine-old
#[test]
fn options_unsupported_by_old_engine_are_rejected() {
    let bind = || test_mount(MountKind::Bind);
    let mounts = [
        (Mount { volume_subpath: text("s"), ..test_mount(MountKind::Volume) }, "a volume subpath requires", "1.45"),
        (Mount { bind_read_only_non_recursive: true, ..bind() }, "non-recursive read-only bind mount requires", "1.44"),
        (Mount { bind_read_only_force_recursive: true, ..bind() }, "a recursive read-only bind mount requires", "1.44"),
        (
            Mount { tmpfs_options: vec![vec![text("exec")]], ..test_mount(MountKind::Tmpfs) },
            "tmpfs with options",
            "1.46",
        ),
        (test_mount(MountKind::Image), "an image mount requires", "1.48"),
    ];
    let with = |mount| ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
    let check = Healthcheck { start_interval: Some(Duration::from_secs(1)), ..Healthcheck::default() };
    let check = ContainerSpec { healthcheck: Some(check), ..ContainerSpec::default() };
    let cases = mounts.into_iter().map(|(mount, expected, min_version)| (with(mount), expected, min_version));
    for (spec, expected, min_version) in cases.chain([(check, "start interval requires", "1.44")]) {
        let container = NewContainer { spec, ..NewContainer::default() };
        let Err(EngineError::Rejected(message)) = create_body(&container, OLD) else {
            panic!("not rejected: {expected}")
        };
        assert!(message.contains(expected) && message.contains(min_version) && message.contains("1.41"), "{message}");
        assert!(create_body(&container, NEW).is_ok());
    }
}

#[test]
fn frequent_health_check_is_not_slower_during_its_start_period() {
    let seconds = |seconds| Some(Duration::from_secs(seconds));
    let own =
        Healthcheck { test: vec!["CMD".into()], interval: seconds(2), start_period: seconds(60), ..Default::default() };
    for (check, version, expected_ms) in [
        (own.clone(), NEW, Some(500)),
        (own.clone(), OLD, None),
        (Healthcheck { start_interval: seconds(5), ..own.clone() }, NEW, Some(5000)),
        (Healthcheck { interval: seconds(30), ..own.clone() }, NEW, None),
        (Healthcheck { test: Vec::new(), ..own }, NEW, None),
    ] {
        assert_eq!(health_config(&check, version).start_interval.map(|ns| ns / 1_000_000), expected_ms, "{check:?}");
    }
}

#[test]
fn privileges_map_to_security_options() {
    let selinux = SeLinux { disable: true, user: text("u"), role: text("r"), kind: text("t"), level: text("l") };
    let seccomp = |seccomp| Privileges { seccomp: Some(seccomp), ..Privileges::default() };
    let apparmor = |apparmor| Privileges { apparmor: Some(apparmor), ..Privileges::default() };
    for (privileges, options) in [
        (Privileges::default(), json!(null)),
        (seccomp(Seccomp::Default), json!(null)),
        (apparmor(AppArmor::Default), json!(null)),
        (seccomp(Seccomp::Unconfined), json!(["seccomp=unconfined"])),
        (seccomp(Seccomp::Custom(text("{\"a\":1}"))), json!(["seccomp={\"a\":1}"])),
        (apparmor(AppArmor::Disabled), json!(["apparmor=unconfined"])),
        (Privileges { no_new_privileges: true, ..Privileges::default() }, json!(["no-new-privileges=true"])),
        (
            Privileges { selinux: Some(selinux), ..Privileges::default() },
            json!(["label=disable", "label=user:u", "label=role:r", "label=level:l", "label=type:t"]),
        ),
    ] {
        let json = json_of(ContainerSpec { privileges: Some(privileges), ..ContainerSpec::default() });
        assert_eq!(json["HostConfig"]["SecurityOpt"], options);
    }
}

#[test]
fn swap_is_added_to_a_memory_limit() {
    for (memory, swap, sum) in [
        (0, None, json!(null)),
        (0, Some(5), json!(null)),
        (100, None, json!(null)),
        (100, Some(5), json!(105)),
        (100, Some(0), json!(100)),
        (100, Some(-1), json!(-1)),
        (i64::MAX, Some(1), json!(i64::MAX)),
    ] {
        let limits = Limits { memory_bytes: memory, ..Limits::default() };
        let container = NewContainer { limits, swap_bytes: swap, ..NewContainer::default() };
        let json = serde_json::to_value(create_body(&container, NEW).unwrap()).unwrap();
        assert_eq!(json["HostConfig"]["MemorySwap"], sum, "{memory} {swap:?}");
    }
}

#[test]
fn gpu_requests_match_the_docker_cli() {
    for (gpus, request) in [
        (Gpus::All, json!({"Count": -1, "Capabilities": [["gpu"]]})),
        (Gpus::Count(2), json!({"Count": 2, "Capabilities": [["gpu"]]})),
        (Gpus::Ids(vec![text("a")]), json!({"DeviceIDs": ["a"], "Capabilities": [["gpu"]]})),
    ] {
        let host_access = HostAccess { gpus: Some(gpus), ..HostAccess::default() };
        let json = json_of(ContainerSpec { host_access, ..ContainerSpec::default() });
        assert_eq!(json["HostConfig"]["DeviceRequests"], json!([request]));
    }
}

#[test]
fn unknown_propagation_fails_with_docker_message() {
    let bind = Mount { bind_propagation: text("sideways"), ..test_mount(MountKind::Bind) };
    let container = NewContainer {
        spec: ContainerSpec { mounts: vec![bind], ..ContainerSpec::default() },
        ..NewContainer::default()
    };
    assert_eq!(create_body(&container, NEW).unwrap_err().to_string(), "invalid propagation mode: sideways");
}

#[test]
fn log_options_without_driver_use_the_default() {
    let options = [(text("max-size"), text("1m"))].into();
    for (driver, expected) in [
        (LogDriver { name: String::new(), options }, json!({"Config": {"max-size": "1m"}})),
        (LogDriver { name: text("none"), ..LogDriver::default() }, json!({"Type": "none"})),
        (LogDriver::default(), json!(null)),
    ] {
        let container = NewContainer { log_driver: Some(driver), ..NewContainer::default() };
        let json = serde_json::to_value(create_body(&container, NEW).unwrap()).unwrap();
        assert_eq!(json["HostConfig"]["LogConfig"], expected);
    }
}

// Promise: network-host-ip
#[test]
fn bound_port_has_one_binding_per_address() {
    let port = PortConfig {
        name: text(""),
        protocol: Protocol::Tcp,
        target_port: 80,
        published_port: 8080,
        mode: PublishMode::Host,
        host_ips: vec![[127, 0, 0, 1].into(), "::1".parse().unwrap()],
        allow_from: Vec::new(),
    };
    let bindings = json!([{"HostIp": "127.0.0.1", "HostPort": "8080"}, {"HostIp": "::1", "HostPort": "8080"}]);
    assert_eq!(serde_json::to_value(ports(&[port]).1).unwrap(), json!({ "80/tcp": bindings }));
}

#[test]
fn an_early_check_keeps_what_the_user_or_the_image_has_set() {
    let check = |[interval, start_period, start_interval]: [i64; 3]| {
        let ns = |seconds: i64| Some(seconds * 1_000_000_000).filter(|ns| *ns != 0);
        let (interval, start_period, start_interval) = (ns(interval), ns(start_period), ns(start_interval));
        HealthConfig { interval, start_period, start_interval, ..HealthConfig::default() }
    };
    for (own, of_image, expected) in [
        ([0, 0, 0], [0, 0, 0], [0, 30, 1]),
        ([10, 0, 0], [60, 0, 0], [10, 10, 1]),
        ([0, 0, 0], [60, 300, 0], [0, 300, 1]),
        ([0, 0, 0], [60, 300, 5], [0, 0, 0]),
        ([1, 0, 0], [0, 0, 0], [1, 0, 0]),
    ] {
        let mut config = check(own);
        check_early(&mut config, &check(of_image), Duration::from_secs(1));
        assert_eq!(config, check(expected), "{own:?} {of_image:?}");
    }
}

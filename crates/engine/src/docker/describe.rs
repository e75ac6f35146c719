//! Converts Docker's system info to a node description.

use bollard::models::{GenericResourcesInner, SystemInfo};
use model::{EngineDescription, GenericResource, NodeDescription, Platform, Resources};
use std::collections::BTreeSet;

/// Builds the node description. `managed` lists the engine's managed plugins as (type, name) pairs, because `info`
/// omits these plugins. `configured` lists the generic resources from the Swarmlite daemon's configuration; they
/// override the engine's resources of the same kind.
pub(super) fn node_description(
    info: SystemInfo,
    managed: Vec<(String, String)>,
    configured: &[GenericResource],
) -> NodeDescription {
    let generic = info.generic_resources.unwrap_or_default().into_iter().filter_map(generic);
    let generic = generic.filter(|g| configured.iter().all(|b| b.kind() != g.kind())).chain(configured.iter().cloned());
    let plugins = info.plugins.unwrap_or_default();
    // Sorted by kind and name, as Docker lists them for a node.
    let kinds = [
        ("Authorization", plugins.authorization),
        ("Log", plugins.log),
        ("Network", plugins.network),
        ("Volume", plugins.volume),
    ];
    let pairs = |(kind, names): (&str, Option<Vec<String>>)| {
        names.unwrap_or_default().into_iter().map(|name| (kind.to_owned(), name)).collect::<Vec<_>>()
    };
    let mut plugins: BTreeSet<(String, String)> = kinds.into_iter().flat_map(pairs).chain(managed).collect();
    // A rootless engine lists the overlay driver although it cannot use it.
    if info.security_options.unwrap_or_default().iter().any(|option| option == "name=rootless") {
        plugins.remove(&("Network".to_owned(), "overlay".to_owned()));
    }
    let labels = info.labels.unwrap_or_default();
    let label = |l: String| l.split_once('=').map_or((l.clone(), String::new()), |(k, v)| (k.to_owned(), v.to_owned()));
    NodeDescription {
        hostname: info.name.unwrap_or_default(),
        platform: Platform {
            architecture: info.architecture.unwrap_or_default(),
            os: info.os_type.unwrap_or_default(),
        },
        resources: Resources {
            nano_cpus: info.ncpu.unwrap_or_default().saturating_mul(1_000_000_000),
            memory_bytes: info.mem_total.unwrap_or_default(),
        },
        generic: generic.collect(),
        engine: EngineDescription {
            id: info.id.unwrap_or_default(),
            version: info.server_version.unwrap_or_default(),
            labels: labels.into_iter().map(label).collect(),
            plugins: plugins.into_iter().collect(),
        },
        ..NodeDescription::default()
    }
}

/// The host user and group that root in a container maps to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct ContainerRoot {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

// === impl ContainerRoot ===

impl ContainerRoot {
    /// Returns UID and GID 0, unless dockerd runs with `userns-remap`. In that case, the IDs are parsed from the name
    /// of dockerd's data directory, which is `UID.GID` (moby daemon/daemon_unix.go, `setupDaemonRoot`).
    pub(super) fn from_info(info: &SystemInfo) -> ContainerRoot {
        let is_remapped = info.security_options.iter().flatten().any(|option| option == "name=userns");
        let dir = info.docker_root_dir.as_deref().filter(|_| is_remapped).unwrap_or_default();
        let ids = dir.rsplit('/').next().and_then(|name| name.split_once('.'));
        ids.and_then(|(uid, gid)| Some(ContainerRoot { uid: uid.parse().ok()?, gid: gid.parse().ok()? }))
            .unwrap_or_default()
    }
}

/// Converts one of dockerd's `node-generic-resources`. Returns `None` if the kind or value is missing.
fn generic(resource: GenericResourcesInner) -> Option<GenericResource> {
    if let Some(named) = resource.named_resource_spec {
        return Some(GenericResource::Named { kind: named.kind?, value: named.value? });
    }
    let discrete = resource.discrete_resource_spec?;
    Some(GenericResource::Discrete { kind: discrete.kind?, amount: discrete.value? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_info_converts_to_node_description() {
        let json = r#"{"ID":"E1","Name":"n1","NCPU":2,"MemTotal":1024,"OSType":"linux","Architecture":"x86_64","ServerVersion":"20.10",
            "Labels":["zone=a=b","bare"],"Plugins":{"Volume":["local"],"Network":["bridge"],"Authorization":null,"Log":["syslog","json-file"]},
            "GenericResources":[{"NamedResourceSpec":{"Kind":"GPU","Value":"u1"}},
                {"DiscreteResourceSpec":{"Kind":"SSD","Value":3}},{"NamedResourceSpec":{"Kind":"GPU"}}]}"#;
        let pair = |k: &str, v: &str| (k.to_owned(), v.to_owned());
        assert_eq!(
            node_description(serde_json::from_str(json).unwrap(), vec![pair("Volume", "nfs:latest")], &[]),
            NodeDescription {
                hostname: "n1".into(),
                platform: Platform { architecture: "x86_64".into(), os: "linux".into() },
                resources: Resources { nano_cpus: 2_000_000_000, memory_bytes: 1024 },
                generic: vec![
                    GenericResource::Named { kind: "GPU".into(), value: "u1".into() },
                    GenericResource::Discrete { kind: "SSD".into(), amount: 3 },
                ],
                engine: EngineDescription {
                    id: "E1".into(),
                    version: "20.10".into(),
                    labels: [pair("zone", "a=b"), pair("bare", "")].into(),
                    plugins: vec![
                        pair("Log", "json-file"),
                        pair("Log", "syslog"),
                        pair("Network", "bridge"),
                        pair("Volume", "local"),
                        pair("Volume", "nfs:latest"),
                    ],
                },
                ..NodeDescription::default()
            }
        );
        let ssds = [GenericResource::Discrete { kind: "SSD".into(), amount: 5 }];
        let generic = node_description(serde_json::from_str(json).unwrap(), Vec::new(), &ssds).generic;
        let kinds: Vec<&str> = generic.iter().map(GenericResource::kind).collect();
        assert_eq!((kinds, &generic[1..]), (vec!["GPU", "SSD"], &ssds[..]), "configured resources take precedence");
    }

    #[test]
    fn container_root_follows_userns_remap() {
        let root = |dir: &str, options: &str| {
            let json = format!(r#"{{"DockerRootDir":"{dir}","SecurityOptions":[{options}]}}"#);
            let ContainerRoot { uid, gid } = ContainerRoot::from_info(&serde_json::from_str(&json).unwrap());
            (uid, gid)
        };
        let remapped = r#""name=seccomp,profile=builtin","name=userns""#;
        assert_eq!(root("/var/lib/docker/100000.200000", remapped), (100_000, 200_000));
        assert_eq!(
            root("/srv/100000.200000", r#""name=seccomp,profile=builtin""#),
            (0, 0),
            "the directory name alone does not imply remapping"
        );
        assert_eq!(root("/var/lib/docker", remapped), (0, 0));
    }

    #[test]
    fn rootless_engine_has_no_overlay_driver() {
        let plugins = |options: &str| {
            let json = format!(r#"{{"Plugins":{{"Network":["bridge","overlay"]}},"SecurityOptions":[{options}]}}"#);
            node_description(serde_json::from_str(&json).unwrap(), Vec::new(), &[]).engine.plugins.len()
        };
        assert_eq!(
            (plugins(r#""name=seccomp,profile=builtin""#), plugins(r#""name=seccomp","name=rootless""#)),
            (2, 1)
        );
    }
}

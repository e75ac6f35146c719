//! Parsing of the `swarmlite.*` swarm labels, which carry cluster settings that Docker has no fields for.

use super::labels::{DOCKER_SOCKET_VALUES, Labels, is_normalized_path, list, size};
use super::route_dns;
use control::acme_settings::AcmeSettings;
use control::backup_settings::SwarmBackup;
use docker_api::{Failure, GoDuration};
use ipnet::IpNet;
use labels::{
    ACME_CA, ACME_EMAIL, ACME_SERVER, AUTOPILOT, AUTOPILOT_AFTER, Object, POLICY_DEVICES, POLICY_DOCKER_SOCKET,
    POLICY_ENCRYPTION, POLICY_GPUS, POLICY_IMAGE_CLEANUP, POLICY_LOG_ROTATION, POLICY_PRIVILEGED, POLICY_SHM_SIZE,
    REBALANCE, ROUTE_ANY_HOST, ROUTE_ENTRYPOINTS, ROUTE_LOG, ROUTE_MIDDLEWARES, ROUTE_NODES, ROUTE_PROXY_PROTOCOL,
    ROUTE_RESERVED, ROUTE_TRAEFIK_CONFIG, ROUTE_TRAEFIK_LABELS, ROUTE_TRUSTED_PROXIES,
};
use model::{
    AcmePolicy, AllowedDevices, Autopilot, ClusterPolicy, Constraint, DiskPolicy, HostPolicy, ImageCleanup, OnNodeLoss,
    RebalancePolicy, ReservedHost, RoutePolicy, StackCopy, limits,
};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The directory URLs of well-known ACME servers, by name.
const ACME_SERVERS: [(&str, &str); 2] = [
    ("letsencrypt", "https://acme-v02.api.letsencrypt.org/directory"),
    ("letsencrypt-staging", "https://acme-staging-v02.api.letsencrypt.org/directory"),
];

/// Parses the labels of the swarm. By default, host access (privileged mode, devices, GPUs) is denied and features are
/// off.
pub(super) fn policy(labels: &BTreeMap<String, String>) -> Result<ClusterPolicy, Failure> {
    let all = labels;
    let labels = Labels::new("swarm", all);
    labels.check_known(Object::Swarm)?;
    let acme_settings = AcmeSettings::from_labels(all).map_err(Failure::invalid)?;
    diagnostics::alerts::AlertSettings::from_labels(all).map_err(Failure::invalid)?;
    SwarmBackup::from_labels(all).map_err(Failure::invalid)?;
    labels.one_of(OnNodeLoss::POLICY_LABEL, &OnNodeLoss::VALUES)?;
    labels.parsed(StackCopy::DOMAIN_LABEL, "a domain in lowercase, such as preview.example.org", |text| {
        text.parse::<routes::Host>().ok().filter(|host| !host.is_wildcard() && host.to_string() == text)
    })?;
    let allowed = |label| labels.one_of(label, &[("allow", true), ("deny", false)]);
    let on = [("on", true), ("off", false)];
    let default = Autopilot::default();
    let traefik_modes = [("on", (false, false)), ("off", (true, false)), (OPT_IN, (false, true))];
    let (ignores_traefik, is_opt_in) = labels.one_of(ROUTE_TRAEFIK_LABELS, &traefik_modes)?.unwrap_or_default();
    let proxy_nodes = labels.parsed(ROUTE_NODES, EXPECTED_NODES, route_nodes)?.flatten();
    Ok(ClusterPolicy {
        host: HostPolicy {
            privileged: allowed(POLICY_PRIVILEGED)?.unwrap_or(false),
            devices: devices(&labels)?,
            shm_size_bytes_max: labels.parsed(POLICY_SHM_SIZE, "a maximum size such as 1g", size)?,
            gpus: allowed(POLICY_GPUS)?.unwrap_or(false),
            docker_socket: labels.one_of(POLICY_DOCKER_SOCKET, &DOCKER_SOCKET_VALUES)?.unwrap_or_default(),
        },
        rebalance: labels
            .one_of(REBALANCE, &[("off", RebalancePolicy::Off), ("on-join", RebalancePolicy::OnJoin)])?
            .unwrap_or_default(),
        autopilot: Autopilot {
            on: labels.one_of(AUTOPILOT, &on)?.unwrap_or(default.on),
            after: labels.duration(AUTOPILOT_AFTER)?.unwrap_or(default.after),
        },
        route_dns: route_dns::policy(&labels, &acme_settings, proxy_nodes.is_some())?,
        route_nodes: proxy_nodes,
        routes: RoutePolicy {
            ignores_traefik,
            traefik: routes::RouteSettings {
                is_opt_in,
                config: all.get(ROUTE_TRAEFIK_CONFIG).filter(|name| !name.is_empty()).cloned(),
                // `control::route_settings` loads the config's data.
                file: BTreeMap::new(),
                middlewares: all
                    .get(ROUTE_MIDDLEWARES)
                    .into_iter()
                    .flat_map(|names| list(names))
                    .map(str::to_owned)
                    .collect(),
                entry_points: labels
                    .parsed(ROUTE_ENTRYPOINTS, EXPECTED_ENTRY_POINTS, entry_points)?
                    .unwrap_or_default(),
                allows_any_host: labels.one_of(ROUTE_ANY_HOST, &on)?.unwrap_or(false),
            },
            is_logged: labels.one_of(ROUTE_LOG, &on)?.unwrap_or(false),
            balancers: labels.parsed(ROUTE_PROXY_PROTOCOL, EXPECTED_SUBNETS, subnets)?.unwrap_or_default(),
            trusted_proxies: labels.parsed(ROUTE_TRUSTED_PROXIES, EXPECTED_SUBNETS, subnets)?.unwrap_or_default(),
            reserved: labels.parsed(ROUTE_RESERVED, EXPECTED_RESERVED, reserved)?.unwrap_or_default(),
        },
        encrypts_all: labels.one_of(POLICY_ENCRYPTION, &[("all", true), ("per-network", false)])?.unwrap_or(false),
        acme: acme(&labels)?,
        disk: DiskPolicy {
            image_cleanup: labels.parsed(
                POLICY_IMAGE_CLEANUP,
                "on, off, or a grace period such as 24h",
                image_cleanup,
            )?,
            log_rotation: labels.one_of(POLICY_LOG_ROTATION, &on)?,
        },
    })
}

fn image_cleanup(text: &str) -> Option<ImageCleanup> {
    match text {
        "on" => Some(ImageCleanup::ON),
        "off" => Some(ImageCleanup::Off),
        _ => text.parse::<GoDuration>().ok()?.to_std().filter(|grace| !grace.is_zero()).map(ImageCleanup::After),
    }
}

fn acme(labels: &Labels<'_>) -> Result<Option<AcmePolicy>, Failure> {
    let server = "letsencrypt, letsencrypt-staging, off, or the https:// URL of an ACME directory";
    let directory = labels.parsed(ACME_SERVER, server, |text| match text {
        "off" | "" => Some(None),
        url if url.starts_with("https://") => Some(Some(url.to_owned())),
        name => ACME_SERVERS.iter().find(|(known, _)| *known == name).map(|(_, url)| Some((*url).to_owned())),
    })?;
    let email = labels.parsed(ACME_EMAIL, "an email address, or an empty value for none", |text| {
        let is_email = text.split_once('@').is_some_and(|(user, host)| !user.is_empty() && host.contains('.'));
        (text.is_empty() || is_email && !text.contains(char::is_whitespace)).then(|| text.to_owned())
    })?;
    let email = email.filter(|email| !email.is_empty());
    let is_root = |text: &str| ca::PemFile::parse(text.as_bytes()).is_ok_and(|file| file.certificates().is_ok());
    let root = |text: &str| is_root(text).then(|| text.to_owned());
    let root_pem = labels.parsed(ACME_CA, "a certificate in PEM format", root)?;
    Ok(directory.flatten().map(|directory| AcmePolicy { directory, email, root_pem }))
}

const OPT_IN: &str = "opt-in";
const EXPECTED_ENTRY_POINTS: &str = "comma-separated NAME=http or NAME=https entries, such as public=https";

fn entry_points(text: &str) -> Option<BTreeMap<String, String>> {
    let one = |entry: &str| {
        let (name, port) = entry.split_once('=')?;
        (!name.is_empty() && matches!(port, "http" | "https")).then(|| (name.to_ascii_lowercase(), port.to_owned()))
    };
    list(text).map(one).collect()
}

const EXPECTED_SUBNETS: &str = "comma-separated addresses or subnets, such as 10.0.0.5,10.1.0.0/24";

/// Parses a list of subnets. A plain address is a single-host subnet.
fn subnets(text: &str) -> Option<Vec<IpNet>> {
    let one = |text: &str| text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
    list(text).map(one).collect()
}

const EXPECTED_RESERVED: &str = "comma-separated HOST:LABEL=VALUE entries, such as *.pay.example.org:team=pay";

fn reserved(text: &str) -> Option<Vec<ReservedHost>> {
    let one = |text: &str| {
        let (host, (label, value)) =
            text.split_once(':').and_then(|(host, label)| Some((host, label.split_once('=')?)))?;
        Some(ReservedHost { host: host.parse().ok()?, label: label.to_owned(), value: value.to_owned() })
    };
    list(text).map(one).collect()
}

const EXPECTED_NODES: &str = "managers, all, off, or comma-separated constraints such as node.labels.edge==true";

/// Parses the constraints that select proxy nodes. Returns `None` for invalid text, and `Some(None)` if the proxy is
/// off.
fn route_nodes(text: &str) -> Option<Option<Vec<Constraint>>> {
    match text {
        "off" | "" => Some(None),
        "all" => Some(Some(Vec::new())),
        "managers" => route_nodes("node.role==manager"),
        text => list(text).map(|constraint| constraint.parse().ok()).collect::<Option<_>>().map(Some),
    }
}

fn devices(labels: &Labels<'_>) -> Result<AllowedDevices, Failure> {
    let expected = "* or a list of at most 64 device paths, such as /dev/fuse,/dev/kvm";
    let allowed = labels.parsed(POLICY_DEVICES, expected, |text| {
        if text == "*" {
            return Some(AllowedDevices::All);
        }
        let paths: Vec<String> = list(text).map(str::to_owned).collect();
        let ok = paths.len() <= limits::DEVICES_MAX && paths.iter().all(|p| is_normalized_path(p));
        ok.then_some(AllowedDevices::These(paths))
    })?;
    Ok(allowed.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::DockerSocket;
    use std::time::Duration;

    fn read(labels: &[(&str, &str)]) -> Result<ClusterPolicy, String> {
        policy(&labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()).map_err(|f| f.message)
    }

    #[test]
    fn declared_choices_are_those_of_the_parser() {
        for label in labels::of(Object::Swarm) {
            let labels::ValueType::Choice(words) = label.value else { continue };
            let repository = [(labels::POLICY_BACKUP_REPOSITORY, "/backups"), (labels::POLICY_BACKUP_SECRET, "backup")];
            let error = read(&[&repository[..], &[(label.name, "?")]].concat()).unwrap_err();
            assert!(error.ends_with(&format!("expected {}", labels::alternatives(words))), "{error}");
        }
    }

    #[test]
    fn policy_is_restrictive_unless_labels_enable_it() {
        assert_eq!(read(&[("team", "core")]), Ok(ClusterPolicy::default()));
        let open = read(&[
            (POLICY_PRIVILEGED, "allow"),
            (POLICY_DEVICES, "/dev/fuse, /dev/kvm"),
            (POLICY_SHM_SIZE, "1g"),
            (POLICY_GPUS, "allow"),
            (POLICY_DOCKER_SOCKET, "engine"),
            (REBALANCE, "on-join"),
            (AUTOPILOT, "on"),
            (AUTOPILOT_AFTER, "30m"),
            (ROUTE_NODES, "managers"),
            (ROUTE_TRAEFIK_LABELS, "off"),
            (ROUTE_LOG, "on"),
            (ROUTE_PROXY_PROTOCOL, "10.0.0.5, 10.1.0.0/24"),
            (ROUTE_TRUSTED_PROXIES, "2001:db8::/32"),
            (ROUTE_RESERVED, "*.a.org:team=pay"),
            (ACME_SERVER, "letsencrypt"),
            (ACME_EMAIL, "ops@example.org"),
            (POLICY_IMAGE_CLEANUP, "2m"),
            (POLICY_LOG_ROTATION, "off"),
        ]);
        let devices = AllowedDevices::These(vec!["/dev/fuse".into(), "/dev/kvm".into()]);
        let docker_socket = DockerSocket::Engine;
        let host =
            HostPolicy { privileged: true, devices, shm_size_bytes_max: Some(1 << 30), gpus: true, docker_socket };
        let autopilot = Autopilot { on: true, after: Duration::from_secs(1800) };
        let route_nodes = Some(vec!["node.role==manager".parse().unwrap()]);
        let acme = Some(AcmePolicy {
            directory: "https://acme-v02.api.letsencrypt.org/directory".into(),
            email: Some("ops@example.org".into()),
            root_pem: None,
        });
        let balancers = vec!["10.0.0.5/32".parse().unwrap(), "10.1.0.0/24".parse().unwrap()];
        let reserved_host = "*.a.org".parse().unwrap();
        let reserved = vec![ReservedHost { host: reserved_host, label: "team".into(), value: "pay".into() }];
        let trusted_proxies = vec!["2001:db8::/32".parse().unwrap()];
        let routes = RoutePolicy {
            ignores_traefik: true,
            is_logged: true,
            balancers,
            trusted_proxies,
            reserved,
            ..RoutePolicy::default()
        };
        let rebalance = RebalancePolicy::OnJoin;
        let image_cleanup = Some(ImageCleanup::After(Duration::from_secs(120)));
        let disk = DiskPolicy { image_cleanup, log_rotation: Some(false) };
        assert_eq!(
            open,
            Ok(ClusterPolicy {
                host,
                rebalance,
                autopilot,
                route_nodes,
                routes,
                acme,
                disk,
                ..ClusterPolicy::default()
            })
        );
        let closed = read(&[
            (POLICY_PRIVILEGED, "deny"),
            (POLICY_GPUS, "deny"),
            (REBALANCE, "off"),
            (AUTOPILOT, "off"),
            (ROUTE_NODES, "off"),
            (ACME_SERVER, "off"),
        ]);
        assert_eq!(closed, Ok(ClusterPolicy::default()));
        assert_eq!(read(&[(ACME_SERVER, "letsencrypt"), (ACME_EMAIL, "")]), read(&[(ACME_SERVER, "letsencrypt")]));
        let encrypts_all = |value| read(&[(POLICY_ENCRYPTION, value)]).map(|policy| policy.encrypts_all);
        assert_eq!(["all", "per-network"].map(encrypts_all), [Ok(true), Ok(false)]);
        let any = read(&[(POLICY_DEVICES, "*")]).map(|p| p.host.devices);
        assert_eq!(any, Ok(AllowedDevices::All));
        assert_eq!(read(&[(POLICY_DEVICES, "")]), Ok(ClusterPolicy::default()));
    }

    // Promise: api-labels
    #[test]
    fn invalid_policy_labels_are_rejected() {
        for (label, value, part) in [
            (
                POLICY_PRIVILEGED,
                "true",
                "invalid value \"true\" for the swarm label swarmlite.policy.privileged: expected allow or deny",
            ),
            (POLICY_DEVICES, "fuse", "expected * or a list of at most 64 device paths"),
            (POLICY_DEVICES, "/dev/../etc", "expected * or a list of at most 64 device paths"),
            (POLICY_SHM_SIZE, "0", "expected a maximum size"),
            (POLICY_DOCKER_SOCKET, "deny", "expected swarm or engine"),
            (OnNodeLoss::POLICY_LABEL, "move", "restore or failover"),
            (POLICY_IMAGE_CLEANUP, "0s", "expected on, off, or a grace period"),
            (StackCopy::DOMAIN_LABEL, "https://preview.example.org", "expected a domain in lowercase"),
            (POLICY_ENCRYPTION, "on", "expected all or per-network"),
            (REBALANCE, "on", "expected off or on-join"),
            (AUTOPILOT_AFTER, "10", "expected a duration"),
            (ROUTE_NODES, "edge", "expected managers, all, off, or comma-separated constraints"),
            (ACME_SERVER, "http://ca", "expected letsencrypt, letsencrypt-staging, off, or"),
            (ACME_EMAIL, "ops", "expected an email address"),
            (ACME_CA, "ca.pem", "expected a certificate in PEM format"),
            ("swarmlite.policy.privilegd", "deny", "unknown swarm label swarmlite.policy.privilegd"),
            ("swarmlite.privileged", "true", "unknown swarm label swarmlite.privileged"),
        ] {
            let error = read(&[(label, value)]).expect_err(label);
            assert!(error.contains(part), "{error}");
        }
    }
}

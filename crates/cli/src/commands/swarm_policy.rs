//! The policy flags of `swarm update`. Policies are stored as swarm labels, so that they can also be set through the
//! unmodified Docker API. Most features are denied or disabled until their label is set.

use crate::commands::alert::AlertFlags;
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use clap::Args;
use docker_api::GoDuration;
use labels::{Label, POLICY_PREFIX, ValueType};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The policy flags of `swarm update`.
#[derive(Args, Debug, Default)]
pub(crate) struct PolicyFlags {
    /// Add or update a swarm label ("key=value")
    #[arg(long, value_parser = opts::label, value_name = "list")]
    label_add: Vec<(String, String)>,
    /// Remove a swarm label
    #[arg(long, value_name = "list")]
    label_rm: Vec<String>,
    /// Set a swarm policy; an empty value removes it. Extra container permissions (denied by default):
    /// privileged=allow|deny, devices=PATH,PATH or *, gpus=allow|deny. The largest /dev/shm: shm-size=MAX_BYTES
    /// (default: 1g). Which API a container
    /// reaches through a mounted Docker socket: docker-socket=swarm|engine (Swarmlite's, the default, or Docker
    /// Engine's). Behavior of a task whose volume's node is down or drained:
    /// volume-on-node-loss=wait|start-empty|restore|failover. Backups: backup-repository=s3:URL, sftp:USER@HOST:PATH or an
    /// absolute path, backup-secret=SECRET (the credentials). Backups of the swarm's state, not of volumes:
    /// backup-schedule=CRON, backup-keep=last=3,daily=7 or all. Checks of the backup repository:
    /// backup-check=CRON. Disk space: image-cleanup=on|off|DURATION (how long
    /// nodes keep unused images), log-rotation=on|off. Hosts of stack copies: preview-domain=DOMAIN. Traffic
    /// between nodes: encryption=all|per-network
    #[arg(long, value_parser = policy, value_name = "key=value")]
    policy: Vec<(String, String)>,
    /// Replace a lost manager by promoting a worker that has the label swarmlite.spare-manager=true ("on", "off")
    #[arg(long, value_name = "string", value_parser = ["on", "off"], hide_possible_values = true)]
    autopilot: Option<String>,
    /// How long a manager must be unreachable before --autopilot replaces it (ns|us|ms|s|m|h) (default 10m)
    #[arg(long, value_name = "duration", value_parser = |text: &str| opts::duration(text).map(|d| (text.to_owned(), d)))]
    autopilot_after: Option<(String, GoDuration)>,
    /// Automatically move tasks to nodes that join ("off", "on-join")
    #[arg(long, value_name = "string", value_parser = ["off", "on-join"], hide_possible_values = true)]
    rebalance: Option<String>,
    #[command(flatten)]
    alerts: AlertFlags,
    /// Nodes that serve HTTP routes (--route): "managers", "all", "off", or comma-separated constraints such as
    /// node.labels.edge==true (default "off")
    #[arg(long, value_name = "nodes")]
    route_nodes: Option<String>,
    /// Comma-separated DNS names that the swarm points at its healthy proxy nodes, through the provider of
    /// --acme-dns-provider; replaces the previous list (default "off")
    #[arg(long, value_name = "names")]
    route_dns: Option<String>,
    /// TTL of the records of --route-dns, from 1s to 1h (default 60s)
    #[arg(long, value_name = "duration")]
    route_dns_ttl: Option<String>,
    /// Also create routes from services' Traefik labels ("on", "off", or "opt-in" to require traefik.enable=true)
    /// (default "on")
    #[arg(long, value_name = "string", value_parser = ["on", "off", "opt-in"], hide_possible_values = true)]
    route_traefik_labels: Option<String>,
    /// Swarm config that holds Traefik's dynamic configuration in YAML or TOML; refer to its definitions as NAME@file
    /// ("" for none)
    #[arg(long, value_name = "config")]
    route_traefik_config: Option<String>,
    /// Comma-separated middlewares that run first on every HTTP route, such as secure@file ("" for none)
    #[arg(long, value_name = "list")]
    route_middlewares: Option<String>,
    /// Map custom Traefik entry point names to the proxy's ports, such as plain=http,public=https
    #[arg(long, value_name = "list")]
    route_entrypoints: Option<String>,
    /// Serve Traefik routers whose rule names no host ("on", "off") (default "off")
    #[arg(long, value_name = "string", value_parser = ["on", "off"], hide_possible_values = true)]
    route_any_host: Option<String>,
    /// Write an access log of routed requests ("on", "off") (default "off")
    #[arg(long, value_name = "string", value_parser = ["on", "off"], hide_possible_values = true)]
    route_log: Option<String>,
    /// Comma-separated addresses or subnets of load balancers that send the client address using the PROXY protocol
    #[arg(long, value_name = "addresses")]
    route_proxy_protocol: Option<String>,
    /// Comma-separated addresses or subnets of HTTP proxies, such as a CDN, whose X-Forwarded-For and X-Forwarded-Proto
    /// headers are trusted
    #[arg(long, value_name = "addresses")]
    route_trusted_proxies: Option<String>,
    /// Comma-separated hosts that are reserved for services with a given label, such as *.pay.example.org:team=pay
    #[arg(long, value_name = "host:key=value")]
    route_reserved: Option<String>,
    /// ACME server that issues TLS certificates for routes: "letsencrypt", "letsencrypt-staging", "off", or the
    /// https:// URL of an ACME directory (default "off"). Setting a server accepts its terms of service
    #[arg(long, value_name = "server")]
    acme_server: Option<String>,
    /// Contact email address for the ACME account
    #[arg(long, value_name = "email")]
    acme_email: Option<String>,
    /// CA certificate (PEM) for verifying the ACME server, if the managers do not already trust it
    #[arg(long, value_name = "file")]
    acme_ca: Option<PathBuf>,
    /// DNS provider for --route-dns and for DNS-01 challenges, which wildcard certificates require: "cloudflare",
    /// "route53", "rfc2136", "httpreq" or "off" (default "off")
    #[arg(long, value_name = "provider")]
    acme_dns_provider: Option<String>,
    /// Secret with the DNS provider's credentials, as KEY=VALUE lines with the variable names that Traefik uses
    #[arg(long, value_name = "secret")]
    acme_dns_secret: Option<String>,
    /// Comma-separated addresses of the DNS resolvers for DNS-01 challenges (default: those of the leader's host)
    #[arg(long, value_name = "addresses")]
    acme_dns_resolvers: Option<String>,
    /// Comma-separated wildcard names to order certificates for, such as *.example.org
    #[arg(long, value_name = "names")]
    acme_wildcards: Option<String>,
    /// Secret with LEGO_EAB_KID and LEGO_EAB_HMAC, for an ACME server that requires external account binding
    #[arg(long, value_name = "secret")]
    acme_eab_secret: Option<String>,
}

/// Returns the names of DNS failover in the swarm's labels, in lowercase and without a trailing dot.
pub(super) fn route_dns_names(labels: &BTreeMap<String, String>) -> BTreeSet<String> {
    let text = labels.get(labels::ROUTE_DNS).map(|text| text.trim()).filter(|text| *text != "off").unwrap_or_default();
    let names = text.split(',').map(|name| name.trim().trim_end_matches('.').to_ascii_lowercase());
    names.filter(|name| !name.is_empty()).collect()
}

/// Parses and validates a `--policy` value.
fn policy(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected POLICY=VALUE, such as privileged=allow")?;
    let Some(label) = labels::all().find(|label| label.policy_name() == Some(name)) else {
        let names: Vec<&str> = labels::all().filter_map(Label::policy_name).collect();
        return Err(format!("unknown policy {name:?}: must be {}", labels::alternatives(&names)));
    };
    let bad = |want: &str| Err(format!("policy {name} must be {want}"));
    let valid = match (label.name, label.value) {
        _ if value.is_empty() => Ok(()),
        (_, ValueType::Choice(words)) if !words.contains(&value) => bad(&labels::alternatives(words)),
        (_, ValueType::Size) => opts::bytes(value).map(drop),
        (labels::POLICY_DEVICES, _) if value != "*" && !value.split(',').all(|path| path.trim().starts_with('/')) => {
            bad("comma-separated absolute paths, or *")
        }
        (labels::POLICY_IMAGE_CLEANUP, _) if !matches!(value, "on" | "off") && opts::duration(value).is_err() => {
            bad("on, off, or a grace period such as 24h")
        }
        // The daemon validates the backup policies, because their values depend on each other.
        _ => Ok(()),
    };
    valid.map(|()| (name.to_owned(), value.to_owned()))
}

// === impl PolicyFlags ===

impl PolicyFlags {
    /// Returns whether no flag was given.
    pub(crate) fn is_empty(&self) -> bool {
        self.label_add.is_empty()
            && self.label_rm.is_empty()
            && self.policy.is_empty()
            && self.autopilot.is_none()
            && self.autopilot_after.is_none()
            && self.rebalance.is_none()
            && self.alerts == AlertFlags::default()
            && self.route_nodes.is_none()
            && self.route_dns.is_none()
            && self.route_dns_ttl.is_none()
            && self.route_traefik_labels.is_none()
            && self.route_traefik_config.is_none()
            && self.route_middlewares.is_none()
            && self.route_entrypoints.is_none()
            && self.route_any_host.is_none()
            && self.route_log.is_none()
            && self.route_proxy_protocol.is_none()
            && self.route_trusted_proxies.is_none()
            && self.route_reserved.is_none()
            && self.acme_server.is_none()
            && self.acme_email.is_none()
            && self.acme_ca.is_none()
            && self.acme_dns_provider.is_none()
            && self.acme_dns_secret.is_none()
            && self.acme_dns_resolvers.is_none()
            && self.acme_wildcards.is_none()
            && self.acme_eab_secret.is_none()
    }

    /// Applies the flags to the swarm's labels.
    pub(crate) async fn apply(&self, ctx: &Context, labels: &mut BTreeMap<String, String>) -> Result<(), CliError> {
        let acme_ca = match &self.acme_ca {
            Some(path) => Some(ctx.read_text(path).await?),
            None => None,
        };
        self.apply_with(acme_ca, labels)
    }

    fn apply_with(&self, acme_ca: Option<String>, labels: &mut BTreeMap<String, String>) -> Result<(), CliError> {
        for key in self.label_rm.iter().map(|named| opts::key(named)) {
            if labels.remove(key).is_none() {
                return Err(CliError::text(format!("key {key} doesn't exist in swarm's labels")));
            }
        }
        labels.extend(self.label_add.iter().cloned());
        self.alerts.apply(labels);
        for (name, value) in &self.policy {
            let label = format!("{POLICY_PREFIX}{name}");
            if value.is_empty() { drop(labels.remove(&label)) } else { drop(labels.insert(label, value.clone())) }
        }
        let after = self.autopilot_after.as_ref().map(|(text, _)| text);
        for (label, value) in [
            (labels::AUTOPILOT, self.autopilot.as_ref()),
            (labels::AUTOPILOT_AFTER, after),
            (labels::REBALANCE, self.rebalance.as_ref()),
            (labels::ROUTE_NODES, self.route_nodes.as_ref()),
            (labels::ROUTE_DNS, self.route_dns.as_ref()),
            (labels::ROUTE_DNS_TTL, self.route_dns_ttl.as_ref()),
            (labels::ROUTE_TRAEFIK_LABELS, self.route_traefik_labels.as_ref()),
            (labels::ROUTE_TRAEFIK_CONFIG, self.route_traefik_config.as_ref()),
            (labels::ROUTE_MIDDLEWARES, self.route_middlewares.as_ref()),
            (labels::ROUTE_ENTRYPOINTS, self.route_entrypoints.as_ref()),
            (labels::ROUTE_ANY_HOST, self.route_any_host.as_ref()),
            (labels::ROUTE_LOG, self.route_log.as_ref()),
            (labels::ROUTE_PROXY_PROTOCOL, self.route_proxy_protocol.as_ref()),
            (labels::ROUTE_TRUSTED_PROXIES, self.route_trusted_proxies.as_ref()),
            (labels::ROUTE_RESERVED, self.route_reserved.as_ref()),
            (labels::ACME_SERVER, self.acme_server.as_ref()),
            (labels::ACME_EMAIL, self.acme_email.as_ref()),
            (labels::ACME_CA, acme_ca.as_ref()),
            (labels::ACME_DNS_PROVIDER, self.acme_dns_provider.as_ref()),
            (labels::ACME_DNS_SECRET, self.acme_dns_secret.as_ref()),
            (labels::ACME_DNS_RESOLVERS, self.acme_dns_resolvers.as_ref()),
            (labels::ACME_WILDCARDS, self.acme_wildcards.as_ref()),
            (labels::ACME_EAB_SECRET, self.acme_eab_secret.as_ref()),
        ] {
            labels.extend(value.map(|value| (label.to_owned(), value.clone())));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches as _};
    use serde_json::json;

    fn labels(args: &[&str], before: serde_json::Value) -> Result<serde_json::Value, String> {
        let command = PolicyFlags::augment_args(Command::new("update"));
        let matches = command.try_get_matches_from([&["update"], args].concat()).map_err(|e| e.to_string())?;
        let flags = PolicyFlags::from_arg_matches(&matches).unwrap();
        let mut labels = serde_json::from_value(before).unwrap();
        flags.apply_with(None, &mut labels).map_err(|e| e.to_string())?;
        assert_eq!(flags.is_empty(), args.is_empty());
        Ok(json!(labels))
    }

    #[test]
    fn policies_become_swarm_labels() {
        assert_eq!(labels(&[], json!({"a": "b"})), Ok(json!({"a": "b"})));
        let all = [
            "--policy",
            "privileged=allow",
            "--policy",
            "devices=/dev/a,/dev/b",
            "--policy",
            "shm-size=1g",
            "--policy",
            "gpus=deny",
            "--autopilot",
            "on",
            "--autopilot-after",
            "5m",
            "--rebalance",
            "on-join",
            "--route-nodes",
            "managers",
            "--route-log",
            "on",
            "--label-add",
            "x=y",
            "--label-rm",
            "a",
        ];
        assert_eq!(
            labels(&all, json!({"a": "b"})),
            Ok(json!({"swarmlite.policy.privileged": "allow", "swarmlite.policy.devices": "/dev/a,/dev/b",
                "swarmlite.policy.shm-size": "1g", "swarmlite.policy.gpus": "deny", "swarmlite.autopilot": "on",
                "swarmlite.autopilot.after": "5m", "swarmlite.rebalance": "on-join", "swarmlite.route.nodes": "managers", "swarmlite.route.log": "on", "x": "y"}))
        );
        for (name, value) in [("dns", "edge.example.org"), ("dns-ttl", "30s")] {
            let set = labels(&[&format!("--route-{name}"), value], json!({}));
            assert_eq!(set, Ok(json!({format!("swarmlite.route.{name}"): value})));
        }
        assert_eq!(labels(&["--policy", "devices="], json!({"swarmlite.policy.devices": "*"})), Ok(json!({})));
        for (name, value) in [
            ("volume-on-node-loss", "restore"),
            ("image-cleanup", "24h"),
            ("log-rotation", "off"),
            ("preview-domain", "preview.example.org"),
            ("backup-repository", "s3:https://s3.example.org/backups"),
            ("backup-secret", "backup"),
            ("backup-schedule", "0 3 * * *"),
            ("backup-keep", "last=3,daily=7"),
            ("backup-check", "0 6 * * *"),
        ] {
            let set = labels(&["--policy", &format!("{name}={value}")], json!({}));
            assert_eq!(set, Ok(json!({format!("swarmlite.policy.{name}"): value})));
        }
        for (args, want) in [
            (["--policy", "privileged=yes"], "must be allow or deny"),
            (["--policy", "devices=x"], "comma-separated absolute paths, or *"),
            (["--policy", "docker-socket=docker"], "must be swarm or engine"),
            (["--policy", "volume-on-node-loss=move"], "must be wait, start-empty, restore or failover"),
            (["--policy", "shm-size=x"], "invalid size: 'x'"),
            (["--policy", "image-cleanup=soon"], "must be on, off, or a grace period"),
            (["--policy", "encryption=on"], "must be all or per-network"),
            (["--policy", "foo=x"], "unknown policy \"foo\""),
            (["--policy", "foo="], "unknown policy \"foo\""),
            (["--policy", "foo"], "expected POLICY=VALUE"),
            (["--autopilot", "maybe"], "invalid value 'maybe'"),
            (["--autopilot-after", "5"], "missing unit"),
            (["--label-rm", "nope"], "key nope doesn't exist in swarm's labels"),
        ] {
            let error = labels(&args, json!({})).unwrap_err();
            assert!(error.contains(want), "{args:?}: {error}");
        }
    }

    #[test]
    fn declared_flags_set_their_labels() {
        // `apply` reads the value of `--acme-ca` from a file.
        for label in labels::of(labels::Object::Swarm).filter(|label| label.name != labels::ACME_CA) {
            let labels::Flag::Named(name) = label.flag else { continue };
            let values = if let ValueType::Choice(words) = label.value { words } else { &["5s"][..] };
            for &value in values {
                let key = label.name;
                assert_eq!(labels(&[&format!("--{name}"), value], json!({})), Ok(json!({key: value})));
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn random_policy_input_never_panics(text in "(privileged|devices|shm-size|gpus|docker-socket)?=?[a-z0-9=,*/é-]{0,20}") {
            if let Ok((name, value)) = policy(&text) {
                proptest::prop_assert_eq!(format!("{name}={value}"), text);
            }
        }
    }
}

//! What `swarm update` says of the swarm's own policies. They are labels of the swarm, so that the unmodified Docker CLI's
//! API can set them too; without one, what they are about is closed or off.

use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use clap::Args;
use docker_api::GoDuration;
use std::collections::BTreeMap;
use std::path::PathBuf;

const POLICY_PREFIX: &str = "swarmlite.policy.";
const REBALANCE: &str = "swarmlite.rebalance";
const AUTOPILOT: &str = "swarmlite.autopilot";
const AUTOPILOT_AFTER: &str = "swarmlite.autopilot.after";
const ROUTE_NODES: &str = "swarmlite.route.nodes";
const ROUTE_TRAEFIK: &str = "swarmlite.route.traefik-labels";
const ROUTE_LOG: &str = "swarmlite.route.log";
const ROUTE_PROXY_PROTOCOL: &str = "swarmlite.route.proxy-protocol";
const ROUTE_TRUSTED_PROXIES: &str = "swarmlite.route.trusted-proxies";
const ROUTE_RESERVED: &str = "swarmlite.route.reserved";
const ACME_SERVER: &str = "swarmlite.acme.server";
const ACME_EMAIL: &str = "swarmlite.acme.email";
const ACME_CA: &str = "swarmlite.acme.ca";

/// The flags.
#[derive(Args, Debug, Default)]
pub(crate) struct PolicyFlags {
    /// Add or update a label of the swarm ("key=value")
    #[arg(long, value_parser = opts::label, value_name = "list")]
    label_add: Vec<(String, String)>,
    /// Remove a label of the swarm if exists
    #[arg(long, value_name = "list")]
    label_rm: Vec<String>,
    /// What services may ask for beyond Docker Swarm: privileged=allow|deny, devices=PATH,PATH or *, shm-size=BYTES,
    /// gpus=allow|deny; docker-socket=swarm|engine, what containers that mount Docker's socket reach;
    /// volume-on-node-loss=wait|start-empty, what a task does when the node of its volume is down or drained; an empty value takes
    /// the policy away
    #[arg(long, value_parser = policy, value_name = "key=value")]
    policy: Vec<(String, String)>,
    /// Promote spare managers when a manager is lost ("on", "off")
    #[arg(long, value_name = "string", value_parser = ["on", "off"], hide_possible_values = true)]
    autopilot: Option<String>,
    /// How long a manager must be lost before it is replaced (ns|us|ms|s|m|h) (default 10m)
    #[arg(long, value_name = "duration", value_parser = |text: &str| opts::duration(text).map(|d| (text.to_owned(), d)))]
    autopilot_after: Option<(String, GoDuration)>,
    /// Move tasks by themselves to nodes that joined ("off", "on-join")
    #[arg(long, value_name = "string", value_parser = ["off", "on-join"], hide_possible_values = true)]
    rebalance: Option<String>,
    /// The nodes that take HTTP requests for services with a --route: "managers", "all", "off", or constraints such as
    /// node.labels.edge==true, with commas between them (default "off")
    #[arg(long, value_name = "nodes")]
    route_nodes: Option<String>,
    /// Read the labels that services have for Traefik as well ("on", "off") (default "on")
    #[arg(long, value_name = "string", value_parser = ["on", "off"], hide_possible_values = true)]
    route_traefik_labels: Option<String>,
    /// Log each request that is for a route ("on", "off") (default "off")
    #[arg(long, value_name = "string", value_parser = ["on", "off"], hide_possible_values = true)]
    route_log: Option<String>,
    /// Balancers in front of these nodes, which say by the PROXY protocol who their clients are: addresses or subnets, with
    /// commas between them
    #[arg(long, value_name = "addresses")]
    route_proxy_protocol: Option<String>,
    /// HTTP proxies in front of these nodes, such as a CDN's, whose X-Forwarded-For and X-Forwarded-Proto are believed: addresses or
    /// subnets, with commas between them
    #[arg(long, value_name = "addresses")]
    route_trusted_proxies: Option<String>,
    /// Hosts that only services with a label may have routes for, such as *.pay.example.org:team=pay, with commas between them
    #[arg(long, value_name = "host:key=value")]
    route_reserved: Option<String>,
    /// Who gives certificates for the hosts of routes: "letsencrypt", "letsencrypt-staging", "off", or the https:// address of an
    /// ACME directory (default "off"). Whoever names one agrees to its terms of service
    #[arg(long, value_name = "server")]
    acme_server: Option<String>,
    /// Whom it writes to when something is wrong with a certificate
    #[arg(long, value_name = "email")]
    acme_email: Option<String>,
    /// Certificate authority of that server itself (PEM), where managers do not trust it anyway
    #[arg(long, value_name = "file")]
    acme_ca: Option<PathBuf>,
}

/// A policy by its short name, with a value that it can have.
fn policy(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("it is a policy and its value, such as privileged=allow")?;
    let bad = |want: &str| Err(format!("invalid value {value:?} for the policy {name}: it must be {want}"));
    let valid = match name {
        _ if value.is_empty() => Ok(()),
        "privileged" | "gpus" if !matches!(value, "allow" | "deny") => bad("allow or deny"),
        "docker-socket" if !matches!(value, "swarm" | "engine") => bad("swarm or engine"),
        "volume-on-node-loss" if !matches!(value, "wait" | "start-empty") => bad("wait or start-empty"),
        "devices" if value != "*" && !value.split(',').all(|path| path.trim().starts_with('/')) => {
            bad("paths with a comma between them, or *")
        }
        "shm-size" => opts::bytes(value).map(drop),
        "privileged" | "gpus" | "devices" | "docker-socket" | "volume-on-node-loss" => Ok(()),
        _ => Err(format!(
            "unknown policy {name:?}: there are privileged, devices, shm-size, gpus, docker-socket and volume-on-node-loss"
        )),
    };
    valid.map(|()| (name.to_owned(), value.to_owned()))
}

// === impl PolicyFlags ===

impl PolicyFlags {
    /// True when nothing was said.
    pub(crate) fn is_empty(&self) -> bool {
        self.label_add.is_empty()
            && self.label_rm.is_empty()
            && self.policy.is_empty()
            && self.autopilot.is_none()
            && self.autopilot_after.is_none()
            && self.rebalance.is_none()
            && self.route_nodes.is_none()
            && self.route_traefik_labels.is_none()
            && self.route_log.is_none()
            && self.route_proxy_protocol.is_none()
            && self.route_trusted_proxies.is_none()
            && self.route_reserved.is_none()
            && self.acme_server.is_none()
            && self.acme_email.is_none()
            && self.acme_ca.is_none()
    }

    /// Changes the labels of a swarm as the flags say.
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
        for (name, value) in &self.policy {
            let label = format!("{POLICY_PREFIX}{name}");
            if value.is_empty() { drop(labels.remove(&label)) } else { drop(labels.insert(label, value.clone())) }
        }
        let after = self.autopilot_after.as_ref().map(|(text, _)| text);
        for (label, value) in [
            (AUTOPILOT, self.autopilot.as_ref()),
            (AUTOPILOT_AFTER, after),
            (REBALANCE, self.rebalance.as_ref()),
            (ROUTE_NODES, self.route_nodes.as_ref()),
            (ROUTE_TRAEFIK, self.route_traefik_labels.as_ref()),
            (ROUTE_LOG, self.route_log.as_ref()),
            (ROUTE_PROXY_PROTOCOL, self.route_proxy_protocol.as_ref()),
            (ROUTE_TRUSTED_PROXIES, self.route_trusted_proxies.as_ref()),
            (ROUTE_RESERVED, self.route_reserved.as_ref()),
            (ACME_SERVER, self.acme_server.as_ref()),
            (ACME_EMAIL, self.acme_email.as_ref()),
            (ACME_CA, acme_ca.as_ref()),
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
        assert_eq!(labels(&["--policy", "devices="], json!({"swarmlite.policy.devices": "*"})), Ok(json!({})));
        for (args, want) in [
            (["--policy", "privileged=yes"], "it must be allow or deny"),
            (["--policy", "devices=x"], "paths with a comma between them, or *"),
            (["--policy", "docker-socket=docker"], "it must be swarm or engine"),
            (["--policy", "volume-on-node-loss=move"], "it must be wait or start-empty"),
            (["--policy", "shm-size=x"], "invalid size: 'x'"),
            (["--policy", "foo=x"], "unknown policy \"foo\""),
            (["--policy", "foo"], "a policy and its value"),
            (["--autopilot", "maybe"], "invalid value 'maybe'"),
            (["--autopilot-after", "5"], "missing unit"),
            (["--label-rm", "nope"], "key nope doesn't exist in swarm's labels"),
        ] {
            let error = labels(&args, json!({})).unwrap_err();
            assert!(error.contains(want), "{args:?}: {error}");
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

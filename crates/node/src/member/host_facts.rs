//! Collects the facts about this node's host for `doctor` and for the node's status, without changing anything.
//!
//! Firewall rules are read from the kernel with `iptables` and `nft`, because `ufw` and `firewall-cmd` take seconds to
//! start on a small server. A simulated node runs no program and reads no file.

mod firewall;

use crate::addr::{Interfaces, interface_of, is_container_interface};
use crate::storage::state::Membership;
use agent::NodeNetworks;
use model::{EngineRules, HostFacts, HostFirewall, Protocol, ResticState, Role, SystemFacts};
use seams::Disk;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// The time limit for a program, and for the search for Docker's process. At most two of these steps run in sequence.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often Docker's firewall rules are checked.
const ENGINE_RULES_INTERVAL: Duration = Duration::from_secs(30);
/// Missing rules are reported only if they are still missing after this time. A reload of firewalld can remove them,
/// and Docker then restores them.
const ENGINE_RULES_GRACE: Duration = Duration::from_secs(5);
/// The maximum number of reported addresses.
const ADDRESSES_MAX: usize = 32;

/// The output of a program: `None` if it is not installed, or else the reason why it failed.
type Output = Result<Option<String>, String>;

/// Collects the facts.
pub(crate) async fn collect(
    membership: &Membership,
    networks: &NodeNetworks,
    interfaces: &dyn Interfaces,
    disk: &dyn Disk,
    data_dir: &Path,
) -> HostFacts {
    let (all, advertised) = (interfaces.addresses(), membership.advertise_addr.ip());
    // The rule for managers is the stricter one: it never mistakes the address of a NAT router for a lost one.
    let was_local = membership.interface_without_addr(Role::Manager, interfaces).is_some()
        || membership.listen_addr.ip() == advertised;
    // All of 127.0.0.0/8 is local, although the interface lists only one address.
    let is_local = advertised.is_loopback() || all.iter().any(|(_, ip)| *ip == advertised);
    let own = all.iter().filter(|(name, _)| !is_container_interface(name));
    let addresses: Vec<IpAddr> = own.map(|(_, ip)| *ip).take(ADDRESSES_MAX).collect();
    let system = match networks.proxy_ports.get().copied() {
        Some(proxy_ports) => {
            let is_engine_lost = *networks.engine_lost.borrow();
            let interface = interface_of(advertised, interfaces);
            let ((firewall, engine_rules), restic) =
                tokio::join!(read_rules(membership, interface.as_deref()), restic_state());
            let (gossip_port, data_dir_free_bytes) = (membership.gossip_port, disk.free_bytes(data_dir).await);
            Some(SystemFacts {
                gossip_port,
                proxy_ports,
                is_engine_lost,
                firewall,
                engine_rules,
                restic,
                data_dir_free_bytes,
            })
        }
        None => None,
    };
    HostFacts { addresses, lost_address: (was_local && !is_local).then_some(advertised), system }
}

/// Keeps [`NodeNetworks::engine_rules_lost`] up to date. Never returns.
///
/// Rules count as lost only if they were present before, because Docker may use another iptables backend than the host.
pub(crate) async fn watch_engine_rules(networks: Arc<NodeNetworks>) {
    let (mut engine_lost, mut were_present, mut were_missing) = (networks.engine_lost.subscribe(), false, false);
    loop {
        let mut pause = ENGINE_RULES_INTERVAL;
        let rules = if *engine_lost.borrow_and_update() { None } else { current_engine_rules().await.ok() };
        // Docker replaces its rules when it starts, so ignore a result that overlaps a restart.
        if let Some(rules) = rules.filter(|_| engine_lost.has_changed().is_ok_and(|has_changed| !has_changed)) {
            were_present |= rules == EngineRules::Present;
            let are_missing = were_present && rules == EngineRules::Missing;
            let are_lost = are_missing && were_missing;
            if are_missing && !were_missing {
                pause = ENGINE_RULES_GRACE;
            }
            were_missing = are_missing;
            seams::send_if_changed(&networks.engine_rules_lost, are_lost);
        }
        let _ = timeout(pause, engine_lost.changed()).await;
    }
}

async fn current_engine_rules() -> Result<EngineRules, String> {
    // List only Docker's chain, because a table can be large. This fails if the chain is missing.
    let [filter, nat] = ["filter", "nat"].map(|table| ["-w", "5", "-t", table, "-S", "DOCKER"]);
    if has_engine_rules(&run("iptables", &filter).await, &run("iptables", &nat).await, &Ok(None)) {
        return Ok(EngineRules::Present);
    }
    let [filter, nat, tables] = list_rules().await;
    read_engine_rules(&filter, &nat, &tables).await
}

/// Returns the filter and NAT tables of iptables, and the names of the nftables tables.
async fn list_rules() -> [Output; 3] {
    let (filter, nat) = (run("iptables", &["-w", "5", "-S"]), run("iptables", &["-w", "5", "-t", "nat", "-S"]));
    tokio::join!(filter, nat, run("nft", &["list", "tables"])).into()
}

async fn run(program: &str, args: &[&str]) -> Output {
    let mut command = Command::new(program);
    command.args(args).env("LC_ALL", "C").stdin(Stdio::null()).kill_on_drop(true);
    match timeout(STEP_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned())),
        Ok(Ok(output)) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let reason: String = stderr.lines().next().unwrap_or_default().chars().take(200).collect();
            Err(format!("`{program}` failed ({}): {reason}", output.status))
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Ok(Err(error)) => Err(format!("cannot run `{program}`: {error}")),
        Err(_elapsed) => Err(format!("`{program}` did not finish within {} s", STEP_TIMEOUT.as_secs())),
    }
}

async fn restic_state() -> Result<ResticState, String> {
    Ok(match run("restic", &["version"]).await? {
        Some(output) if restic::is_supported_version(&output) => ResticState::Supported,
        Some(_) => ResticState::TooOld,
        None => ResticState::Missing,
    })
}

/// Reads the state of the host's firewall and of Docker's rules. `interface` has the advertised address.
async fn read_rules(
    membership: &Membership,
    interface: Option<&str>,
) -> (Result<Option<HostFirewall>, String>, Result<EngineRules, String>) {
    let ipv6_filter = async {
        if membership.advertise_addr.is_ipv6() { Some(run("ip6tables", &["-w", "5", "-S"]).await) } else { None }
    };
    let ([filter, nat, tables], ipv6_filter) = tokio::join!(list_rules(), ipv6_filter);
    let listings = [&filter, ipv6_filter.as_ref().unwrap_or(&filter), &tables];
    tokio::join!(read_firewall(membership, listings, interface), read_engine_rules(&filter, &nat, &tables))
}

fn has_line(output: &Output, line: &str) -> bool {
    matches!(output, Ok(Some(text)) if text.lines().any(|own| own.trim() == line))
}

/// `node_filter` is the filter table of the advertised address's family.
async fn read_firewall(
    membership: &Membership,
    [filter, node_filter, tables]: [&Output; 3],
    interface: Option<&str>,
) -> Result<Option<HostFirewall>, String> {
    let routes = tokio::fs::read_to_string("/proc/net/route").await.unwrap_or_default();
    let uplink = default_route_interface(&routes).or(interface);
    let mut table = String::new();
    if has_line(tables, "table inet firewalld") {
        table = run("nft", &["-t", "list", "table", "inet", "firewalld"]).await?.unwrap_or_default();
    }
    let read = |filter: &Output, arrival: Option<&str>| -> Result<Option<HostFirewall>, String> {
        match firewall::from_nftables(&table, arrival, interface)? {
            Some(found) => Ok(Some(found)),
            None => firewall::from_iptables(&filter.clone()?.unwrap_or_default(), arrival, interface),
        }
    };
    let Some(mut found) = read(filter, uplink)? else { return tables.clone().map(|_| None) };
    if let Some(for_nodes) = read(node_filter, interface.or(uplink))? {
        let ports = [
            (Protocol::Tcp, membership.advertise_addr.port()),
            (Protocol::Udp, membership.gossip_port),
            (Protocol::Udp, membership.data_path_port),
            (Protocol::Udp, model::encrypted_port(membership.data_path_port)),
        ];
        firewall::add_swarm_openings(&mut found, &for_nodes, &ports);
    }
    Ok(Some(found))
}

/// Returns the interface of the first IPv4 default route in the text of `/proc/net/route`.
fn default_route_interface(routes: &str) -> Option<&str> {
    routes.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name, "00000000", _, _, _, _, _, "00000000", ..] => Some(name),
        _ => None,
    })
}

fn has_engine_rules(filter: &Output, nat: &Output, tables: &Output) -> bool {
    has_line(tables, "table ip docker-bridges") || (has_line(filter, "-N DOCKER") && has_line(nat, "-N DOCKER"))
}

async fn read_engine_rules(filter: &Output, nat: &Output, tables: &Output) -> Result<EngineRules, String> {
    if has_engine_rules(filter, nat, tables) {
        return Ok(EngineRules::Present);
    }
    // Docker's API does not report whether the option `iptables` is on.
    let settings = timeout(STEP_TIMEOUT, engine_settings()).await.ok().flatten();
    let (args, config) = settings.ok_or("cannot read the options of a `dockerd` process on this host")?;
    if !creates_rules(&args, &config) {
        return Ok(EngineRules::Unmanaged);
    }
    tables.clone()?;
    filter.clone()?.and(nat.clone()?).ok_or("`iptables` is not installed")?;
    Ok(EngineRules::Missing)
}

/// Returns the arguments and the configuration file of the `dockerd` in this network namespace.
async fn engine_settings() -> Option<(Vec<String>, String)> {
    let namespace = tokio::fs::read_link("/proc/self/ns/net").await.ok()?;
    let mut processes = tokio::fs::read_dir("/proc").await.ok()?;
    while let Some(process) = processes.next_entry().await.ok()? {
        let dir = process.path();
        if !tokio::fs::read_to_string(dir.join("comm")).await.is_ok_and(|name| name.trim() == "dockerd")
            || !tokio::fs::read_link(dir.join("ns/net")).await.is_ok_and(|own| own == namespace)
        {
            continue;
        }
        let line = tokio::fs::read_to_string(dir.join("cmdline")).await.ok()?;
        let args: Vec<String> = line.split('\0').map(str::to_owned).collect();
        let path = Path::new(config_file(&args));
        let path =
            path.strip_prefix("/").map_or_else(|_| dir.join("cwd").join(path), |path| dir.join("root").join(path));
        return match tokio::fs::read_to_string(path).await {
            Ok(config) => Some((args, config)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some((args, String::new())),
            Err(_) => None,
        };
    }
    None
}

fn config_file(args: &[String]) -> &str {
    let joined = args.iter().find_map(|arg| arg.strip_prefix("--config-file="));
    let separate = args.iter().skip_while(|arg| *arg != "--config-file").nth(1).map(String::as_str);
    joined.or(separate).unwrap_or("/etc/docker/daemon.json")
}

/// Returns false if Docker's option `iptables` is off. The option also applies to Docker's nftables backend.
fn creates_rules(args: &[String], config: &str) -> bool {
    let flag = args.iter().rev().find_map(|arg| arg.strip_prefix("--iptables="));
    let config: serde_json::Value = serde_json::from_str(config).unwrap_or_default();
    !matches!(flag, Some("0" | "f" | "F" | "false" | "False" | "FALSE")) && config["iptables"].as_bool() != Some(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engine_rules_are_found_in_either_backend() {
        let [chain, empty, table]: [Output; 3] =
            ["-P INPUT ACCEPT\n-N DOCKER\n", "-N DOCKER-USER\n", "table inet filter\ntable ip docker-bridges\n"]
                .map(|text| Ok(Some(text.to_owned())));
        assert!(has_engine_rules(&chain, &chain, &Ok(None)));
        assert!(has_engine_rules(&Ok(None), &Ok(None), &table));
        assert!(!has_engine_rules(&chain, &empty, &empty));
        assert!(!has_engine_rules(&Err("timed out".into()), &chain, &empty));
    }

    #[test]
    fn engine_options_come_from_flags_and_the_file() {
        let args = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert!(creates_rules(&args("dockerd -H fd://"), ""));
        assert!(creates_rules(&args("dockerd --iptables=true"), r#"{"ip6tables": false}"#));
        assert!(!creates_rules(&args("dockerd --iptables=false"), "[]"));
        assert!(!creates_rules(&args("dockerd"), r#"{"iptables": false}"#));
        assert_eq!(config_file(&args("dockerd")), "/etc/docker/daemon.json");
        assert_eq!(config_file(&args("dockerd --config-file /a.json")), "/a.json");
        assert_eq!(config_file(&args("dockerd --config-file=/b.json -D")), "/b.json");
    }

    #[test]
    fn uplink_has_the_default_route() {
        let routes = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\n\
                      eth1\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\n\
                      eth0\t00000000\t0102000A\t0003\t0\t0\t100\t00000000\t0\n";
        assert_eq!((default_route_interface(routes), default_route_interface("")), (Some("eth0"), None));
    }
}

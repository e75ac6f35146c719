//! Nothing leaks: removal leaves no container, volume, rule or file behind. The soak test covers memory.

use crate::finding::{Checked, fail_finally, unresponsive};
use crate::shell::{Client, Shell};
use crate::snapshot::{Snapshot, items, text};
use crate::swarm::Swarm;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::{Outcome, programs, wait};

/// How long the swarm may take to clean up.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(45);

/// Lists a host's rules, links, mounts and files. `$1` is the data directory. It omits the values of counters, which
/// could look like ports.
const INVENTORY_SCRIPT: &str = "nft --stateless list ruleset; ip address; ip route show table all
ip neighbor show nud permanent; cat /proc/mounts; find /run/swarmlite /run/netns \"$1\" ; true";

/// The IDs, addresses and ports that the services and their tasks have had.
#[derive(Default)]
pub(crate) struct Traces(BTreeSet<String>);

// === impl Traces ===

impl Traces {
    pub(crate) fn collect(&mut self, now: &Snapshot) {
        let address = |cidr: &serde_json::Value| text(cidr).split('/').next().unwrap_or_default().to_owned();
        for service in &now.services {
            let endpoint = &service.json["Endpoint"];
            self.0.insert(service.id.clone());
            self.0.extend(items(&endpoint["Ports"]).map(|port| port["PublishedPort"].to_string()));
            self.0.extend(items(&endpoint["VirtualIPs"]).map(|virtual_ip| address(&virtual_ip["Addr"])));
            for task in &service.tasks {
                self.0.insert(task.id.clone());
                let attachments = items(&task.json["NetworksAttachments"]);
                self.0.extend(attachments.flat_map(|attachment| items(&attachment["Addresses"])).map(address));
            }
        }
        self.0.remove("");
    }

    /// Returns the lines of a host's inventory that have a trace.
    fn find(&self, swarm: &Swarm, node: usize) -> Outcome<Vec<String>> {
        let Some(engine) = swarm.cluster.private_engines.get(node) else { return Ok(Vec::new()) };
        let mut command = engine.command(Path::new("sh"))?;
        let inventory =
            programs::output(command.args(["-c", INVENTORY_SCRIPT, "sh"]).arg(swarm.cluster.nodes[node].data_dir()))?;
        let has_trace = |line: &&str| {
            let is_id_in = |trace: &String| trace.len() > 20 && line.contains(trace);
            self.0.iter().any(is_id_in) || line.split([' ', ',', '/', ':']).any(|word| self.0.contains(word))
        };
        let inventory = String::from_utf8_lossy(&inventory);
        Ok(inventory
            .lines()
            .filter(has_trace)
            .map(|line| format!("`{}` on {}", line.trim(), swarm.name(node)))
            .collect())
    }
}

/// Checks that no SSH connection has outlived its command, even if that was killed.
pub(crate) async fn check_ssh(shell: &Shell) -> Checked {
    let Some(server) = &shell.ssh else { return Ok(()) };
    let closed =
        wait::until_sync("all SSH connections are closed", CLEANUP_TIMEOUT, || match server.connections()? {
            0 => Ok(()),
            count => Err(format!("{count} remain")),
        });
    closed.await.or_else(|message| fail_finally("leaks/ssh", message))
}

/// Removes a stack that a step has created for itself.
pub(crate) async fn remove_stack(stack: &str, swarm: &Swarm, shell: &mut Shell) -> Checked {
    swarm.cluster.leader_among(&Vec::from_iter(swarm.managers.iter().copied())).await.map_err(unresponsive)?;
    shell.require(swarm.manager(0), &format!("stack rm --volumes --force {stack}")).await?;
    let removed = wait::until_command("nothing remains of the stack", CLEANUP_TIMEOUT, || async {
        let now = Snapshot::take(swarm).await?;
        let mut names = now.objects.keys().chain(now.containers().map(|container| &container.name));
        names.find(|name| name.contains(stack)).map_or(Ok(()), |name| Err(format!("{name} remains")))
    });
    removed.await.or_else(|message| fail_finally("leaks/objects", message))
}

/// Removes the stacks with their data, and checks that only the volumes remain that the commands said they kept.
pub(crate) async fn remove_stacks(names: &[String], traces: &Traces, swarm: &Swarm, shell: &mut Shell) -> Checked {
    let (manager, mut announced) = (&swarm.cluster.nodes[0], String::new());
    for name in names {
        // A stack that does not exist is an error. Other errors leave something behind.
        announced +=
            &shell.run(Client::Administrator, manager, &format!("stack rm --volumes --force {name}")).await?.text;
    }
    let kept = |name: &str| announced.lines().any(|line| line.contains(name) && line.to_lowercase().contains("keep"));
    for volume in
        Snapshot::take(swarm).await?.volumes.iter().map(|volume| text(&volume["Name"])).filter(|name| kept(name))
    {
        shell.require(manager, &format!("volume rm --force {volume}")).await?;
    }
    // A node that leaves keeps its anonymous volumes, and `node rm` names them.
    let kept = |name: &str| kept(name) || shell.log.contains(&format!("has data in anonymous volume {name}"));
    let cleaned = wait::until_command("nothing remains of the stacks", CLEANUP_TIMEOUT, || async {
        let now = Snapshot::take(swarm).await?;
        let mut remains: Vec<String> =
            now.containers().map(|container| format!("container {}", container.name)).collect();
        remains.extend(now.services.iter().map(|service| format!("service {}", service.name)));
        remains.extend(now.copies.iter().map(|copy| format!("copy {copy}")));
        remains.extend(now.volumes.iter().map(|volume| format!("record of volume {}", volume["Name"])));
        remains.extend(now.objects.keys().filter(|object| names.iter().any(|name| object.contains(name))).cloned());
        for (index, node) in now.nodes.iter().enumerate() {
            remains.extend(traces.find(swarm, index)?);
            let volumes = node.engine.iter().flat_map(|engine| &engine.volumes).filter(|name| !kept(name));
            remains.extend(volumes.map(|name| format!("volume {name} on {}", node.name)));
        }
        if remains.is_empty() { Ok(()) } else { Err(remains.join(", ")) }
    });
    let checked = cleaned.await.or_else(|message| fail_finally("leaks/objects", message));
    // In the soak test, a leaked volume would otherwise fail every later scenario too.
    checked.and(delete_engine_volumes(swarm).await).and(purge_retired(swarm, shell).await)
}

/// Frees the data of the deleted volumes, which the nodes would keep for days.
async fn purge_retired(swarm: &Swarm, shell: &mut Shell) -> Checked {
    let manager = &swarm.cluster.nodes[0];
    // A release that keeps no such data lacks the flag.
    let listed = shell.query(Client::Administrator, manager, "volume ls --retired --quiet").await?;
    let names = Vec::from_iter(listed.text.lines().filter(|line| listed.code == Some(0) && !line.contains(' ')));
    if !names.is_empty() {
        shell.require(manager, &format!("volume purge {}", names.join(" "))).await?;
    }
    Ok(())
}

async fn delete_engine_volumes(swarm: &Swarm) -> Checked {
    for (engine, node) in swarm.cluster.private_engines.iter().zip(Snapshot::take(swarm).await?.nodes) {
        for volume in node.engine.iter().flat_map(|engine| &engine.volumes) {
            engine.api().delete(&format!("/volumes/{volume}")).await?;
        }
    }
    Ok(())
}

//! Decides which swarm `node add` uses, and what the command installs on each machine. The decisions are based on
//! [`Facts`], the state of a machine as inspected over SSH.

use crate::facts::Facts;
use crate::software::{Kind, Software};
use docker_api::{Node, SwarmInfo};
use std::net::SocketAddr;

/// The swarm that the machines join.
#[derive(Debug)]
pub(crate) enum Target {
    /// The swarm that the CLI is connected to, with its nodes.
    Selected(Vec<Node>),
    /// An existing swarm, with the index of a machine that is one of its managers. An interrupted `node add` may have
    /// created this swarm.
    Found(usize, Box<SwarmInfo>),
    /// A swarm that the first machine creates.
    New,
}

/// The changes to one machine, apart from joining the swarm.
#[derive(Debug)]
pub(crate) struct Setup<'a> {
    /// Whether to install Docker Engine and nftables.
    pub(crate) prerequisites: bool,
    /// Whether to try to install restic.
    pub(crate) restic: bool,
    /// Whether the machine has a restic that is too old for backups.
    pub(crate) has_old_restic: bool,
    /// The Swarmlite binary or package to install.
    pub(crate) software: Option<&'a Software>,
    /// The user to add to the group that has access to the API socket.
    pub(crate) user: Option<String>,
}

// === impl Target ===

impl Target {
    /// Chooses the swarm of the first manager among `machines`, or a new swarm if there is no manager. Used when the
    /// CLI is not connected to a swarm.
    pub(crate) fn among(machines: &[Facts]) -> Target {
        let mut members = machines.iter().enumerate().filter_map(|(index, facts)| Some((index, facts.membership()?)));
        match members.find(|(_, swarm)| swarm.control_available) {
            Some((index, swarm)) => Target::Found(index, Box::new(swarm.clone())),
            None => Target::New,
        }
    }

    /// Returns the index of the machine through which to manage the swarm, or `None` if the CLI is already connected to
    /// the swarm.
    pub(crate) fn first_manager(&self) -> Option<usize> {
        match self {
            Target::Selected(_) => None,
            Target::Found(index, _) => Some(*index),
            Target::New => Some(0),
        }
    }

    /// Returns the address of a running manager.
    pub(crate) fn manager_address(&self) -> Option<SocketAddr> {
        match self {
            Target::Selected(nodes) => manager_addresses(nodes).first().copied(),
            Target::Found(_, swarm) => {
                swarm.remote_managers.iter().flatten().find(|peer| peer.node_id == swarm.node_id)?.addr.parse().ok()
            }
            Target::New => None,
        }
    }

    /// Returns whether a machine with this membership is in the swarm.
    pub(crate) fn includes(&self, member: &SwarmInfo) -> bool {
        match self {
            Target::Selected(nodes) => nodes.iter().any(|node| node.id == member.node_id),
            // A worker does not report the ID of its swarm, so compare the managers.
            Target::Found(_, swarm) => {
                member.remote_managers.iter().flatten().any(|peer| peer.node_id == swarm.node_id)
            }
            Target::New => false,
        }
    }
}

// === impl Setup ===

impl<'a> Setup<'a> {
    /// Checks a machine and plans its setup. `is_explicit` is whether the user chose the software.
    pub(crate) fn plan(
        facts: &Facts,
        target: &Target,
        software: &'a [Software],
        is_explicit: bool,
    ) -> Result<Setup<'a>, Vec<String>> {
        let mut problems = facts.problems();
        let member = facts.membership();
        if member.is_some_and(|member| !target.includes(member)) {
            let problem = if facts.is_migrating {
                "it is already a member of a Swarmlite swarm: run `swarmlite swarm leave` on it (if it is a manager, \
                 demote it first or add --force)"
            } else {
                "it is a member of another swarm: select that swarm with --context or -H, or run \
                 `swarmlite swarm leave` on the machine (if it is a manager, demote it first or add --force)"
            };
            problems.push(problem.into());
        }
        let keeps_software = keeps_software(facts, is_explicit) || facts.runs(software);
        let chosen = if keeps_software { Ok(None) } else { facts.choose(software).map(Some) };
        let software = chosen.unwrap_or_else(|problem| {
            problems.push(problem);
            None
        });
        let prerequisites = member.is_none() && !facts.has_prerequisites();
        let restic = member.is_none() && !facts.has("restic");
        let has_old_restic = facts.has("old-restic");
        let setup = Setup { prerequisites, restic, has_old_restic, software, user: facts.user_without_access.clone() };
        if problems.is_empty() { Ok(setup) } else { Err(problems) }
    }
}

/// Returns whether a machine keeps its installed Swarmlite, whichever software is available.
pub(crate) fn keeps_software(facts: &Facts, is_explicit: bool) -> bool {
    let has_usable_package =
        facts.installed_kind() != Kind::Binary && facts.has("token-stdin") && facts.swarm.is_some();
    // Only `node upgrade` replaces the software of a swarm member, because nodes must be upgraded in a specific order.
    facts.membership().is_some() || (has_usable_package && !is_explicit)
}

/// Returns the addresses of the reachable managers, beginning with the leader.
pub(crate) fn manager_addresses(nodes: &[Node]) -> Vec<SocketAddr> {
    let managers = nodes.iter().filter_map(|node| node.manager_status.as_ref());
    let mut reachable: Vec<_> = managers.filter(|manager| manager.reachability == "reachable").collect();
    reachable.sort_by_key(|manager| !manager.leader);
    reachable.iter().filter_map(|manager| manager.addr.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Returns the facts of node `id`, whose only manager is node `manager`.
    fn member(id: &str, manager: &str) -> Facts {
        let swarm = json!({
            "NodeID": id, "LocalNodeState": "active", "ControlAvailable": id == manager,
            "RemoteManagers": [{"NodeID": manager, "Addr": "10.0.0.1:2377"}],
        });
        Facts::sample(&format!("has=swarmlite\nhas=state\nswarm={swarm}"))
    }

    fn binary() -> [Software; 1] {
        [Software { architecture: "x86_64", checksum: "abc".into(), ..Software::default() }]
    }

    #[test]
    fn existing_manager_is_preferred_to_a_new_swarm() {
        let target = Target::among(&[Facts::sample(""), member("w", "m"), member("m", "m")]);
        assert_eq!((target.first_manager(), target.manager_address()), (Some(2), "10.0.0.1:2377".parse().ok()));
        let software = binary();
        let setup = Setup::plan(&member("w", "m"), &target, &software, true).unwrap();
        assert!(!setup.prerequisites && !setup.restic && setup.software.is_none());
        assert!(matches!(Target::among(&[Facts::sample("")]), Target::New));
    }

    #[test]
    fn member_of_another_swarm_is_refused() {
        let stranger = [member("w", "other")];
        for target in [Target::among(&stranger), Target::among(&[member("m", "m")]), Target::Selected(Vec::new())] {
            let problems = Setup::plan(&stranger[0], &target, &binary(), false).unwrap_err();
            assert!(problems[0].contains("another swarm"), "{problems:?}");
        }
    }

    #[test]
    fn restic_is_installed_only_if_it_is_missing() {
        let software = binary();
        let restic = |lines: &str| {
            let setup = Setup::plan(&Facts::sample(lines), &Target::New, &software, false).unwrap();
            (setup.restic, setup.has_old_restic)
        };
        assert_eq!(restic(""), (true, false));
        assert_eq!(restic("has=restic"), (false, false));
        assert_eq!(restic("has=restic\nhas=old-restic"), (false, true));
    }

    #[test]
    fn completed_steps_are_skipped() {
        let software = binary();
        let steps = |lines: &str| {
            let setup = Setup::plan(&Facts::sample(lines), &Target::New, &software, false);
            setup.ok().map(|setup| (setup.prerequisites, setup.software.is_some()))
        };
        let engine = "has=nft\nengine=28.2.2 inactive";
        let package = format!("{engine}\nhas=swarmlite\nhas=package\nswarm={{\"LocalNodeState\":\"inactive\"}}");
        assert_eq!(steps(""), Some((true, true)));
        assert_eq!(steps(&format!("{engine}\nhas=swarmlite")), Some((false, true)));
        assert_eq!(steps(&format!("{engine}\nhas=swarmlite\nrunning=abc")), Some((false, false)));
        assert_eq!(steps(&format!("{package}\nhas=token-stdin")), Some((false, false)));
        assert_eq!(steps(&package), None, "a binary must not replace the package of an earlier release");
    }
}

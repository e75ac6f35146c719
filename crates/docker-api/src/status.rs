//! The body of `GET /swarmlite/status`.

use crate::go::omit;
use crate::{GoTime, RouteCertificate, VolumeCopy};

bodies! {
    /// The state of one stack, or of the whole swarm.
    pub struct StatusReport {
        /// Whether one of the listed services or nodes is down.
        "Down" is_down: bool;
        /// The stacks. Services without a stack are in one with an empty name.
        "Stacks" stacks: Vec<StackReport>;
        /// The nodes, unless the request names a stack.
        "Nodes" nodes: Vec<NodeReport>;
        /// The problems, one line each.
        "Problems" problems: Vec<String>;
        /// The risks, such as data without backups, one line each.
        "Warnings" warnings: Vec<String>, "omit";
        /// The time of the last backup of the swarm's state.
        "StateBackedUpAt" state_backed_up_at: Option<GoTime>, "omit";
        /// The addresses at which the routes' DNS records should point.
        "ProxyAddresses" proxy_addresses: Vec<String>, "omit";
        /// Whether the swarm is the rehearsal of a recovery.
        "Rehearsal" is_rehearsal: bool, "omit";
    }

    /// The state of a stack.
    pub struct StackReport {
        /// The stack's name.
        "Name" name: String;
        /// The version that runs, if one is recorded.
        "Version" version: Option<u64>;
        /// The state of that version's deployment, or empty.
        "Outcome" outcome: String;
        /// Its Git commit, or empty.
        "Commit" commit: String;
        /// When it was deployed.
        "DeployedAt" deployed_at: Option<GoTime>;
        /// The services.
        "Services" services: Vec<ServiceReport>;
        /// The certificates of the routes' hosts.
        "Certificates" certificates: Vec<RouteCertificate>;
        /// The volumes that the services use.
        "Volumes" volumes: Vec<VolumeReport>;
        /// The places to which the services write data.
        "Mounts" mounts: Vec<MountReport>, "omit";
        /// Whether the backups can restore the stack on other servers. Absent if it has no data that needs a backup.
        "Recoverable" is_recoverable: Option<bool>, "omit";
        /// The first reason why they cannot.
        "RecoveryObstacle" recovery_obstacle: String, "omit";
        /// The cost of losing each node that has its volumes.
        "NodeLosses" node_losses: Vec<NodeLossReport>, "omit";
    }

    /// The cost to a stack of losing one node.
    pub struct NodeLossReport {
        /// The node's hostname.
        "Node" node: String;
        /// The downtime, and the writes that would be lost.
        "Cost" cost: String;
        /// The step that lowers the cost, or the reason why there is no recent standby.
        "Remedy" remedy: String, "omit";
        /// The hostname of the standby's node.
        "StandbyNode" standby_node: String, "omit";
        /// The time of the standby's data.
        "StandbyAt" standby_at: Option<GoTime>, "omit";
        /// How long the standby's last round has frozen the writers, in nanoseconds.
        "Freeze" freeze: Option<crate::GoDuration>, "omit";
        /// Whether the standby would take over without a command.
        "Automatic" is_automatic: bool;
    }

    /// A place to which services write data.
    pub struct MountReport {
        /// `volume`, `anonymous` or `bind`.
        "Type" kind: String;
        /// The volume's name, the anonymous volume's path in the container, or the host path.
        "Source" source: String;
        /// The services that write to it.
        "Services" services: Vec<String>;
        /// The time of the last backup.
        "BackedUpAt" backed_up_at: Option<GoTime>;
        /// Why scheduled backups omit it: `no-schedule`, `opted-out`, `host-path`, `unpinned`, `external`, `anonymous`
        /// or `stack-copy`. Empty if they include it.
        "Omission" omission: String, "omit";
        /// That reason in words.
        "Reason" reason: String, "omit";
    }

    /// The state of a service.
    pub struct ServiceReport {
        /// The service's name.
        "Name" name: String;
        /// `healthy`, `degraded`, `starting`, `down`, `inactive`, `completed`, `failed`, or `unknown` without a quorum.
        "Health" health: String;
        /// Whether nothing serves although something should.
        "Down" is_down: bool;
        /// Why it does not run, or empty.
        "Reason" reason: String, "omit";
        /// Its problem, or empty.
        "Problem" problem: String, "omit";
        /// The number of tasks that serve.
        "Serving" serving: u64;
        /// The desired number of tasks.
        "Desired" desired: u64;
        /// The image of its running tasks, or else of its spec.
        "Image" image: String;
        /// The URLs of its routes.
        "URLs" urls: Vec<String>;
        /// Its published ports, each with an address that has it, such as `10.0.0.1:8080`.
        "Ports" ports: Vec<String>;
        /// For each of `Ports`, where it is open, such as `on every node`. Empty if the address says it all.
        "PortScopes" port_scopes: Vec<String>, "omit";
    }

    /// The backups of a volume.
    pub struct VolumeReport {
        /// The volume's name.
        "Name" name: String;
        /// `not-configured`, `pending`, `ok`, `overdue` or `failed`.
        "BackupHealth" backup_health: String;
        /// The time of the last backup.
        "BackedUpAt" backed_up_at: Option<GoTime>;
        /// The stale copies, without their sizes.
        "StaleCopies" stale_copies: Vec<VolumeCopy>, "omit";
        /// The nodes on which replicas have separate data under this name, if there are several.
        "SeparateCopies" separate_copies: Vec<crate::VolumeNode>, "omit";
    }

    /// The state of a node.
    pub struct NodeReport {
        /// The hostname.
        "Name" name: String;
        /// `manager` or `worker`.
        "Role" role: String;
        /// `ready`, `down` and so on.
        "State" state: String;
        /// `active`, `pause` or `drain`.
        "Availability" availability: String;
    }
}

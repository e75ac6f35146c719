//! The deliberate bugs that prove that the checks of layers 2 and 3 can fail.

use super::faults::FaultKind;
use model::BugSwitch;
use node::InjectedBugs;

/// A deliberate bug that the simulator must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// The Raft log acknowledges an entry before it is durable.
    AckBeforeSync,
    /// The state machine applies a transaction whose checks fail.
    DropChecks,
    /// A dispatcher sends an older assignment set, and the agent accepts it.
    StaleAssignments,
    /// A restarted agent ignores its containers.
    AdoptNothing,
    /// The leader never marks a node as down.
    CountDownAsReady,
    /// The leader marks a node as down before its next heartbeat is due.
    ShortenTimeout,
    /// The leader marks nodes as down even while most nodes are unresponsive, when it should wait.
    ForgetBrake,
    /// Managers accept a removed node.
    AcceptRemoved,
    /// Dispatchers send every node every secret.
    GrantEverything,
    /// An update replaces all tasks at the same time.
    IgnoreParallelism,
    /// The restart supervisor leaves tasks on drained nodes.
    KeepDrained,
    /// A former leader forwards the transactions of its control loops to the new leader.
    PlansTravel,
    /// DNS failover claims existing records that have the address of a node.
    AdoptDnsRecords,
    /// An address is reused as soon as it is free.
    ReuseAddresses,
    /// Nodes require encryption as soon as the switch begins.
    SkipEncryptionStages,
    /// Nodes send connections to tasks that are not running yet.
    OfferEarly,
    /// The scheduler ignores which node holds the volume of a task.
    AbandonVolumes,
    /// A task that is assigned away from its slot's data gets no record of that.
    LeaveDataSilently,
    /// A restore drill mounts the service's own volume instead of the restored one.
    DrillOnLiveVolume,
    /// A volume move commits without the final copy pass.
    SkipFinalPass,
    /// Scaling a service changes the version of its spec, as if the service had been updated.
    ScaleAsUpdate,
    /// A canary deployment stops the old task in a canary's slot before the new version is promoted.
    StopStableTasks,
    /// A task is stopped for good as soon as its node is down.
    DropLostTasks,
    /// The removal of an expired stack copy leaves its volumes behind.
    KeepCopiedVolumes,
    /// A manager keeps voting whatever the other managers report about their histories.
    IgnoreForks,
    /// A node that has seen a newer state gets a session, and nobody asks where the volumes are.
    SkipWitnesses,
    /// The manager with the newest state never starts a new Raft group.
    NeverRegroup,
    /// A node starts a task on a volume whose mark is older than the one that the managers know.
    IgnoreMarks,
    /// A standby's round overwrites the last complete one.
    OverwriteRound,
    /// A failover does not wait for the expiry of the lease.
    SkipLeaseWait,
    /// A failover reports that the standby was up to date.
    HideLostWrites,
}

impl Bug {
    /// All injected bugs.
    pub const ALL: [Bug; 31] = [
        Bug::AckBeforeSync,
        Bug::DropChecks,
        Bug::StaleAssignments,
        Bug::AdoptNothing,
        Bug::CountDownAsReady,
        Bug::ShortenTimeout,
        Bug::ForgetBrake,
        Bug::AcceptRemoved,
        Bug::GrantEverything,
        Bug::IgnoreParallelism,
        Bug::KeepDrained,
        Bug::PlansTravel,
        Bug::AdoptDnsRecords,
        Bug::ReuseAddresses,
        Bug::SkipEncryptionStages,
        Bug::OfferEarly,
        Bug::AbandonVolumes,
        Bug::LeaveDataSilently,
        Bug::DrillOnLiveVolume,
        Bug::SkipFinalPass,
        Bug::ScaleAsUpdate,
        Bug::StopStableTasks,
        Bug::DropLostTasks,
        Bug::KeepCopiedVolumes,
        Bug::IgnoreForks,
        Bug::SkipWitnesses,
        Bug::NeverRegroup,
        Bug::IgnoreMarks,
        Bug::OverwriteRound,
        Bug::SkipLeaseWait,
        Bug::HideLostWrites,
    ];

    /// The bugs that only the standby scenario detects. Each of them selects that scenario.
    pub const OF_STANDBYS: &[Bug] = &[Bug::OverwriteRound, Bug::SkipLeaseWait, Bug::HideLostWrites];

    /// The bugs that only the restore scenario detects. Each of them selects that scenario.
    pub const OF_RESTORES: &[Bug] = &[Bug::IgnoreForks, Bug::SkipWitnesses, Bug::NeverRegroup];

    /// The bugs that only the data scenario detects. Each of them selects that scenario.
    pub const OF_DATA: &[Bug] = &[Bug::IgnoreMarks];

    /// Returns the bug's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Bug::AckBeforeSync => "ack-before-sync",
            Bug::DropChecks => "drop-checks",
            Bug::StaleAssignments => "stale-assignments",
            Bug::AdoptNothing => "adopt-nothing",
            Bug::CountDownAsReady => "count-down-as-ready",
            Bug::ShortenTimeout => "shorten-timeout",
            Bug::ForgetBrake => "forget-brake",
            Bug::AcceptRemoved => "accept-removed",
            Bug::GrantEverything => "grant-everything",
            Bug::IgnoreParallelism => "ignore-parallelism",
            Bug::KeepDrained => "keep-drained",
            Bug::PlansTravel => "plans-travel",
            Bug::AdoptDnsRecords => "adopt-dns-records",
            Bug::ReuseAddresses => "reuse-addresses",
            Bug::SkipEncryptionStages => "skip-encryption-stages",
            Bug::OfferEarly => "offer-early",
            Bug::AbandonVolumes => "abandon-volumes",
            Bug::LeaveDataSilently => "leave-data-silently",
            Bug::DrillOnLiveVolume => "drill-on-live-volume",
            Bug::SkipFinalPass => "skip-final-pass",
            Bug::ScaleAsUpdate => "scale-as-update",
            Bug::StopStableTasks => "stop-stable-tasks",
            Bug::DropLostTasks => "drop-lost-tasks",
            Bug::KeepCopiedVolumes => "keep-copied-volumes",
            Bug::IgnoreForks => "ignore-forks",
            Bug::SkipWitnesses => "skip-witnesses",
            Bug::NeverRegroup => "never-regroup",
            Bug::IgnoreMarks => "ignore-marks",
            Bug::OverwriteRound => "overwrite-round",
            Bug::SkipLeaseWait => "skip-lease-wait",
            Bug::HideLostWrites => "hide-lost-writes",
        }
    }

    /// Returns the simulation layer that detects the bug. Layer 2 runs the control loops, and layer 3 runs complete
    /// nodes.
    pub fn layer(self) -> u8 {
        match self {
            Bug::IgnoreParallelism | Bug::KeepDrained | Bug::PlansTravel | Bug::ReuseAddresses => 2,
            Bug::AbandonVolumes | Bug::LeaveDataSilently | Bug::AdoptDnsRecords => 2,
            _ => 3,
        }
    }

    /// Returns the faults that expose the bug. Normally, the seed selects a run's faults, so only some runs would
    /// include these. If the list is empty, the seed selects the faults as usual.
    pub(super) fn exposing_faults(self) -> &'static [FaultKind] {
        match self {
            Bug::AckBeforeSync => &[FaultKind::SlowDisk, FaultKind::SlowDisk, FaultKind::PowerAll],
            Bug::ShortenTimeout => &[FaultKind::Datagrams],
            Bug::ForgetBrake => &[FaultKind::BigCut],
            Bug::DropChecks
            | Bug::StaleAssignments
            | Bug::AdoptNothing
            | Bug::CountDownAsReady
            | Bug::AcceptRemoved
            | Bug::GrantEverything
            | Bug::IgnoreParallelism
            | Bug::KeepDrained
            | Bug::PlansTravel
            | Bug::AdoptDnsRecords
            | Bug::ReuseAddresses
            | Bug::AbandonVolumes
            | Bug::LeaveDataSilently
            | Bug::DrillOnLiveVolume
            | Bug::SkipFinalPass
            | Bug::ScaleAsUpdate
            | Bug::StopStableTasks
            | Bug::DropLostTasks
            | Bug::KeepCopiedVolumes
            | Bug::IgnoreForks
            | Bug::SkipWitnesses
            | Bug::NeverRegroup
            | Bug::IgnoreMarks
            | Bug::OverwriteRound
            | Bug::SkipLeaseWait
            | Bug::HideLostWrites
            | Bug::SkipEncryptionStages
            | Bug::OfferEarly => &[],
        }
    }

    /// Returns the switches that turn the bug on in a node.
    pub(crate) fn switches(self) -> InjectedBugs {
        let mut bugs = InjectedBugs::default();
        match self {
            // These bugs are implemented in the simulated disk and in layer 2's store client.
            Bug::AckBeforeSync | Bug::PlansTravel => {}
            Bug::DropChecks => bugs.store.drop_checks = BugSwitch::ON,
            Bug::StaleAssignments => {
                bugs.agent.accept_stale_assignments = BugSwitch::ON;
                bugs.dispatcher.serve_from_behind = BugSwitch::ON;
            }
            Bug::AdoptNothing => bugs.agent.adopt_nothing = BugSwitch::ON,
            Bug::CountDownAsReady => bugs.dispatcher.count_down_as_ready = BugSwitch::ON,
            Bug::ShortenTimeout => bugs.dispatcher.shorten_timeout = BugSwitch::ON,
            Bug::ForgetBrake => bugs.dispatcher.disable_mass_failure_guard = BugSwitch::ON,
            Bug::AcceptRemoved => bugs.accept_removed = BugSwitch::ON,
            Bug::GrantEverything => bugs.dispatcher.grant_everything = BugSwitch::ON,
            Bug::IgnoreParallelism => bugs.control.ignore_parallelism = BugSwitch::ON,
            Bug::KeepDrained => bugs.control.keep_drained = BugSwitch::ON,
            Bug::AdoptDnsRecords => bugs.control.adopt_dns_records = BugSwitch::ON,
            Bug::ReuseAddresses => bugs.control.reuse_addresses = BugSwitch::ON,
            Bug::AbandonVolumes => bugs.control.abandon_volumes = BugSwitch::ON,
            Bug::LeaveDataSilently => bugs.control.leave_data_silently = BugSwitch::ON,
            Bug::DrillOnLiveVolume => bugs.control.drill_on_live_volume = BugSwitch::ON,
            Bug::SkipFinalPass => bugs.control.skip_final_pass = BugSwitch::ON,
            Bug::ScaleAsUpdate => bugs.control.scale_as_update = BugSwitch::ON,
            Bug::StopStableTasks => bugs.control.stop_stable_tasks = BugSwitch::ON,
            Bug::DropLostTasks => bugs.control.drop_lost_tasks = BugSwitch::ON,
            Bug::KeepCopiedVolumes => bugs.control.keep_copied_volumes = BugSwitch::ON,
            Bug::IgnoreForks => bugs.history.ignore_forks = BugSwitch::ON,
            Bug::SkipWitnesses => bugs.dispatcher.skip_witnesses = BugSwitch::ON,
            Bug::NeverRegroup => bugs.history.never_regroup = BugSwitch::ON,
            Bug::IgnoreMarks => bugs.agent.ignore_marks = BugSwitch::ON,
            Bug::OverwriteRound => bugs.control.overwrite_round = BugSwitch::ON,
            Bug::SkipLeaseWait => bugs.control.skip_lease_wait = BugSwitch::ON,
            Bug::HideLostWrites => bugs.control.hide_lost_writes = BugSwitch::ON,
            Bug::SkipEncryptionStages => bugs.dispatcher.skip_encryption_stages = BugSwitch::ON,
            Bug::OfferEarly => bugs.dispatcher.offer_early = BugSwitch::ON,
        }
        bugs
    }
}

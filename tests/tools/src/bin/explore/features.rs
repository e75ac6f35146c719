//! The features that scenarios combine. To add one, declare it here, and give it an effect in `compose` (for a service
//! or a stack), `swarm` (for a setting), or `commands`, `events` or `faults` (for a step).

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(crate) type Features = BTreeSet<Feature>;

/// The part of a scenario that a feature applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Swarm,
    Stack,
    Service,
    /// A step that concerns one stack.
    StackStep,
    /// A step that concerns a node or the whole swarm.
    NodeStep,
    /// A step that breaks a node.
    Fault,
    /// The way in which a step runs.
    Timing,
}

macro_rules! features {
    ($($scope:ident: $($feature:ident),+;)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub(crate) enum Feature { $($($feature),+),+ }

        impl Feature {
            pub(crate) const ALL: &[Feature] = &[$($(Feature::$feature),+),+];

            pub(crate) fn scope(self) -> Scope {
                match self { $($(Feature::$feature)|+ => Scope::$scope),+ }
            }
        }
    };
}

features! {
    Swarm: EncryptAll, ProxyOnManagers, NoTaskHistory, Https, Ssh, ForeignContainers, VpnRules;
    Stack: LimitedUser, DockerClient, SharedNetwork, EncryptedNetwork;
    Service: Replicas, Global, Job, CronJob, Autoscale, Sleep,
        NamedVolume, SlotVolume, AnonymousVolume, BindMount, VolumeName, ForeignVolume, Tmpfs,
        DataDirectory, SentFile, SentDirectory, Build,
        BackupSchedule, BackupLive, BackupCommand,
        Secret, SecretVariable, Config, SignalOnUpdate,
        Route, TraefikLabels, Port, HostPort, DnsRoundRobin,
        Reservation, Constraint, OnePerNode, DependsOn, StartFirst, Canary, AutomaticRollback,
        Terminal, Init, HealthCheck, SlowStart, IgnoresSignals, OddOutput;
    StackStep: Deploy, NewRelease, BrokenRelease, NewSecret, Reconfigure, Relocate, PruneService,
        Scale, ScaleToZero, ForceUpdate, UpdateSecret, RollBackService, RollBackStack, RemoveStack, RemoveWithVolumes,
        Copy, CopyWithData, ExpiringCopy, Backup, ScheduledBackup, Restore, Move, Drill, DeleteVolume,
        Stop, Start, OneOff, Read, Exec, Visit, Idle, Crash, Hang;
    NodeStep: Drain, Pause, Activate, Rebalance, ChangeRole, RotateCa, Diagnose, PruneEngine, StalledClient, Heal,
        RivalDeployments, BadRelease, DataAccidents, StartVpn, SnapshotDisks, ClonedDisk;
    Fault: PowerCut, Reboot, DaemonCrash, DaemonRestart, HelperCrash, StoppedDaemon, StoppedEngine,
        Partition, OneWayLink, BlockedDataPath, BlockedGossip, FullDisk, Rejoin, RestoredDisk;
    Timing: Twice, Interrupted, Concurrent;
}

use Feature::*;

/// A service or stack has at most one feature of each group, because Swarmlite or Docker rejects the combination, or
/// because it has no meaning.
const EXCLUSIVE: &[&[Feature]] = &[
    &[LimitedUser, DockerClient],
    &[SharedNetwork, EncryptedNetwork],
    &[Replicas, Global, Job, CronJob, Autoscale, Sleep],
    &[NamedVolume, SlotVolume, AnonymousVolume, BindMount],
    &[NamedVolume, Replicas, Global, Autoscale],
    &[SlotVolume, Global],
    &[VolumeName, DataDirectory],
    &[SentFile, SentDirectory],
    &[BackupLive, BackupCommand],
    &[Secret, SecretVariable],
    &[SecretVariable, SignalOnUpdate],
    &[Route, TraefikLabels],
    &[Port, HostPort, Sleep],
    &[Port, DnsRoundRobin],
    &[OnePerNode, Global],
    &[Canary, Global],
    &[Canary, HostPort],
    &[Canary, NamedVolume, SlotVolume],
];
/// Features that a job cannot have.
const SERVERS_ONLY: &[Feature] =
    &[Route, TraefikLabels, Port, HostPort, StartFirst, Canary, AutomaticRollback, HealthCheck, SignalOnUpdate];

// === impl Feature ===

impl Feature {
    /// Returns the feature that this one is pointless without.
    pub(crate) fn prerequisite(self) -> Option<Feature> {
        match self {
            VolumeName | DataDirectory | BackupSchedule | BackupLive | BackupCommand => Some(NamedVolume),
            CopyWithData | Backup | ScheduledBackup | Restore | Drill | Move | DeleteVolume => Some(NamedVolume),
            NewSecret | UpdateSecret | SignalOnUpdate => Some(Secret),
            Sleep | Https => Some(Route),
            Visit => Some(Sleep),
            Hang | SlowStart => Some(HealthCheck),
            _ => None,
        }
    }

    pub(crate) fn with_prerequisites(self) -> impl Iterator<Item = Feature> {
        std::iter::successors(Some(self), |feature| feature.prerequisite())
    }

    /// Returns whether one service or stack can have both features.
    pub(crate) fn fits(self, other: Feature) -> bool {
        let is_job_with = |job, rest| matches!(job, Job | CronJob) && SERVERS_ONLY.contains(&rest);
        let are_exclusive = EXCLUSIVE.iter().any(|group| group.contains(&self) && group.contains(&other));
        self == other || !(are_exclusive || is_job_with(self, other) || is_job_with(other, self))
    }

    /// Adds the feature and its prerequisite to those of a service or stack, unless they do not fit.
    pub(crate) fn add_to(self, features: &mut Features) {
        if self.with_prerequisites().all(|new| features.iter().all(|old| new.fits(*old))) {
            features.extend(self.with_prerequisites());
        }
    }

    /// Removes the feature and those that need it.
    pub(crate) fn remove_from(self, features: &mut Features) {
        features.retain(|other| *other != self && other.prerequisite() != Some(self));
    }

    /// Returns whether the feature needs real containers, which the embedded engine only simulates.
    pub(crate) fn needs_real_engine(self) -> bool {
        let traffic = [EncryptAll, ProxyOnManagers, Route, TraefikLabels, Sleep, Visit, Idle, BlockedDataPath];
        let data = [AnonymousVolume, BindMount, CopyWithData, Backup, Restore, Move, Drill, DeleteVolume, PruneEngine];
        let backups = [BackupSchedule, BackupLive, BackupCommand, ScheduledBackup];
        let processes =
            [BadRelease, OneOff, Exec, Crash, Hang, SlowStart, OddOutput, PowerCut, Reboot, HelperCrash, StoppedEngine];
        [&traffic[..], &data, &backups, &processes].iter().any(|group| group.contains(&self))
            || self.outlasts_scenario()
    }

    /// Returns whether the feature leaves something on the hosts or in the swarm, which a soak test would report.
    pub(crate) fn outlasts_scenario(self) -> bool {
        let disks = [SnapshotDisks, RestoredDisk, ClonedDisk, DataAccidents];
        [Https, Build, ForeignContainers, VpnRules, StartVpn].contains(&self) || disks.contains(&self)
    }

    pub(crate) fn creates_copy(self) -> bool {
        matches!(self, Copy | CopyWithData | ExpiringCopy)
    }

    /// Returns the step that gives this one something to work on.
    pub(crate) fn preparation(self) -> Option<Feature> {
        match self {
            Restore | Drill => Some(Backup),
            RollBackService | RollBackStack => Some(NewRelease),
            DeleteVolume => Some(RemoveStack),
            Visit => Some(Idle),
            _ => None,
        }
    }

    /// Returns the steps that users typically take next. Most faults need such a sequence.
    pub(crate) fn follow_ups(self) -> &'static [Feature] {
        match self {
            BrokenRelease => &[RollBackStack, RollBackService, NewRelease],
            NewRelease | Reconfigure => &[RollBackStack, RollBackService, Deploy],
            NewSecret | UpdateSecret => &[NewSecret, Deploy, RollBackService],
            ScaleToZero => &[Scale, Deploy, PruneEngine, Drain],
            RemoveStack | PruneService => &[Deploy, DeleteVolume, Relocate, PruneEngine],
            RemoveWithVolumes | DeleteVolume => &[Deploy, Relocate],
            Copy | CopyWithData => &[NewRelease, Backup, Crash, RemoveWithVolumes],
            ExpiringCopy => &[Idle],
            Idle => &[Visit, Deploy],
            Backup | ScheduledBackup => &[Restore, Drill, CopyWithData],
            Stop => &[NewRelease, NewSecret, Reconfigure, Scale, OneOff, Backup, Move, Drain, PruneEngine, Reboot],
            Drain | Pause => &[Activate],
            _ => &[],
        }
    }
}

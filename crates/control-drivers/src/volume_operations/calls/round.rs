//! Sends the requests of a standby's round. A round is like one pass of a move, from the source's local copy.

use super::{Attempt, Outcome, both_ends, unexpected_response};
use crate::volume_operations::executor::VolumeExecutor;
use control::InjectedBugs;
use control::volume_location::node_name;
use features::standby::is_of_source;
use features::volume_operations::advance::PhaseResult;
use model::{
    Capture, OperationKind, OperationPhase, OperationTrigger, Round, RoundFault, Side, Standby, Timestamp,
    VolumeFailure, VolumeName, VolumeOperation, VolumeRequest, VolumeResponse, VolumeUsage,
};
use seams::Clock;
use std::collections::BTreeMap;
use std::time::Duration;
use store::{Snapshot, StoreClient};
use tokio::time::Instant;

/// How often the standby's node is asked again whether it can run the stack, and pulls its images.
const CHECK_INTERVAL: Duration = Duration::from_hours(1);
/// How often the round of a stack without changes is confirmed.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

type RoundError = (VolumeFailure, RoundFault);

/// The rounds of one standby.
pub(crate) struct Rounds<'a> {
    executor: &'a dyn VolumeExecutor,
    client: &'a dyn StoreClient,
    clock: &'a dyn Clock,
    bugs: InjectedBugs,
    /// The time of the last check of the node, and the services' versions then.
    checked: Option<(Instant, Vec<(model::ServiceId, u64)>)>,
}

/// Returns the move, never stored, whose requests write to one side.
fn as_move(standby: &Standby, side: Side) -> VolumeOperation {
    VolumeOperation {
        id: standby.fence_id(),
        meta: standby.meta.clone(),
        kind: OperationKind::Move,
        trigger: OperationTrigger::Standby,
        volumes: standby.volumes.iter().map(|name| (name.clone(), Default::default())).collect(),
        source: Some(standby.source.clone()),
        target: Some(standby.node.clone()),
        phase: OperationPhase::Preparing,
        phase_since: standby.meta.updated_at,
        live_passes: 0,
        failures: 0,
        last_failure: None,
        stopped_at: None,
        released_at: None,
        outcome: None,
        details: model::OperationDetails { staged_in: standby.names(side), ..Default::default() },
    }
}

fn of_source(failure: VolumeFailure) -> RoundError {
    (failure, RoundFault::Other)
}

fn of_data(failure: VolumeFailure) -> RoundError {
    (failure, RoundFault::Data)
}

fn of_node(failure: VolumeFailure) -> RoundError {
    (failure, RoundFault::Node)
}

impl<'a> Rounds<'a> {
    pub(crate) fn new(
        executor: &'a dyn VolumeExecutor,
        client: &'a dyn StoreClient,
        clock: &'a dyn Clock,
        bugs: InjectedBugs,
    ) -> Rounds<'a> {
        Rounds { executor, client, clock, bugs, checked: None }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.clock.unix_now())
    }

    fn attempt<'s>(&self, snapshot: &'s Snapshot, operation: &'s VolumeOperation) -> Attempt<'s>
    where
        'a: 's,
    {
        Attempt { executor: self.executor, client: self.client, snapshot, operation, now: self.now(), bugs: self.bugs }
    }

    /// Runs a round. Returns `None` if the data is unchanged, and the last round needs no confirmation yet.
    pub(crate) async fn run(
        &mut self,
        snapshot: &Snapshot,
        standby: &Standby,
        token: String,
    ) -> Result<Option<Round>, RoundError> {
        let last = standby.round.as_ref();
        let side = last.filter(|_| self.bugs.overwrite_round.is_on()).map_or(standby.spare_side(), |round| round.side);
        let operation = as_move(standby, side);
        let attempt = self.attempt(snapshot, &operation);
        if let Some(name) = standby.volumes.iter().find(|name| !operation.details.staged_in.contains_key(*name)) {
            return Err(of_source(VolumeFailure::permanent(format!(
                "the name of volume {name} is too long for a standby"
            ))));
        }
        self.check_node(&attempt).await?;
        let mut result = PhaseResult { volumes: operation.volumes.clone(), ..PhaseResult::default() };
        let usage = attempt.movable_usage(true, &mut result).await.map_err(of_data)?;
        if last.is_none() {
            // The node must have room for both sides, before the source spends any work.
            let twice =
                |size: fn(&VolumeUsage) -> u64| usage.values().map(size).fold(0, u64::saturating_add).saturating_mul(2);
            let (bytes, files) = (twice(VolumeUsage::disk_bytes), twice(|own| own.files));
            for (volume, own) in &usage {
                attempt.stage_volume(volume, &VolumeUsage { bytes, files, ..own.clone() }).await.map_err(of_node)?;
            }
        }
        attempt.raise_marks(standby, Timestamp::default()).await.map_err(of_data)?;
        let (capture, age) = attempt.capture(standby, &token).await?;
        let time = Timestamp::from_unix(self.clock.unix_now().saturating_sub(age));

        if let Some(last) = last.filter(|last| last.capture.has_same_data(&capture)) {
            if last.time <= time && time.since(last.time) < IDLE_INTERVAL && standby.failure.is_none() {
                return Ok(None);
            }
            let of_last = as_move(standby, last.side);
            let mut staged = BTreeMap::new();
            for (volume, own) in &usage {
                staged.insert(
                    volume.clone(),
                    self.attempt(snapshot, &of_last).stage_volume(volume, own).await.map_err(of_node)?,
                );
            }
            if staged == last.staged {
                return Ok(Some(Round { time, ..last.clone() }));
            }
        }
        let (mark, mut staged) = (self.now(), BTreeMap::new());
        attempt.raise_marks(standby, mark).await.map_err(of_data)?;
        // Each volume's room is checked with its present size, and after the others have taken theirs.
        for (volume, own) in &attempt.movable_usage(false, &mut result).await.map_err(of_source)? {
            let staging = attempt.stage_volume(volume, own).await.map_err(of_node)?;
            staged.insert(volume.clone(), staging.clone());
            let lease = self.executor.open_channel(&standby.source, &standby.node);
            let (channel, id) = (lease.channel.clone(), standby.id.clone());
            let send =
                VolumeRequest::SendCaptured { standby: id, token: token.clone(), volume: volume.clone(), channel };
            let receive = VolumeRequest::Receive { staging, channel: lease.channel.clone() };
            // The source reads only its own copy, so a lasting error is that of the other disk.
            both_ends(attempt.call_node(&standby.source, send), attempt.call_node(&standby.node, receive))
                .await
                .map_err(of_node)?;
        }
        Ok(Some(Round { side, time, mark, is_in_doubt: false, staged, capture }))
    }

    /// Makes sure that the stack could start on the standby's node, whenever its services have changed.
    async fn check_node(&mut self, attempt: &Attempt<'_>) -> Result<(), RoundError> {
        let services = attempt.group().map_err(of_source)?.services;
        let versions = Vec::from_iter(services.iter().map(|service| (service.id.clone(), service.spec_version)));
        if self.checked.as_ref().is_some_and(|(at, checked)| *checked == versions && at.elapsed() < CHECK_INTERVAL) {
            return Ok(());
        }
        attempt.require_no_hidden_data().await.map_err(of_source)?;
        attempt.check_origins().await.map_err(of_node)?;
        attempt.check_tasks().await.map_err(of_node)?;
        attempt.pull_images().await.map_err(of_node)?;
        self.checked = Some((Instant::now(), versions));
        Ok(())
    }

    /// Deletes both sides, except the volumes in which an activation has left other data.
    pub(crate) async fn discard(&self, snapshot: &Snapshot, standby: &Standby) -> Outcome {
        let operation = as_move(standby, Side::A);
        for (volume, staging) in standby.all_names() {
            let is_replaced_copy =
                snapshot.volume(&volume).is_some_and(|own| own.replaced.iter().any(|copy| copy.name == staging));
            let of_round =
                standby.round.as_ref().and_then(|round| round.staged.get(&volume)).filter(|own| own.name == staging);
            let request =
                VolumeRequest::Discard { volume, staging, directory_id: of_round.map(|own| own.directory_id.clone()) };
            if !is_replaced_copy {
                self.attempt(snapshot, &operation).call(&standby.node, request).await?;
            }
        }
        Ok(())
    }
}

impl Attempt<'_> {
    /// Creates a staging volume unless it exists. Fails unless the disk has room for what it lacks of this size.
    async fn stage_volume(&self, volume: &VolumeName, size: &VolumeUsage) -> Outcome<model::StagingVolume> {
        self.stage_on(self.target()?, volume, size).await
    }

    /// Gives a new standby the data of a stale copy on its node, and removes that copy. Returns the volume with the data,
    /// unless the copy was missing.
    pub(super) async fn recycle(
        &self,
        node: &model::NodeId,
        volume: &VolumeName,
    ) -> Outcome<Option<model::StagingVolume>> {
        let Some(usage) = self.inspect(node, vec![volume.clone()], true).await?.remove(volume) else { return Ok(None) };
        let empty = VolumeUsage { labels: usage.labels, ..VolumeUsage::default() };
        let staging = self.stage_on(node, volume, &empty).await?;
        self.call(node, VolumeRequest::Recycle { volume: volume.clone(), staging }).await?;
        // The exchange has given it another directory.
        self.stage_on(node, volume, &empty).await.map(Some)
    }

    async fn stage_on(
        &self,
        node: &model::NodeId,
        volume: &VolumeName,
        size: &VolumeUsage,
    ) -> Outcome<model::StagingVolume> {
        let staging = self.operation.details.staged_in.get(volume).cloned().ok_or_else(unexpected_response)?;
        let (volume, labels) = (volume.clone(), size.labels.clone());
        let request =
            VolumeRequest::Stage { volume, staging, labels, required_bytes: size.bytes, required_files: size.files };
        let VolumeResponse::Staged(staging) = self.call(node, request).await? else {
            return Err(unexpected_response());
        };
        Ok(staging)
    }

    /// Returns the rounds that the source must not have fallen behind. A standby that replaces another has none of its own.
    fn earlier_rounds<'s>(&'s self, standby: &'s Standby) -> impl Iterator<Item = &'s Round> {
        let open =
            self.snapshot.standbys().filter(|own| !own.is_closed && is_of_source(self.snapshot, own, &standby.source));
        open.filter_map(|own| own.round.as_ref())
    }

    /// Raises the source's marks to at least `next`. Fails if its disk has gone back in time.
    async fn raise_marks(&self, standby: &Standby, next: Timestamp) -> Outcome {
        let of_rounds = |volume: &VolumeName| {
            self.earlier_rounds(standby).filter(|round| round.staged.contains_key(volume)).map(|round| round.mark).max()
        };
        self.mark_source(of_rounds, next).await
    }

    /// Captures the source's data, unless that has vanished. Also returns its age.
    async fn capture(&self, standby: &Standby, token: &str) -> Result<(Capture, Duration), RoundError> {
        let request = VolumeRequest::Capture {
            standby: standby.id.clone(),
            token: token.to_owned(),
            volumes: standby.volumes.clone(),
        };
        let VolumeResponse::Captured(capture, age) = self.call(&standby.source, request).await.map_err(of_source)?
        else {
            return Err(of_source(unexpected_response()));
        };
        match self.earlier_rounds(standby).find_map(|round| capture.vanished_since(&round.capture)) {
            Some(volume) => Err(of_data(VolumeFailure::permanent(format!(
                "an empty directory has replaced the data of volume {volume} on node {}; bring the data back, or continue \
                 from the standby with `swarmlite stack failover {}`",
                node_name(self.snapshot, &standby.source),
                standby.stack
            )))),
            None => Ok((capture, age)),
        }
    }
}

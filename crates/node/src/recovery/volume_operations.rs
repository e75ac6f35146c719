//! Ends the volume operations that a recovered cluster must not resume.
//!
//! A cluster is recovered from a backup or with `--force-new-cluster`. In both cases its state may be outdated.
//! Resuming an operation could then replace a volume's data with older data, or delete the volume's current copy.

use control::volume_location::{Evidence, observe};
use model::{OperationKind, OperationOutcome, OperationPhase, Timestamp, VolumeOperation};
use store::{Snapshot, Transaction};

/// Ends the unfinished operations and closes the standbys, in the transaction `tx`.
///
/// If the cluster was restored from a backup, all operations end immediately. They do not even ask the nodes to clean
/// up, because the backup can be of any age.
///
/// After `--force-new-cluster`, operations still remove their staging volumes, which temporarily hold the incoming
/// data. An operation in the `Activating` phase runs to completion. Stopping it could leave some of its volumes with
/// new data and others with old data.
pub(super) fn end_unfinished(state: &Snapshot, is_restored: bool, now: Timestamp, tx: &mut Transaction) {
    for operation in state.volume_operations().filter(|operation| operation.phase != OperationPhase::Finished) {
        if is_restored && operation.kind == OperationKind::StateBackup {
            // A backup of the swarm state is taken while its own `StateBackup` operation is running. That operation
            // appears unfinished after a restore although it did not fail, so remove it.
            tx.remove(operation.id.clone(), operation.meta.version);
        } else if let Some(ended) = end(operation, is_restored, now) {
            tx.update(ended);
        }
    }
    // The rounds after this state have alternated between both sides, so the recorded one may be half written.
    for standby in state.standbys() {
        let round = standby.round.clone().map(|round| model::Round { is_in_doubt: true, ..round });
        tx.update(model::Standby { round, is_closed: true, ..model::Standby::clone(standby) });
    }
    if is_restored {
        forget_drills(state, tx);
    }
}

/// Forgets the restore drills that were requested or running, without a result. They would fail only because their
/// nodes are gone. The leader then removes their stack copies, as it does for any abandoned drill.
fn forget_drills(state: &Snapshot, tx: &mut Transaction) {
    for stored in state.volumes().filter(|volume| volume.drill.running.is_some() || volume.drill.requested_at.is_some())
    {
        let mut volume = observe(state, &stored.id, Evidence::Started);
        (volume.drill.running, volume.drill.requested_at) = (None, None);
        tx.update(volume);
    }
}

/// Returns the ended operation, or `None` if it may continue.
fn end(operation: &VolumeOperation, is_restored: bool, now: Timestamp) -> Option<VolumeOperation> {
    if !is_restored && matches!(operation.phase, OperationPhase::Activating | OperationPhase::CleaningUp) {
        return None;
    }
    let has_staging = matches!(operation.kind, OperationKind::Move | OperationKind::Restore { .. })
        && operation.phase != OperationPhase::Queued;
    let reason = match is_restored {
        true => "the swarm state was restored from a backup made during this operation; check the volume's data",
        false => "the swarm was re-created with --force-new-cluster during this operation; retry the operation",
    };
    Some(VolumeOperation {
        phase: if has_staging && !is_restored { OperationPhase::CleaningUp } else { OperationPhase::Finished },
        phase_since: now,
        failures: 0,
        last_failure: None,
        released_at: operation.released_at.or(operation.stopped_at.map(|_| now)),
        outcome: operation.outcome.clone().or_else(|| Some(OperationOutcome::Failed(reason.into()))),
        ..operation.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::id;
    use model::{Meta, OperationTrigger};
    use store::Store;

    /// Returns the phase of an operation after a recovery, or `None` if it was removed.
    fn phase_after(kind: OperationKind, phase: OperationPhase, is_restored: bool) -> Option<OperationPhase> {
        let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
        tx.create(VolumeOperation {
            id: id(1),
            meta: Meta::default(),
            kind,
            trigger: OperationTrigger::User,
            volumes: Default::default(),
            source: None,
            target: None,
            phase,
            phase_since: Timestamp(1),
            live_passes: 0,
            failures: 0,
            last_failure: None,
            stopped_at: None,
            released_at: None,
            outcome: (phase == OperationPhase::CleaningUp).then_some(OperationOutcome::Succeeded),
            details: model::OperationDetails::default(),
        });
        store.apply(1, &tx).unwrap();
        let mut tx = Transaction::new(Timestamp(2));
        end_unfinished(&store.snapshot(), is_restored, Timestamp(2), &mut tx);
        store.apply(2, &tx).unwrap();
        let after = store.snapshot().volume_operation(&id(1))?.clone();
        assert_eq!(after.is_in_progress(), after.phase == OperationPhase::Activating, "{after:?}");
        Some(after.phase)
    }

    #[test]
    fn restored_cluster_forgets_its_drill() {
        let mut volume = model::Volume::new("rows".parse().unwrap());
        volume.drill.requested_at = Some(Timestamp(1));
        volume.drill.running = Some(model::RunningDrill {
            copy: "swarmlite-drill-1".into(),
            started_at: Timestamp(1),
            restored_at: None,
            check: model::DrillCheck::Start,
            timeout: std::time::Duration::from_secs(1),
            omitted: Vec::new(),
        });
        for is_restored in [false, true] {
            let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
            tx.create(volume.clone());
            store.apply(1, &tx).unwrap();
            let mut tx = Transaction::new(Timestamp(2));
            end_unfinished(&store.snapshot(), is_restored, Timestamp(2), &mut tx);
            store.apply(2, &tx).unwrap();
            assert_eq!(store.snapshot().volume(&volume.id).unwrap().drill.is_empty(), is_restored);
        }
    }

    #[test]
    fn recovered_cluster_resumes_no_copy_or_removal() {
        use OperationKind::{Move, StateBackup};
        use OperationPhase::{Activating, CleaningUp, Copying, Finalizing, Finished, Queued, Removing};
        let removal = OperationKind::Remove { copies: Vec::new(), includes_current: true };
        for (kind, phase, restored, forced) in [
            (Move, Queued, Some(Finished), Finished),
            (Move, Finalizing, Some(Finished), CleaningUp),
            (Move, Activating, Some(Finished), Activating),
            (Move, CleaningUp, Some(Finished), CleaningUp),
            (removal, Removing, Some(Finished), Finished),
            (StateBackup, Copying, None, Finished),
        ] {
            assert_eq!(phase_after(kind.clone(), phase, true), restored, "{kind:?} in {phase:?}");
            assert_eq!(phase_after(kind.clone(), phase, false), Some(forced), "{kind:?} in {phase:?}");
        }
    }
}

//! Dry runs: `?plan=1` on a route that changes state. The usual handler runs, but its transactions are recorded instead
//! of proposed to Raft. The response predicts their effect. Nothing is changed.

use crate::Api;
use crate::extensions::volumes::{plan, restore_plan};
use crate::transport::reply::{Reply, json};
use crate::transport::request::{Request, WriteFn};
use convert::rejection::propose_failure;
use diagnostics::dry_run::{DryRunOptions, simulate};
use docker_api::{DryRunReport, Failure};
use features::access::Purpose;
use parking_lot::Mutex;
use std::sync::Arc;
use store::{Snapshot, Transaction};

/// Records the transactions of a dry run, which are validated against a snapshot but never proposed.
pub(crate) struct ChangeRecorder {
    state: Snapshot,
    changes: Mutex<Vec<Transaction>>,
    warnings: Mutex<Vec<String>>,
}

// === impl ChangeRecorder ===

impl ChangeRecorder {
    /// Returns the snapshot that the changes are validated against.
    pub(crate) fn state(&self) -> Snapshot {
        self.state.clone()
    }

    /// Adds warnings that cannot be derived from the transactions.
    pub(crate) fn warn(&self, warnings: Vec<String>) {
        self.warnings.lock().extend(warnings);
    }

    /// Records a transaction, unless it is empty.
    pub(crate) fn record(&self, change: Transaction) -> Result<(), Failure> {
        if change.is_empty() {
            return Ok(());
        }
        // Reject a transaction that is too large for the Raft log, as the real request would.
        change.encode().map_err(|too_large| propose_failure(too_large.into()))?;
        self.changes.lock().push(change);
        Ok(())
    }
}

/// Runs a write handler as a dry run, and responds with the predicted effect.
pub(crate) async fn respond(api: &Api, write: WriteFn, request: Request, name: &str) -> Result<Reply, Failure> {
    let (_, before) = api.read_for_write().await?;
    let recorder =
        Arc::new(ChangeRecorder { state: before.clone(), changes: Mutex::default(), warnings: Mutex::default() });
    write(&api.with_dry_run(recorder.clone()), request, name).await?;
    let changes = std::mem::take(&mut *recorder.changes.lock());
    if let Some(operation) = plan::requested_transfer(&changes) {
        if operation.kind != model::OperationKind::Move {
            return Ok(json(&restore_plan::report(api, &before, &operation).await?));
        }
        return Ok(json(&plan::move_report(api, &before, &operation).await));
    }
    let visible = api.view(before, Purpose::Diagnosis).await?;
    let mut report = predict(api, visible, changes, DryRunOptions::default()).await?;
    report.warnings.append(&mut recorder.warnings.lock());
    Ok(json(&report))
}

/// Returns the error for a route that does not support dry runs.
pub(crate) fn not_plannable() -> Failure {
    Failure::bad_request(
        "this request does not support a dry run: plan=1 works only for changes to services, nodes, secrets, configs and swarm settings, and for volume moves and restores; remove plan=1 to apply the change",
    )
}

/// Returns the predicted effect of `changes`.
pub(crate) async fn predict(
    api: &Api,
    before: Snapshot,
    changes: Vec<Transaction>,
    options: DryRunOptions,
) -> Result<DryRunReport, Failure> {
    let (now, state) = (api.now(), before.clone());
    let found = api.compute(move || simulate(&state, &changes, now, &options)).await?;
    let found = found.map_err(|conflict| propose_failure(conflict.into()))?;
    let moves = plan::measure_all(api, &before, &found.volume_moves).await;
    Ok(convert::dry_run_report(found, moves))
}

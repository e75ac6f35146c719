//! Asks the scheduler for the node that best suits a slot's ties.

use super::{Requirement, Strength, Ties};
use crate::scheduler::{
    ClusterView, HeldResources, ScheduleResult, TaskDistribution, TaskRequirements, UnplacedReason,
};
use crate::volume_location::{VolumeLocation, host};
use model::{NodeId, Task, TaskCause, TaskSpec};

fn unplaced(reason: UnplacedReason) -> ScheduleResult {
    ScheduleResult { assignments: Vec::new(), unplaced_reason: Some(reason) }
}

fn is_placed(result: &ScheduleResult) -> bool {
    !result.assignments.is_empty()
}

fn refuse_stale(VolumeLocation { volume, copy }: &VolumeLocation) -> ScheduleResult {
    let kind = if copy.is_foreign() { "an unused original" } else { "a stale copy" };
    let message = format!(
        "node {0} has {kind} of volume {volume}, and no other node can run the task; to continue from that copy, run \
         `swarmlite volume revert --node {0} {volume}`, or see `swarmlite volume inspect {volume}` for the other copies",
        host(copy)
    );
    unplaced(UnplacedReason { cause: TaskCause::StaleCopy, message })
}

impl Ties {
    /// Returns true if only [`Ties::paths`] limits the choice of a node, so that the task can be placed in a batch.
    pub(crate) fn allows_any_node(&self, view: &ClusterView) -> bool {
        matches!(self.requirement, Requirement::None)
            && self.wishes.is_empty()
            && self.stale.is_empty()
            && !self.ties.iter().any(|tie| view.takes_tasks(&tie.node))
    }

    /// Returns the nodes on which the task runs only if it fits nowhere else.
    pub(crate) fn avoided(&self) -> Vec<&NodeId> {
        self.ties.iter().filter(|tie| tie.strength == Strength::Avoids).map(|tie| &tie.node).collect()
    }

    /// Places the task. `old` contains the resources that its predecessors in the slot still hold.
    pub(crate) fn place(
        &self,
        view: &mut ClusterView,
        task: &Task,
        spread: &mut TaskDistribution,
        old: &[HeldResources],
    ) -> ScheduleResult {
        let request = TaskRequirements::new(&task.spec, &task.host_ports).with_paths(&self.paths);
        let node = match (&self.requirement, self.required_node()) {
            (Requirement::Blocked(reason), _) => return unplaced(reason.clone()),
            (Requirement::Inactive(node), _) => return view.place_on_drained(node, &request, spread, old),
            (_, Some(node)) => node,
            (_, None) => {
                let stale: Vec<&NodeId> = self.stale.iter().map(|location| &location.copy.node).collect();
                let result = view.without_nodes(&stale, |view| self.choose(view, task, spread, old));
                return self.stale.first().filter(|_| !is_placed(&result)).map_or(result, refuse_stale);
            }
        };
        if let Some(stale) = self.stale.iter().find(|location| location.copy.node == *node) {
            return refuse_stale(stale);
        }
        let result = view.place_on(node, &request, spread, old);
        let reason = self.explain(result.unplaced_reason.as_ref().map(|reason| reason.message.as_str()));
        reason.map(UnplacedReason::other).map_or(result, unplaced)
    }

    /// Places a task that may run on several nodes.
    fn choose(
        &self,
        view: &mut ClusterView,
        task: &Task,
        spread: &mut TaskDistribution,
        old: &[HeldResources],
    ) -> ScheduleResult {
        let (request, avoided) =
            (TaskRequirements::new(&task.spec, &task.host_ports).with_paths(&self.paths), self.avoided());
        for tie in self.ties.iter().filter(|tie| tie.data.is_some() || !avoided.contains(&&tie.node)) {
            let applies = match tie.strength {
                Strength::Stays => true,
                Strength::Prefers => spread.failure_penalty(&tie.node) == 0,
                Strength::Avoids | Strength::Tolerates => false,
            };
            if let Some(result) = applies.then(|| view.place_on(&tie.node, &request, spread, old)).filter(is_placed) {
                return result;
            }
        }
        for constraints in self.wishes.iter().map(Vec::as_slice).chain((!avoided.is_empty()).then_some(&[][..])) {
            let mut spec = TaskSpec::clone(&task.spec);
            spec.placement.get_or_insert_default().constraints.extend_from_slice(constraints);
            let request = TaskRequirements::new(&spec, &task.host_ports).with_paths(&self.paths);
            let result = view.without_nodes(&avoided, |view| view.place_successor(&request, spread, old));
            if is_placed(&result) {
                return result;
            }
        }
        let result = view.place_successor(&request, spread, old);
        let tolerated = self.ties.iter().filter(|tie| tie.strength == Strength::Tolerates && !is_placed(&result));
        tolerated.map(|tie| view.place_on(&tie.node, &request, spread, old)).find(is_placed).unwrap_or(result)
    }
}

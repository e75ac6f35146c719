//! Why tasks are not where they should be, to its JSON.

use control::why::{Part, Rejection, TaskWhy, Way, WayStep, Why};
use docker_api::{NetworkWay, NetworkWayStep, RejectedNode, WhyService, WhyTask};

/// Tasks of one answer. Each may name every node; whoever wants to know of a certain task asks for that task.
const TASKS_MAX: usize = 200;

/// An answer.
pub(crate) fn why(w: Why) -> docker_api::Why {
    let more = w.tasks.len().saturating_sub(TASKS_MAX);
    let mut lines = w.lines;
    match more {
        0 => {}
        1 => lines.push("and 1 more task is not where it should be".into()),
        _ => lines.push(format!("and {more} more tasks are not where they should be")),
    }
    docker_api::Why {
        service: WhyService { id: w.service.to_string(), name: w.name },
        lines,
        update: w.update,
        tasks: w.tasks.into_iter().take(TASKS_MAX).map(task).collect(),
        route_faults: w.route_faults.into_iter().map(route_fault).collect(),
    }
}

fn route_fault(fault: control::why::RouteFault) -> docker_api::WhyRouteFault {
    docker_api::WhyRouteFault { message: fault.message, is_provisional: fault.is_provisional }
}

fn task(t: TaskWhy) -> WhyTask {
    WhyTask {
        id: t.id.to_string(),
        name: t.name,
        slot: t.slot,
        node_id: t.node.map(|n| n.to_string()).unwrap_or_default(),
        desired_state: t.desired.as_str().into(),
        state: t.state.as_str().into(),
        line: t.line,
        rejected: t.rejected.into_iter().map(rejected).collect(),
    }
}

fn rejected(r: Rejection) -> RejectedNode {
    RejectedNode {
        node_id: r.node.to_string(),
        hostname: r.hostname,
        filter: r.filter.as_str().into(),
        reason: r.reason,
    }
}

/// The way between two services.
pub(crate) fn way(w: Way) -> NetworkWay {
    let part = |part| match part {
        Part::Network => "network",
        Part::Name => "name",
        Part::Tasks => "tasks",
        Part::Nodes => "nodes",
    };
    let step = |s: WayStep| NetworkWayStep { part: part(s.part).into(), ok: s.is_there, line: s.line };
    NetworkWay { from: w.from, to: w.to, steps: w.steps.into_iter().map(step).collect(), end: w.end, open: w.is_open }
}

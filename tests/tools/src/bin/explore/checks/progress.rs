//! The swarm finishes its work: whatever still waits has a cause that a user can see. This is the part of "commands are
//! true" that applies after a command has returned.

use crate::compose::DATA_PATH;
use crate::finding::{Checked, fail};
use crate::snapshot::{Container, Service, Snapshot, Task, items, reservation, text};
use crate::swarm::Swarm;
use serde_json::Value;
use std::collections::BTreeSet;

struct Progress<'a> {
    now: &'a Snapshot,
    swarm: &'a Swarm,
    deleted_volumes: &'a BTreeSet<String>,
}

/// Returns whether everything has finished, and fails if something waits without a cause. `deleted_volumes` are those
/// that a user deleted while a service needed them.
pub(crate) fn check(now: &Snapshot, swarm: &Swarm, deleted_volumes: &BTreeSet<String>) -> Checked<bool> {
    let progress = Progress { now, swarm, deleted_volumes };
    let mut is_finished = true;
    for operation in now.operations.iter().filter(|operation| operation["Phase"] != "finished") {
        // A failed node delays operations, and a task that cannot start delays the end of a move.
        if swarm.fault.is_none() && !now.services.iter().any(Service::has_broken_release) {
            return fail("commands/operation-ends", format!("an operation does not end: {operation}"));
        }
        is_finished = false;
    }
    for copy in now.copies.iter().filter(|copy| copy["Phase"] == "removing" || copy["Drill"] == true) {
        if swarm.fault.is_none() {
            return fail("leaks/copy", format!("a copy is not removed: {copy}"));
        }
        is_finished = false;
    }
    if let Some(job) = now.services.iter().find(|service| !service.json["OneOffOf"].is_null()) {
        return fail("leaks/one-off", format!("{} outlives its client", job.name));
    }
    for service in now.services.iter().filter(|service| !service.is_scheduled()) {
        is_finished &= progress.check_service(service)?;
    }
    Ok(is_finished)
}

/// Returns whether all tasks of a service run or have completed, or are ready to start if it is stopped.
pub(crate) fn is_complete(now: &Snapshot, service: &Service) -> bool {
    let count = match service.is_job() {
        true if service.is_scheduled() => return true,
        true if service.is_stopped() => return service.waiting().count() == 0,
        true => {
            let is_current = |task: &&Task| task.json["JobIteration"] == service.json["JobStatus"]["JobIteration"];
            return service.tasks.iter().filter(is_current).any(|task| task.state == "complete");
        }
        false => service.settled().count(),
    };
    let has_all = match service.replicas() {
        Some(replicas) => count as u64 == replicas,
        None => (0..now.nodes.len()).all(|node| {
            let is_wanted = now.nodes[node].is_available() && meets_constraints(now, service, node);
            !is_wanted || service.settled().any(|task| task.node == Some(node))
        }),
    };
    // An update does not go on during a stop.
    has_all && service.waiting().count() == 0 && (service.is_up_to_date() || service.is_stopped())
}

fn meets_constraints(now: &Snapshot, service: &Service, node: usize) -> bool {
    items(&service.template()["Placement"]["Constraints"]).all(|rule| text(rule).ends_with(&now.nodes[node].name))
}

// === impl Progress ===

impl Progress<'_> {
    fn check_service(&self, service: &Service) -> Checked<bool> {
        let is_on_faulty_node = |task: &Task| task.node.is_some_and(|node| self.swarm.is_faulty(node));
        let is_stopping = |task: &&Task| !task.is_wanted && !task.has_ended() && task.node.is_some();
        if let Some(task) = service.tasks.iter().filter(is_stopping).find(|task| !is_on_faulty_node(task)) {
            return fail("commands/task-stops", task.describe(service));
        }
        if let Some(task) = service.waiting().find(|task| task.state == "starting" && !is_on_faulty_node(task)) {
            return fail("commands/task-starts", task.describe(service));
        }
        if is_complete(self.now, service) {
            return Ok(!self.sleeps_with_unmounted_volume(service));
        }
        let is_held = service.tasks.iter().any(|task| !task.has_ended() && is_on_faulty_node(task))
            || self.waits_for_dependency(service)
            || self.waits_for_data(service);
        if is_held {
            return Ok(false);
        }
        for task in service.waiting() {
            if task.state != "pending" {
                return fail("commands/task-starts", task.describe(service));
            }
            let nodes = (0..self.now.nodes.len()).filter(|node| task.node.is_none_or(|own| own == *node));
            self.check_fits_on_none(service, task, nodes)?;
        }
        // A task that a faulty node rejects is retried there only while it fits nowhere else.
        let is_retried = |task: &&Task| task.is_wanted && task.state == "rejected" && is_on_faulty_node(task);
        let retried: Vec<&Task> = service.tasks.iter().filter(is_retried).collect();
        for task in retried.iter().filter(|_| service.replicas().is_some()) {
            self.check_fits_on_none(service, task, 0..self.now.nodes.len())?;
        }
        // An update that replaces no task yet waits for the replacement to fit.
        let is_blocked = service.waiting().count() + retried.len() > 0 || service.update_state().contains("paused");
        if is_blocked || (service.has_broken_release() && !service.is_updating()) {
            return Ok(false);
        }
        let tasks: Vec<String> = service.tasks.iter().map(|task| task.describe(service)).collect();
        let (name, update) = (&service.name, &service.json["UpdateStatus"]);
        fail("commands/converges", format!("{name} does not converge: {update}\n{}", tasks.join("\n")))
    }

    fn check_fits_on_none(&self, service: &Service, task: &Task, mut nodes: impl Iterator<Item = usize>) -> Checked {
        let Some(node) = nodes.find(|node| self.fits(service, task, *node)) else { return Ok(()) };
        let name = &self.now.nodes[node].name;
        fail("commands/task-starts", format!("{}, although it fits on {name}", task.describe(service)))
    }

    /// The swarm takes a moment to protect a sleeping service's volume on a new node.
    fn sleeps_with_unmounted_volume(&self, service: &Service) -> bool {
        let running = || self.now.containers().filter(|container| container.is_running);
        let is_mounted = |name: &String| running().flat_map(|c| items(&c.json["Mounts"])).any(|m| m["Name"] == **name);
        service.can_sleep() && !service.volumes(1).iter().all(is_mounted)
    }

    fn waits_for_dependency(&self, service: &Service) -> bool {
        let names = service.label("swarmlite.depends-on").split(',').filter_map(|entry| entry.split(':').next());
        let is_ready =
            |other: &Service| is_complete(self.now, other) && other.replicas() != Some(0) && !other.is_stopped();
        names.filter(|name| !name.is_empty()).any(|name| !self.now.service(name).is_some_and(is_ready))
    }

    /// Returns whether the service waits for a volume that a user deleted, that a copy has yet to fill, or that an
    /// operation holds.
    fn waits_for_data(&self, service: &Service) -> bool {
        let volumes: BTreeSet<String> = service.tasks.iter().flat_map(|task| service.volumes(task.slot)).collect();
        let is_unfilled = |copy: &Value| {
            copy["Phase"] != "deployed" || items(&copy["Volumes"]).any(|volume| volume["State"] != "ready")
        };
        let is_held = |name: &String| self.now.volume(name).is_some_and(|volume| !volume["Operation"].is_null());
        volumes.iter().any(|name| self.deleted_volumes.contains(name) || is_held(name))
            || self.now.copies.iter().any(|copy| copy["Name"] == service.stack && is_unfilled(copy))
    }

    /// Returns whether a node could certainly run a task.
    fn fits(&self, service: &Service, task: &Task, node: usize) -> bool {
        let host = &self.now.nodes[node];
        // An update stops the slot's old task first if that makes room, except for a canary.
        let makes_room = |other: &Task| {
            let is_in_slot = other.json["ServiceID"] == task.json["ServiceID"] && other.slot == task.slot;
            other.id == task.id || (is_in_slot && service.label("swarmlite.update.canary").is_empty())
        };
        let is_here = |other: &&Task| other.node == Some(node) && !other.has_ended() && !makes_room(other);
        let neighbors = service.tasks.iter().filter(is_here).count() as u64;
        let limit = service.template()["Placement"]["MaxReplicas"].as_u64().filter(|limit| *limit > 0);
        let has_host_port =
            items(&service.json["Spec"]["EndpointSpec"]["Ports"]).any(|port| port["PublishMode"] == "host");
        // Copies run on spare capacity. A service that sleeps or waits may keep its place.
        let rivals = self.now.services.iter().filter(|other| service.is_in_copy || !other.is_in_copy);
        let reserved = rivals.map(|other| {
            let used: u64 = other.tasks.iter().filter(is_here).map(|task| reservation(&task.json["Spec"])).sum();
            let may_keep_place = other.id != service.id
                && other.can_sleep()
                && other.replicas() == Some(0)
                && self.may_have_data_on(other, node);
            used + if may_keep_place { other.reservation() } else { 0 }
        });
        host.is_available()
            && !self.swarm.is_faulty(node)
            && meets_constraints(self.now, service, node)
            && limit.is_none_or(|limit| neighbors < limit)
            && !(has_host_port && neighbors > 0)
            && reserved.sum::<u64>() + reservation(&task.json["Spec"]) <= self.swarm.memory
            && service.volumes(task.slot).iter().all(|volume| !self.is_elsewhere(volume, node))
    }

    /// Returns whether a sleeping service can have local data on a node. The API hides its last task, so a bind mount
    /// can be on any node that it may use, and only the container that it keeps shows where an anonymous volume is.
    fn may_have_data_on(&self, service: &Service, node: usize) -> bool {
        let is_bind = |mount: &Value| mount["Type"] == "bind" && mount["Target"] == DATA_PATH;
        let has_bind = items(&service.template()["ContainerSpec"]["Mounts"]).any(is_bind);
        let is_own = |container: &&Container| container.json["Labels"]["com.docker.swarm.service.id"] == *service.id;
        let mut kept = self.now.containers().filter(|container| container.node == node).filter(is_own);
        service.volumes(1).iter().any(|volume| !self.is_elsewhere(volume, node))
            || kept.any(|container| items(&container.json["Mounts"]).any(|mount| mount["Type"] == "volume"))
            || (has_bind && meets_constraints(self.now, service, node))
    }

    /// Returns whether a volume has data on another node, and none on `node`.
    fn is_elsewhere(&self, name: &str, node: usize) -> bool {
        let Some(volume) = self.now.volume(name) else { return false };
        let holders = || items(&volume["Copies"]).map(|copy| self.now.node_index(&copy["Node"]["ID"]));
        let has_data = |holder: Option<usize>| {
            let engine = holder.filter(|holder| !self.swarm.is_faulty(*holder));
            let engine = engine.and_then(|holder| self.now.nodes[holder].engine.as_ref());
            engine.is_none_or(|engine| engine.volumes.contains(name))
        };
        holders().any(|holder| holder != Some(node) && has_data(holder))
    }
}

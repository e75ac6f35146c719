// @ts-check
// The swarm's current state, kept up to date by the manager's watch stream instead of by polling.

import * as api from "./api.js";
import { plural } from "./words.js";

/** @typedef {{ID: string, Name: string, Role: string, State: string, Availability: string, Message?: string, NanoCPUs: number, MemoryBytes: number, FreeNanoCPUs: number, FreeMemoryBytes: number, CertificateEnds?: number, CertificateIsOld?: number, DownSince?: number}} SwarmNode */
/** @typedef {{ID: string, Name: string, Mode: string, Replicas: number | null, Image: string, Completions?: number, Completed?: number, Failed?: number, Update?: string, Stack?: string, Ports?: string[], Routes?: string[], RouteFault?: string, Stopped?: boolean, Health?: string, Inactivity?: string, Reason?: string, Serving?: number, Desired?: number, Problem?: string}} Service */
/** @typedef {{ID: string, Service: string, Slot?: number, Node?: string, State: string, Desired: string, Since: number, Error?: string, Failures?: number, Image?: string}} Task */

/** A healthy manager sends an update at least this often (docs/reference/api.md). */
const STALE_AFTER_MS = 10_000;
/** The number of services that a summary names for each health. */
const MAX_NAMES = 3;

/** @type {Record<string, string>} the CSS class for each health of a service */
const HEALTH_TONES = { healthy: "good", completed: "good", degraded: "busy", starting: "busy", down: "bad", failed: "bad", inactive: "quiet" };

/** @type {Map<string, SwarmNode>} */
export const nodes = new Map();
/** @type {Map<string, Service>} */
export const services = new Map();
/** @type {Map<string, Task>} */
export const tasks = new Map();

export const status = {
  /** The leader's node ID. */
  leader: "",
  /** @type {number | null} how many more managers can fail without loss of quorum; `null` if quorum is lost */
  managersMayFail: /** @type {number | null} */ (0),
  /** @type {string[]} */
  unreachable: [],
  /** The error from the last failed watch request. */
  error: "",
  /** The time of the last update from the manager, or 0 before the first. */
  lastUpdate: 0,
};

/** Whether the displayed state may be out of date. */
export const isStale = () => Date.now() - status.lastUpdate > STALE_AFTER_MS;

/** Whether the swarm has no quorum. No node can then confirm its tasks. */
export const lacksQuorum = () => status.managersMayFail === null;

/** @type {Set<(kinds: string[]) => void>} */
const listeners = new Set();

/**
 * Calls `listener` after every update. Returns a function that unsubscribes.
 * @param {(kinds: string[]) => void} listener
 */
export function subscribe(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/**
 * Groups the tasks by node ID or service ID.
 * @param {"Node" | "Service"} key
 */
export function tasksBy(key) {
  /** @type {Map<string, Task[]>} */
  const groups = new Map();
  for (const task of tasks.values()) {
    const id = task[key] ?? "";
    const group = groups.get(id);
    if (group) group.push(task);
    else groups.set(id, [task]);
  }
  return groups;
}

/**
 * Returns a service's running and desired task counts, a status label, and the label's CSS class.
 * @param {Service} service
 * @returns {{running: number, desired: number, label: string, tone: string}}
 */
export function serviceStatus(service) {
  const { Health: health = "", Reason: reason, Serving: running = 0, Desired: desired = 0 } = service;
  const isJob = service.Completions !== undefined;
  if (lacksQuorum() && running) return { running: 0, desired: isJob ? 0 : desired, label: "unknown: no quorum", tone: "busy" };
  const tone = HEALTH_TONES[health] ?? "quiet";
  let detail = desired ? `${running} of ${desired} running` : health === "completed" ? health : "no eligible nodes";
  if (service.Completions && (health !== "completed" || service.Completed)) detail = jobProgress(service);
  const isNamed = tone === "bad" || health === "degraded" || (health === "starting" && !reason);
  const label = `${isNamed ? `${health}: ` : ""}${reason ?? detail}`;
  return isJob ? { running: 0, desired: 0, label, tone } : { running, desired, label, tone };
}

/**
 * Counts the services that do not work fully, by health, most serious first, and names the first few.
 * @param {Service[]} all
 * @returns {{label: string, tone: string}[]}
 */
export const unhealthyCounts = (all) => ["down", "failed", "degraded", "starting"].flatMap((health) => {
  const names = all.filter((service) => service.Health === health).map((service) => service.Name);
  const shown = names.length > MAX_NAMES ? [...names.slice(0, MAX_NAMES), "…"] : names;
  return names.length ? [{ label: `${plural(names.length, "service")} ${health} (${shown.join(", ")})`, tone: HEALTH_TONES[health] }] : [];
});

/** @param {Service} job */
function jobProgress({ Completions: completions, Completed: completed = 0, Failed: failed = 0 }) {
  return `${completed} of ${completions} completed${failed ? `, ${failed} failed` : ""}`;
}

/**
 * Returns the total running and desired task counts of these services.
 * @param {Iterable<Service>} all
 */
export function taskCounts(all) {
  let [running, desired] = [0, 0];
  for (const service of all) {
    const counts = serviceStatus(service);
    running += Math.min(counts.running, counts.desired);
    desired += counts.desired;
  }
  return { running, desired };
}

/** @param {string} id a service's ID */
export const isStopped = (id) => Boolean(services.get(id)?.Stopped);

/** @param {string} id a service's ID */
export const isDown = (id) => services.get(id)?.Health === "down";

/** @param {string} id a service's ID */
export const isInactive = (id) => isStopped(id) || services.get(id)?.Health === "inactive";

/**
 * Returns `stopped` for the waiting tasks of a stopped service, `unknown` for a running one without a quorum, and
 * otherwise `state`.
 * @param {string} id the service's ID
 * @param {string} state the state of one of its tasks
 */
export function stateInService(id, state) {
  if (state === "running" && lacksQuorum()) return "unknown";
  return isStopped(id) && !["running", "complete"].includes(state) ? "stopped" : state;
}

/**
 * Returns a task's state. If its node is down, returns `lost`, because the last reported state is unreliable.
 * @param {Task} task
 */
export const taskState = (task) => stateInService(task.Service, nodes.get(task.Node ?? "")?.State === "down" ? "lost" : task.State);

/**
 * Returns a task's display name.
 * @param {Task} task
 */
export function taskName(task) {
  const service = services.get(task.Service)?.Name ?? task.Service;
  return task.Slot ? `${service}.${task.Slot}` : service;
}

/**
 * Returns the resources that a node's tasks have reserved.
 * @param {SwarmNode} node
 */
export const reserved = (node) => ({ NanoCPUs: node.NanoCPUs - node.FreeNanoCPUs, MemoryBytes: node.MemoryBytes - node.FreeMemoryBytes });

/**
 * Watches the swarm, reconnecting as needed. Returns a function that stops watching and discards the state, which the
 * next user or role may not be allowed to see.
 */
export function watch() {
  const controller = new AbortController();
  watchUntil(controller.signal);
  return () => {
    controller.abort();
    for (const collection of [nodes, services, tasks]) collection.clear();
    Object.assign(status, { error: "", lastUpdate: 0 });
  };
}

/** @param {AbortSignal} stopped */
async function watchUntil(stopped) {
  for (;;) {
    await api.untilVisible();
    if (stopped.aborted) return;
    const controller = new AbortController();
    const abort = () => controller.abort();
    stopped.addEventListener("abort", abort);
    let lastData = Date.now();
    const watchdog = setInterval(() => {
      // Drop a connection that has gone silent. Also disconnect while the page is hidden, because a browser allows only
      // six connections per host across all tabs.
      if (Date.now() - lastData > STALE_AFTER_MS || document.hidden) controller.abort();
    }, 1000);
    try {
      for await (const line of api.jsonLines("/swarmlite/watch?stale=1", controller.signal, () => (lastData = Date.now()))) applyUpdate(line);
    } catch (error) {
      if (stopped.aborted) return;
      status.error = error instanceof api.ApiError ? error.message : "";
      // Every role may watch.
      if (api.isDenial(error)) return api.reportNoAccess(status.error);
    } finally {
      clearInterval(watchdog);
      stopped.removeEventListener("abort", abort);
    }
    dispatchEvent(new Event("watch-ended"));
    if (!document.hidden) await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}

/**
 * Describes the counts of `taskCounts`.
 * @param {{running: number, desired: number}} counts
 */
export const describeCounts = ({ running, desired }) =>
  (lacksQuorum() ? `${plural(desired, "task")} in an unknown state` : `${running} of ${plural(desired, "task")} running`);

/** @param {any} line */
function applyUpdate(line) {
  if (line.All) for (const collection of [nodes, services, tasks]) collection.clear();
  for (const node of line.Nodes ?? []) nodes.set(node.ID, node);
  for (const service of line.Services ?? []) services.set(service.ID, service);
  for (const task of line.Tasks ?? []) tasks.set(task.ID, task);
  for (const id of line.Gone ?? []) for (const collection of [nodes, services, tasks]) collection.delete(id);
  const lackedQuorum = lacksQuorum();
  Object.assign(status, {
    leader: line.Leader,
    managersMayFail: line.ManagersMayFail,
    unreachable: line.Unreachable ?? [],
    lastUpdate: Date.now(),
  });
  const kinds = [...(line.Kinds ?? [])];
  for (const kind of ["Nodes", "Services", "Tasks", "Gone"]) if (line[kind]?.length || lackedQuorum !== lacksQuorum()) kinds.push(kind);
  for (const listener of listeners) listener(kinds);
}

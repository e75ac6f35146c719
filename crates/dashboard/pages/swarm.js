// @ts-check
// The swarm as it is, told by the manager as it changes: nothing here asks again and again.

import * as api from "./api.js";

/** @typedef {{ID: string, Name: string, Role: string, State: string, Availability: string, Message?: string, NanoCPUs: number, MemoryBytes: number, FreeNanoCPUs: number, FreeMemoryBytes: number, CertificateEnds?: number, CertificateIsOld?: number}} SwarmNode */
/** @typedef {{ID: string, Name: string, Mode: string, Replicas: number | null, Image: string, Completions?: number, Completed?: number, Failed?: number, Update?: string, Stack?: string, Ports?: string[], Routes?: string[], RouteFault?: string}} Service */
/** @typedef {{ID: string, Service: string, Slot?: number, Node?: string, State: string, Desired: string, Since: number, Error?: string, Failures?: number, Image?: string}} Task */

/** No longer than this is a manager silent (docs/reference/api.md). */
const SILENCE_MAX = 10_000;

/** @type {Map<string, SwarmNode>} */
export const nodes = new Map();
/** @type {Map<string, Service>} */
export const services = new Map();
/** @type {Map<string, Task>} */
export const tasks = new Map();

export const now = {
  /** The leader's id. */
  leader: "",
  /** @type {number | null} */
  managersMayFail: /** @type {number | null} */ (0),
  /** @type {string[]} */
  unreachable: [],
  /** Why there is no picture. */
  trouble: "",
  /** When the manager was heard last. */
  heard: 0,
};

/** Whether what is shown may be wrong by now. */
export const isOld = () => Date.now() - now.heard > SILENCE_MAX;

/** @type {Set<(kinds: string[]) => void>} */
const listeners = new Set();

/**
 * Calls back when something has changed. Returns what ends it.
 * @param {(kinds: string[]) => void} listener
 */
export function follow(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/**
 * What `key` says of each task, and the tasks of which it says that.
 * @param {"Node" | "Service"} key
 */
export function tasksBy(key) {
  /** @type {Map<string, Task[]>} */
  const by = new Map();
  for (const task of tasks.values()) {
    const id = task[key] ?? "";
    const known = by.get(id);
    if (known) known.push(task);
    else by.set(id, [task]);
  }
  return by;
}

/**
 * How a service is: in words, and how good that is.
 * @param {Service} service
 * @param {Task[]} own its tasks
 * @returns {{up: number, should: number, words: string, tone: string}}
 */
export function state(service, own) {
  const { Completions: completions, Completed: completed = 0, Failed: failed = 0 } = service;
  if (completions !== undefined) {
    // A job has nothing to keep running.
    const words = completions ? `${completed} of ${completions} completed${failed ? `, ${failed} failed` : ""}` : "waits for its time";
    return { up: 0, should: 0, words, tone: failed ? "bad" : completed < completions ? "busy" : completions ? "good" : "quiet" };
  }
  const wanted = own.filter((task) => ["running", "ready"].includes(task.Desired));
  const up = wanted.filter((task) => taskState(task) === "running").length;
  // A global service has as many as there are nodes for it.
  const should = service.Replicas ?? new Set(wanted.map((task) => task.Node)).size;
  const words = should ? `${up} of ${should} run` : service.Replicas === 0 ? "scaled to 0" : "no node takes it";
  if (should && service.RouteFault) return { up, should, words: `${words}, route failing`, tone: "bad" };
  return { up, should, words, tone: up < should ? "bad" : should ? "good" : "quiet" };
}

/**
 * How many tasks of these services run, and how many should.
 * @param {Iterable<Service>} all
 */
export function running(all) {
  const own = tasksBy("Service");
  let [up, should] = [0, 0];
  for (const service of all) {
    const one = state(service, own.get(service.ID) ?? []);
    up += Math.min(one.up, one.should);
    should += one.should;
  }
  return { up, should };
}

/**
 * The state of a task. What a node did before it was lost says nothing.
 * @param {Task} task
 */
export const taskState = (task) => (nodes.get(task.Node ?? "")?.State === "down" ? "lost" : task.State);

/**
 * A task's name.
 * @param {Task} task
 */
export function taskName(task) {
  const service = services.get(task.Service)?.Name ?? task.Service;
  return task.Slot ? `${service}.${task.Slot}` : service;
}

let isWatched = false;

/** Follows the swarm for as long as somebody is in. */
export async function watch() {
  if (isWatched) return;
  isWatched = true;
  for (;;) {
    await api.seen();
    const ending = new AbortController();
    let alive = Date.now();
    const looking = setInterval(() => {
      // A connection may be dead without a word. And nobody looks at a hidden page, while a browser has but six connections for all.
      if (Date.now() - alive > SILENCE_MAX || document.hidden) ending.abort();
    }, 1000);
    try {
      for await (const line of api.lines("/swarmlite/watch?stale=1", ending.signal, () => (alive = Date.now()))) take(line);
    } catch (error) {
      if (error instanceof api.Refused && error.status === 401) {
        isWatched = false;
        return;
      }
      now.trouble = error instanceof api.Refused ? error.message : "";
    } finally {
      clearInterval(looking);
    }
    if (!document.hidden) await new Promise((done) => setTimeout(done, 1000));
  }
}

/** @param {any} line */
function take(line) {
  if (line.All) for (const known of [nodes, services, tasks]) known.clear();
  for (const node of line.Nodes ?? []) nodes.set(node.ID, node);
  for (const service of line.Services ?? []) services.set(service.ID, service);
  for (const task of line.Tasks ?? []) tasks.set(task.ID, task);
  for (const id of line.Gone ?? []) for (const known of [nodes, services, tasks]) known.delete(id);
  Object.assign(now, {
    leader: line.Leader,
    managersMayFail: line.ManagersMayFail,
    unreachable: line.Unreachable ?? [],
    heard: Date.now(),
  });
  const kinds = [...(line.Kinds ?? [])];
  for (const kind of ["Nodes", "Services", "Tasks", "Gone"]) if (line[kind]?.length) kinds.push(kind);
  for (const listener of listeners) listener(kinds);
}

// @ts-check
// The swarm at a glance.

import { element, fill, heard, list, search } from "./dom.js";
import * as swarm from "./swarm.js";
import { count, hue, order, size, time, tone } from "./words.js";

/** Troubles that are told at once. */
const TROUBLES = 5;
/** So many cards are too many to read the name of each task. */
const DENSE_NODES = 40;
const DENSE_TASKS = 600;
/** Where tasks wait that no node has. */
const NOWHERE = { ID: "", Name: "", Role: "", State: "", Availability: "", NanoCPUs: 0, MemoryBytes: 0, FreeNanoCPUs: 0, FreeMemoryBytes: 0 };

/**
 * A task as a small block; among many its name is in its title alone.
 * @param {swarm.Task} task
 * @param {boolean} dense
 */
function block(task, dense) {
  const [name, state] = [swarm.taskName(task), swarm.taskState(task)];
  const how = tone(state);
  const title = `${name}: ${state}${task.Error ? ` (${task.Error})` : ""}`;
  const service = swarm.services.get(task.Service)?.Name ?? "";
  const words = [how === "bad" ? `! ${name}` : name, how !== "good" && heard(` ${state}`)];
  return element(`span.task.${how}`, { title, hue: hue(service) }, dense ? [] : words);
}

/**
 * @param {string} what
 * @param {number} free
 * @param {number} has
 * @param {(amount: number) => string} words
 */
function meter(what, free, has, words) {
  const used = has > 0 ? Math.min(1, Math.max(0, 1 - free / has)) : 0;
  const bar = element(`div.meter${used > 0.9 ? ".full" : ""}`, {}, element("i", { width: `${Math.round(used * 100)}%` }));
  return [element("span", {}, what), bar, element("span", {}, `${words(Math.max(0, free))} free`)];
}

/**
 * How a node is, and whether that is well.
 * @param {swarm.SwarmNode} node
 * @returns {[string, string]} words, and their tone
 */
export function nodeState(node) {
  const isLost = node.State === "down" || swarm.now.unreachable.includes(node.ID);
  const words = [node.ID === swarm.now.leader && !isLost ? "leader" : node.Role];
  if (node.State !== "ready") words.push(node.State);
  else if (isLost) words.push("does not answer");
  if (node.Availability !== "active") words.push(node.Availability === "drain" ? "drained" : "takes no new tasks");
  return [words.join(" · "), isLost ? "bad" : "quiet"];
}

/**
 * Whether a node should have had a newer certificate by now.
 * @param {swarm.SwarmNode} node
 */
export const hasOldCertificate = (node) => (node.CertificateIsOld ?? Infinity) < Date.now();

/**
 * @param {swarm.SwarmNode} node
 * @param {swarm.Task[]} tasks
 * @param {boolean} dense
 */
function card(node, tasks, dense) {
  const [words, how] = nodeState(node);
  const meters = [
    ...meter("CPU", node.FreeNanoCPUs, node.NanoCPUs, (amount) => String(Math.round(amount / 1e8) / 10)),
    ...meter("Memory", node.FreeMemoryBytes, node.MemoryBytes, size),
  ];
  return element(
    `li.card${how === "bad" ? ".bad" : node.Availability === "active" ? "" : ".away"}`,
    {},
    element("h3", {}, element("a", { href: `#/node/${node.ID}` }, node.Name || node.ID)),
    element(`p.${how}`, {}, `${words} · ${count(tasks.length, "task")}`),
    !dense && element("div.meters", {}, meters),
    element("div.tasks", { "aria-hidden": dense && "true" }, tasks.map((task) => block(task, dense))),
  );
}

/** @param {swarm.Task[]} tasks */
const waiting = (tasks) =>
  element("li.card.bad", {}, element("h3", {}, "No place yet"), element("p.quiet", {}, `${count(tasks.length, "task waits", "tasks wait")} for a node`),
    element("div.tasks", {}, tasks.slice(0, 200).map((task) => block(task, false))));

/** What is to be known before anything else. */
function health() {
  if (!swarm.now.heard) return [element("span.quiet", {}, swarm.now.trouble || "Waiting for the manager …")];
  const nodes = [...swarm.nodes.values()];
  const managers = count(nodes.filter((node) => node.Role === "manager").length, "manager");
  const down = nodes.filter((node) => node.State === "down").length;
  const { up, should } = swarm.running(swarm.services.values());
  const may = swarm.now.managersMayFail;
  const quorum =
    may === null
      ? element("strong.bad", {}, "Too few managers answer: what runs goes on, and nothing can be changed.")
      : element(`span${may ? "" : ".busy"}`, {}, `${managers}: you can lose ${may || "none"}${may ? " more" : ""}.`);
  return [quorum, element(`span${up < should ? ".busy" : ""}`, {}, ` ${up} of ${count(should, "task")} run.`),
    down > 0 && element("span.bad", {}, ` ${count(down, "node is", "nodes are")} down.`)];
}

/** Nodes and services that are not as they should be, the worst first. */
function troubles() {
  const own = swarm.tasksBy("Service");
  const found = [];
  for (const service of swarm.services.values()) {
    const tasks = own.get(service.ID) ?? [];
    const { up, should, words, tone } = swarm.state(service, tasks);
    const stopped = service.Update?.includes("paused");
    if (tone !== "bad" && !stopped) continue;
    const failures = Math.max(0, ...tasks.map((task) => task.Failures ?? 0));
    const reason = tasks.find((task) => task.Error)?.Error ?? service.RouteFault ?? (failures > 0 && `it has failed ${count(failures, "time")} in a row`);
    const text = `${words}${stopped ? ", and its update has stopped" : ""}${reason ? `: ${reason}` : ""}`;
    found.push({ name: service.Name, page: `#/service/${service.ID}`, missing: should - up, text });
  }
  for (const node of swarm.nodes.values()) {
    if (!hasOldCertificate(node)) continue;
    const ended = (node.CertificateEnds ?? 0) <= Date.now();
    const text = `its certificate ${ended ? "has ended" : "ends"} ${time(node.CertificateEnds ?? 0)}, and it could not get a new one: its log says why`;
    found.push({ name: node.Name, page: `#/node/${node.ID}`, missing: 0, text });
  }
  return found.sort((a, b) => b.missing - a.missing);
}

/**
 * Tells of the worst of them.
 * @param {HTMLElement} notice
 * @param {HTMLElement} lines
 */
function warn(notice, lines) {
  const all = troubles();
  const more = all.length - TROUBLES;
  const told = all.slice(0, TROUBLES);
  if (more > 0) told.push({ name: `and ${more} more`, page: "#/services", missing: 0, text: "" });
  notice.hidden = !all.length;
  // Words change all the time, and links stay: somebody may be clicking on one.
  list(lines, told, ({ page }) => page, () => "", ({ page }) =>
    element("li", {}, element("a", { href: page }), element("span")));
  told.forEach(({ name, text }, at) => {
    const [link, words] = lines.children[at].children;
    link.textContent = name;
    words.textContent = text && `: ${text}`;
  });
}

/** @param {HTMLElement} main */
export function board(main) {
  const sentence = element("p");
  const lines = element("ul");
  const notice = element("div.notice", { hidden: true }, lines);
  const cards = element("ul.board", { "aria-label": "Nodes and their tasks" });
  const look = search("Find a node or a service", () => draw());
  fill(main, element("div.top", {}, element("div", {}, element("h1", {}, "The swarm"), sentence), look), notice, cards);

  function draw() {
    fill(sentence, ...health());
    warn(notice, lines);
    if (!swarm.now.heard) return;

    const wanted = look.value.trim().toLowerCase();
    const by = swarm.tasksBy("Node");
    /** @param {swarm.Task} task */
    const isMeant = (task) => swarm.taskName(task).toLowerCase().includes(wanted);
    const shown = [...swarm.nodes.values()]
      .map((node) => {
        const tasks = by.get(node.ID) ?? [];
        const all = !wanted || node.Name.toLowerCase().includes(wanted);
        return { node, tasks: all ? tasks : tasks.filter(isMeant), all };
      })
      .filter(({ tasks, all }) => all || tasks.length)
      .sort((a, b) => rank(a.node) - rank(b.node) || order(a.node.Name, b.node.Name));
    const dense = shown.length > DENSE_NODES || swarm.tasks.size > DENSE_TASKS;
    cards.classList.toggle("dense", dense);
    for (const { tasks } of shown) tasks.sort((a, b) => Number(a.Service > b.Service) - Number(a.Service < b.Service) || (a.Slot ?? 0) - (b.Slot ?? 0));
    const placeless = (by.get("") ?? []).filter((task) => !wanted || isMeant(task));
    list(
      cards,
      placeless.length ? [{ node: NOWHERE, tasks: placeless, all: true }, ...shown] : shown,
      ({ node }) => node.ID,
      ({ node, tasks }) => JSON.stringify([dense, node, nodeState(node), tasks.map((task) => [task.ID, task.State, task.Error])]),
      ({ node, tasks }) => (node.ID ? card(node, tasks, dense) : waiting(tasks)),
      "No node and no service is called that.",
    );
  }
  draw();
  return swarm.follow(draw);
}

/**
 * Those first that somebody should look at, and then managers.
 * @param {swarm.SwarmNode} node
 */
const rank = (node) => (node.State === "down" ? 0 : node.Role === "manager" ? 1 : 2);

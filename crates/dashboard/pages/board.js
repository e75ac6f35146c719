// @ts-check
// The overview page: swarm health, current problems, usage, and a card for each node.

import { alertPage, currentProblems, subscribeToAlerts } from "./alerts.js";
import { element, fill, screenReaderText, list, patch, search, withCode } from "./dom.js";
import { historySection } from "./history.js";
import { NO_STATS, RESOURCES, meter, tiles, watchStats } from "./stats.js";
import * as swarm from "./swarm.js";
import { plural, hue, compareNames, taskTone } from "./words.js";

/** The maximum number of problems listed. */
const MAX_PROBLEMS = 5;
/** With more nodes or tasks than these limits, the overview switches to a dense layout without task names. */
const DENSE_NODES = 40;
const DENSE_TASKS = 600;
/** A placeholder node for unassigned tasks. */
const UNASSIGNED = { ID: "", Name: "", Role: "", State: "", Availability: "", NanoCPUs: 0, MemoryBytes: 0, FreeNanoCPUs: 0, FreeMemoryBytes: 0 };

/**
 * Returns a task's state. A running task of a service that is down must not look healthy.
 * @param {swarm.Task} task
 */
function shownState(task) {
  const state = swarm.taskState(task);
  return state === "running" && swarm.isDown(task.Service) ? "running, but the service is down" : state;
}

/**
 * Renders a task as a small block. In the dense layout, its name appears only in the tooltip.
 * @param {swarm.Task} task
 * @param {boolean} dense
 */
function taskBlock(task, dense) {
  const [name, state] = [swarm.taskName(task), shownState(task)];
  const toneClass = taskTone(state);
  const title = `${name}: ${state}${task.Error ? ` (${withCode(task.Error).textContent})` : ""}`;
  const service = swarm.services.get(task.Service)?.Name ?? "";
  const label = [toneClass === "bad" ? `! ${name}` : name, toneClass !== "good" && screenReaderText(` ${state}`)];
  return element(`span.task.${toneClass}`, { title, hue: hue(service) }, dense ? [] : label);
}

/**
 * Describes a node's role, state and availability.
 * @param {swarm.SwarmNode} node
 * @returns {[string, string]} the text and its CSS class
 */
export function nodeState(node) {
  const isLost = node.State === "down" || swarm.status.unreachable.includes(node.ID);
  const labels = [node.ID === swarm.status.leader && !isLost ? "leader" : node.Role];
  if (node.State !== "ready") labels.push(node.State);
  else if (isLost) labels.push("unreachable");
  if (node.Availability !== "active") labels.push(node.Availability === "drain" ? "drained" : "paused");
  return [labels.join(" · "), isLost ? "bad" : "quiet"];
}

/**
 * @param {swarm.SwarmNode} node
 * @param {swarm.Task[]} tasks
 * @param {boolean} dense
 * @param {import("./stats.js").Usage | undefined} usage
 */
function nodeCard(node, tasks, dense, usage) {
  const [label, toneClass] = nodeState(node);
  const meters = () => RESOURCES.flatMap(({ label, key, format }) => [
    element("span", {}, label),
    meter(usage?.[key], swarm.reserved(node)[key], node[key], format),
    element("span", {}, usage && node[key] ? `${Math.round((100 * usage[key]) / node[key])}%` : "–"),
  ]);
  return element(
    `li.card${toneClass === "bad" ? ".bad" : node.Availability === "active" ? "" : ".away"}`,
    {},
    element("h3", {}, element("a", { href: `#/node/${node.ID}` }, node.Name || node.ID)),
    element(`p.${toneClass}`, {}, `${label} · ${plural(tasks.length, "task")}`),
    !dense && element("div.meters", {}, meters()),
    element("div.tasks", { "aria-hidden": dense && "true" }, tasks.map((task) => taskBlock(task, dense))),
  );
}

/** @param {swarm.Task[]} tasks */
const pendingCard = (tasks) =>
  element("li.card.bad", {}, element("h3", {}, "Pending tasks"), element("p.quiet", {}, `${plural(tasks.length, "task")} waiting for a node`),
    element("div.tasks", {}, tasks.slice(0, 200).map((task) => taskBlock(task, false))));

/** Renders the summary line: quorum, running tasks, unhealthy services and down nodes. */
export function healthSummary() {
  if (!swarm.status.lastUpdate) return [element("span.quiet", {}, withCode(swarm.status.error || "Waiting for the manager…"))];
  const nodes = [...swarm.nodes.values()];
  const managers = plural(nodes.filter((node) => node.Role === "manager").length, "manager");
  const down = nodes.filter((node) => node.State === "down").length;
  const { running, desired } = swarm.taskCounts(swarm.services.values());
  const tolerance = swarm.status.managersMayFail;
  const quorum =
    tolerance === null
      ? element("strong.bad", {}, "Quorum lost: this stops no task, but no changes are possible.")
      : element(`span${tolerance ? "" : ".busy"}`, {},
        `${managers}: ${tolerance || "none"} can fail without losing quorum.`);
  return [quorum, element(`span${running < desired ? ".busy" : ""}`, {}, ` ${swarm.describeCounts({ running, desired })}.`),
    ...swarm.unhealthyCounts([...swarm.services.values()]).map(({ label, tone }) => element(`span.${tone}`, {}, ` ${label}.`)),
    down > 0 && element("span.bad", {}, ` ${plural(down, "node is", "nodes are")} down.`)];
}

/**
 * Lists the most urgent problems. They all come from the manager, so that the list agrees with `swarmlite alert ls`.
 * @param {HTMLElement} notice
 * @param {HTMLElement} lines
 */
function drawProblems(notice, lines) {
  const { alerts, omitted, error } = currentProblems();
  const visible = alerts.slice(0, MAX_PROBLEMS).map((alert) =>
    ({ name: alert.Subject || "Swarm", page: alertPage(alert), text: `${alert.Message}${alert.State === "pending" ? " (pending)" : ""}` }));
  const more = alerts.length - visible.length + omitted;
  if (more > 0) visible.push({ name: `and ${plural(more, "more alert")}`, page: "#/alerts", text: "" });
  if (error) visible.push({ name: "Problems unknown", page: "#/alerts", text: error });
  notice.classList.toggle("mild", !error && alerts.every((alert) => alert.State === "pending"));
  notice.hidden = !visible.length;
  // Update the text in place. Replacing a link could swallow a click on it.
  list(lines, visible.entries(), ([at, { page }]) => `${at} ${page}`, () => "", ([, { page }]) =>
    element("li", {}, element("a", { href: page }), element("span")));
  visible.forEach(({ name, text }, at) => {
    const [link, detail] = lines.children[at].children;
    link.textContent = name;
    fill(detail, withCode(text && `: ${text}`));
  });
}

/** @param {HTMLElement} main */
export function board(main) {
  const summary = element("p");
  const lines = element("ul");
  const notice = element("div.notice", { hidden: true }, lines);
  const cards = element("ul.board", { "aria-label": "Nodes and their tasks" });
  const searchField = search("Search nodes, services", () => draw());
  const figures = element("div.tiles");
  const key = element("div.legend", {}, element("span.primary", {}, "Used"), element("span.tick", {}, "Reserved"));
  const history = historySection([element("div.heading", {}, element("h2", {}, "Nodes"), key, searchField), cards]);
  fill(main, element("div.top", {}, element("div", {}, element("h1", {}, "Swarm overview"), summary)), notice, figures, history.view);
  let stats = NO_STATS;

  function draw() {
    fill(summary, ...healthSummary());
    drawProblems(notice, lines);
    if (!swarm.status.lastUpdate) return;

    const query = searchField.value.trim().toLowerCase();
    const tasksByNode = swarm.tasksBy("Node");
    /** @param {swarm.Task} task */
    const matches = (task) => swarm.taskName(task).toLowerCase().includes(query);
    const visible = [...swarm.nodes.values()]
      .map((node) => {
        const tasks = tasksByNode.get(node.ID) ?? [];
        const all = !query || node.Name.toLowerCase().includes(query);
        return { node, tasks: all ? tasks : tasks.filter(matches), all };
      })
      .filter(({ tasks, all }) => all || tasks.length)
      .sort((a, b) => rank(a.node) - rank(b.node) || compareNames(a.node.Name, b.node.Name));
    const dense = visible.length > DENSE_NODES || swarm.tasks.size > DENSE_TASKS;
    cards.classList.toggle("dense", dense);
    for (const { tasks } of visible) tasks.sort((a, b) => Number(a.Service > b.Service) - Number(a.Service < b.Service) || (a.Slot ?? 0) - (b.Slot ?? 0));
    const unassigned = (tasksByNode.get("") ?? []).filter((task) => !swarm.isInactive(task.Service) && matches(task));
    /** @param {swarm.SwarmNode} node */
    const usage = (node) => (dense ? undefined : stats.nodes.get(node.ID)?.Usage);
    list(
      cards,
      unassigned.length ? [{ node: UNASSIGNED, tasks: unassigned, all: true }, ...visible] : visible,
      ({ node }) => node.ID,
      ({ node, tasks }) => JSON.stringify([dense, node, usage(node), nodeState(node), tasks.map((task) => [task.ID, shownState(task), task.Error])]),
      ({ node, tasks }) => (node.ID ? nodeCard(node, tasks, dense, usage(node)) : pendingCard(tasks)),
      "No matching nodes or services.",
    );
  }
  draw();
  const unsubscribe = swarm.subscribe(draw);
  const stopStats = watchStats((found) => {
    stats = found;
    patch(figures, ...tiles(stats.swarm));
    draw();
  });
  const stopAlerts = subscribeToAlerts(() => drawProblems(notice, lines));
  return () => {
    unsubscribe();
    history.stop();
    stopStats();
    stopAlerts();
  };
}

/**
 * The sort key for cards: down nodes first, then managers, then workers.
 * @param {swarm.SwarmNode} node
 */
const rank = (node) => (node.State === "down" ? 0 : node.Role === "manager" ? 1 : 2);

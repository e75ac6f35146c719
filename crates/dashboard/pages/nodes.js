// @ts-check
// The node list and the node page: resources, tasks and failure simulation.

import { may } from "./access.js";
import * as api from "./api.js";
import { nodeState } from "./board.js";
import { detailPage } from "./detail.js";
import { element, fill, list, row, search, table, withCode } from "./dom.js";
import { historySection } from "./history.js";
import { pairEditor } from "./pairs.js";
import { previewChange, showCustomForm, showError, simulateFailure } from "./plan.js";
import { NO_STATS, RESOURCES, meter, watchStats } from "./stats.js";
import * as swarm from "./swarm.js";
import { volumesSection } from "./volumes.js";
import { plural, withoutDigest, compareNames, formatBytes, formatTime, taskTone, formatShortTime } from "./words.js";

/** The watch stream omits a node's labels and other details. */
const DETAILS_INTERVAL_MS = 2000;

/**
 * Renders the used and reserved amounts of a node's CPU, memory and disk.
 * @param {swarm.SwarmNode} node
 * @param {import("./stats.js").Load | undefined} load
 */
function capacityCells(node, load) {
  /** @type {(...amounts: Parameters<typeof meter>) => import("./dom.js").Child[]} */
  const cell = (used, reserved, total, format) => [
    `${used === undefined ? "–" : format(used)} of ${format(total)} used`,
    meter(used, reserved, total, format),
    reserved > 0 && element("small.quiet", {}, `${format(reserved)} reserved`),
  ];
  return [
    ...RESOURCES.map(({ key, format }) => cell(load?.Usage?.[key], swarm.reserved(node)[key], node[key], format)),
    load?.DiskTotalBytes ? cell(load.DiskUsedBytes, 0, load.DiskTotalBytes, formatBytes) : "–",
  ];
}

/** @param {HTMLElement} main */
export function nodes(main) {
  const searchField = search("Search nodes", () => draw());
  const [nodeTable, body] = table("Nodes", "Node", "State", "Tasks", "CPU", "Memory", "Disk");
  let stats = NO_STATS;
  fill(main, element("div.top", {}, element("h1", {}, "Nodes"), searchField), nodeTable);

  function draw() {
    const query = searchField.value.trim().toLowerCase();
    const tasksByNode = swarm.tasksBy("Node");
    const found = [...swarm.nodes.values()]
      .filter((node) => node.Name.toLowerCase().includes(query))
      .sort((a, b) => compareNames(a.Role, b.Role) || compareNames(a.Name, b.Name));
    /** @param {swarm.SwarmNode} node */
    const tasks = (node) => tasksByNode.get(node.ID)?.length ?? 0;
    list(body, found, (node) => node.ID, (node) => JSON.stringify([node, nodeState(node), tasks(node), stats.nodes.get(node.ID)]), (node) =>
      row(
        element("a", { href: `#/node/${node.ID}` }, node.Name),
        element(`span.badge.${nodeState(node)[1]}`, {}, nodeState(node)[0]),
        tasks(node),
        ...capacityCells(node, stats.nodes.get(node.ID)),
      ), swarm.status.lastUpdate ? "No matching nodes." : "…");
  }
  draw();
  const unsubscribe = swarm.subscribe(draw);
  const stopStats = watchStats((found) => {
    stats = found;
    draw();
  });
  return () => {
    unsubscribe();
    stopStats();
  };
}

/**
 * @param {HTMLElement} main
 * @param {string} id
 */
export function node(main, id) {
  const [tasks, body] = table("Tasks on this node", "Task", "State", "Since", "Image");
  const volumes = volumesSection(id);
  const history = historySection([element("h2", {}, "Tasks"), tasks, volumes.view], "node", id);
  const page = detailPage(main, history.view);
  const stopStats = watchStats((stats) => page.usage(stats.nodes.get(id)));

  function draw() {
    const summary = swarm.nodes.get(id);
    if (!summary) return page.notFound("node", id);
    const [label, toneClass] = nodeState(summary);
    const state = element(`span.${toneClass}`, {}, label, summary.DownSince ? ` since ${formatShortTime(summary.DownSince)}` : "", summary.Message && withCode(`: ${summary.Message}`));
    page.head(summary.Name, [state], JSON.stringify([summary.Role, summary.Availability, summary.State]), () => (may("administer") ? actions(summary) : []));
    const nodeTasks = [...swarm.tasks.values()].filter((task) => task.Node === id).sort((a, b) => compareNames(swarm.taskName(a), swarm.taskName(b)));
    list(body, nodeTasks, (task) => task.ID, (task) => JSON.stringify([task, swarm.taskState(task)]), (task) => {
      const taskState = swarm.taskState(task);
      return row(
        element("a", { href: `#/service/${task.Service}` }, swarm.taskName(task)),
        [element(`span.badge.${taskTone(taskState)}`, {}, taskState), task.Error && element(taskState === "stopped" ? "div.quiet" : "div.bad", {}, withCode(task.Error))],
        formatShortTime(summary.DownSince ?? task.Since),
        element("span.mono", {}, withoutDigest(task.Image ?? swarm.services.get(task.Service)?.Image ?? "")),
      );
    }, "No tasks on this node.");
  }

  const stopDetails = api.poll(`/nodes/${id}?stale=1`, DETAILS_INTERVAL_MS, (found) => {
    const { Description: description, Spec, Status } = found;
    /** @param {Record<string, string> | undefined} labels */
    const labels = (labels) => Object.entries(labels ?? {}).map(([name, value]) => `${name}=${value}`).join(", ");
    page.details([
      ["Address", Status.Addr],
      ["Platform", `${description.Platform.OS}, ${description.Platform.Architecture}, ${plural(description.Resources.NanoCPUs / 1e9, "CPU")}, ${formatBytes(description.Resources.MemoryBytes)}`],
      ["Engine", description.Engine.EngineVersion],
      ["Labels", labels(Spec.Labels)],
      ["Joined", formatTime(found.CreatedAt)],
      ["Certificate", certificate(swarm.nodes.get(id))],
    ]);
  });
  draw();
  const unsubscribe = swarm.subscribe(draw);
  return () => {
    stopDetails();
    volumes.stop();
    history.stop();
    stopStats();
    unsubscribe();
  };
}

/** @param {swarm.SwarmNode | undefined} summary */
const certificate = (summary) =>
  summary?.CertificateEnds && element(`span${(summary.CertificateIsOld ?? Infinity) < Date.now() ? ".bad" : ""}`, {}, `valid until ${formatTime(summary.CertificateEnds)}`);

/** @param {swarm.SwarmNode} summary */
async function editLabels({ ID: id, Name: name }) {
  const title = `Edit the labels of ${name}`;
  const original = await api.get(`/nodes/${id}`).then((found) => found.Spec.Labels ?? {}, (error) => showError(title, error));
  if (!original) return;
  const editor = pairEditor("Labels", "label", Object.entries(original));

  async function updateRequest() {
    const pairs = editor.read();
    // Read the node again, because a change of its status also changes its version.
    const { Spec: spec, Version: version } = await api.get(`/nodes/${id}`);
    if (JSON.stringify(spec.Labels ?? {}) !== JSON.stringify(original)) {
      throw new Error(`Another client changed the labels of ${name}. Cancel the form and open it again.`);
    }
    return { method: "POST", path: `/nodes/${id}/update?version=${version.Index}`, body: { ...spec, Labels: Object.fromEntries(pairs) } };
  }
  showCustomForm(title, [editor.view], (back) => previewChange(`Update ${name}`, updateRequest(), { back }));
}

/** @param {swarm.SwarmNode} summary */
function actions(summary) {
  const { ID: id, Name: name } = summary;
  /** @param {Record<string, string>} change */
  const updateRequest = async (change) => {
    const found = await api.get(`/nodes/${id}`);
    return { method: "POST", path: `/nodes/${id}/update?version=${found.Version.Index}`, body: { ...found.Spec, ...change } };
  };
  /**
   * @param {string} label
   * @param {string} title
   * @param {Record<string, string>} change
   */
  const button = (label, title, change) => element("button", { click: () => previewChange(title, updateRequest(change)) }, label);
  const demoteRequest = async () => {
    const [request, info] = await Promise.all([updateRequest({ Role: "worker" }), api.get("/info")]);
    const warning = `${name} serves this dashboard, which stops working when it is a worker. Open the dashboard of another manager then.`;
    return { ...request, notes: info.Swarm.NodeID === id ? [warning] : [] };
  };
  const remove = () =>
    previewChange(`Remove ${name}`, { method: "DELETE", path: `/nodes/${id}` }, { done: () => (location.hash = "#/nodes") });
  return [
    element("button", { click: () => simulateFailure(summary) }, "Simulate failure"),
    element("button", { click: () => editLabels(summary) }, "Edit labels"),
    summary.Availability !== "drain" && button("Drain", `Drain ${name}`, { Availability: "drain" }),
    summary.Availability !== "active" && button("Activate", `Activate ${name}`, { Availability: "active" }),
    summary.Role === "worker"
      ? button("Promote", `Promote ${name} to manager`, { Role: "manager" })
      : element("button", { click: () => previewChange(`Demote ${name} to worker`, demoteRequest()) }, "Demote"),
    summary.State === "down" && element("button.danger", { click: remove }, "Remove"),
  ];
}

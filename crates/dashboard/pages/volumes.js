// @ts-check
// The volumes page: where each volume's data is, the state of its backups, and the progress of any move, backup or
// restore.

import { may } from "./access.js";
import * as api from "./api.js";
import { element, fill, list, row, table, withCode } from "./dom.js";
import { retiredSection } from "./retired.js";
import * as swarm from "./swarm.js";
import { compareNames, formatBytes, formatDuration, formatShortTime } from "./words.js";

/** @typedef {{ID: string, Hostname: string, State: string}} VolumeNode */
/** @typedef {{Node: VolumeNode, Name: string, Size: number | null, Directory?: string, UsedUntil?: string, UniqueWrites?: boolean}} Copy */
/** @typedef {{Health: string, NextAt: string | null, DueAt?: string, Error?: string, Last: {Time: string} | null}} Backup */
/** @typedef {{Health: string, State?: string, Error?: string, Last: {Time: string, Duration: number, Check: string, Backup: {Size: number | null}} | null}} Drill */
/** @typedef {{ID: string, Kind: string, Phase: string, Target: VolumeNode | null, DoneBytes: number | null, TotalBytes: number | null, HoldsTasks: boolean, Outcome: string, Error?: string, Missing?: string[], StateError?: string, LastFailure: {Error: string} | null}} Operation */
/** @typedef {{Name: string, Services: string[], Copies: Copy[], StaleCopies: Copy[], Originals?: Copy[], Anonymous?: {Service: string, Path: string}, Backup: Backup, Drill?: Drill, Operation: Operation | null, RecentOperations: Operation[]}} Volume */

/** The page polls at this interval, because the watch stream omits operation progress and overdue backups. */
const PAGE_INTERVAL_MS = 2000;
/** Sizes are requested rarely, because the nodes must scan their volumes. */
const SIZE_INTERVAL_MS = 60_000;

/**
 * Requests the volumes now, and again after each interval while the page is visible. Returns a function that stops the
 * polling.
 * @param {string} query
 * @param {number} intervalMs
 * @param {(volumes: Volume[]) => void} onVolumes
 * @param {(error: Error) => void} [onError] without it, errors are ignored
 */
const poll = (query, intervalMs, onVolumes, onError) => api.poll(`/swarmlite/volumes${query}${query ? "&" : "?"}stale=1`, intervalMs, onVolumes, onError);

/** @param {VolumeNode} node */
const nodeLink = (node) => [
  node.State === "removed" ? node.Hostname : element("a", { href: `#/node/${node.ID}` }, node.Hostname),
  node.State !== "ready" && element("span.bad", {}, ` (${node.State})`),
];

/** @param {string} name */
function serviceLink(name) {
  const service = [...swarm.services.values()].find(({ Name }) => Name === name);
  return element("div", {}, service ? element("a", { href: `#/service/${service.ID}` }, name) : name);
}

/** @param {Backup} backup */
function backupCell({ Health: health, Last: last, NextAt: next, DueAt: due, Error: error }) {
  const lastText = last && `${formatDuration(Date.parse(last.Time), Date.now())} ago`;
  const problem = health === "failed" ? `failed: ${error}` : health === "overdue" && `overdue${due ? ` since ${formatShortTime(due)}` : ""}`;
  return [
    problem ? element("div.bad", {}, withCode(problem)) : element(lastText ? "div.good" : "div.quiet", {}, lastText ?? "never"),
    problem && lastText && element("div.quiet", {}, `last success ${lastText}`),
    element("div.quiet", {}, next ? `next: ${formatShortTime(next)}` : "not scheduled"),
  ];
}

/** @param {Copy} copy */
function staleFacts({ UsedUntil: until, UniqueWrites: isUnique }) {
  if (!until) return element("div.quiet", {}, "may have writes that exist nowhere else");
  const writes = isUnique ? "has writes that exist nowhere else" : "has no writes of its own";
  return element(isUnique ? "div.bad" : "div.quiet", {}, `last used ${formatDuration(Date.parse(until), Date.now())} ago, ${writes}`);
}

/** @param {Drill | undefined} drill */
function drillCell(drill) {
  if (!drill) return element("div.quiet", {}, "never");
  const { Health: health, State: state, Error: error, Last: last } = drill;
  const lastText = last && `${formatDuration(Date.parse(last.Time), Date.now())} ago, took ${formatDuration(0, last.Duration / 1e6)}`;
  const problem = health === "failed" ? `failed: ${error}` : health === "overdue" && "overdue";
  return [
    problem ? element("div.bad", {}, withCode(problem)) : element(lastText ? "div.good" : "div.quiet", {}, lastText ?? "never"),
    problem && lastText && element("div.quiet", {}, `last success ${lastText}`),
    !problem && last?.Check === "start" && element("div.quiet", {}, "only the start was checked"),
    !problem && last?.Backup.Size === 0 && element("div.quiet", {}, "the backup was empty"),
    state && element("div.busy", {}, withCode(state)),
  ];
}

/** @param {Operation} operation */
const operationName = ({ Kind: kind, Target: target }) => `${kind}${target ? ` to ${target.Hostname}` : ""}`;

/**
 * Renders the running operation, or the error of the last one.
 * @param {Volume} volume
 */
function operationCell({ Operation: operation, RecentOperations: [last] }) {
  // The error of a backup has its own column.
  if (!operation) return last?.Outcome === "failed" && last.Kind !== "backup" && element("div.bad", {}, withCode(`${operationName(last)} failed: ${last.Error}`));
  return operationProgress(operation);
}

/** @param {Operation} operation one that has not ended */
export function operationProgress(operation) {
  const { DoneBytes: done, TotalBytes: total, LastFailure: failure } = operation;
  const hasProgress = done !== null && total !== null && total > 0;
  return [
    element("div.busy", {}, `${operationName(operation)}: ${operation.Phase.replace("-", " ")}`),
    hasProgress && element("div.meter", {}, element("i", { width: `${Math.min(100, Math.round((done / total) * 100))}%` })),
    hasProgress && element("div.quiet", {}, `${formatBytes(done)} of ${formatBytes(Math.max(done, total))}`),
    operation.HoldsTasks && element("div.quiet", {}, "tasks are stopped"),
    failure && element("div.bad", {}, withCode(`retrying: ${failure.Error}`)),
  ];
}

/**
 * Creates a section with a table of volumes, which refreshes until `stop` is called.
 * @param {string} [nodeId] selects the volumes that are on this node or moving to it, and hides a section without any
 */
export function volumesSection(nodeId) {
  const [view, body] = table("Volumes", "Volume", "Node", "Size", "Services", "Last backup", "Stale copies", "Operation", "Last restore drill");
  const notice = element("p.notice", { hidden: true });
  const section = element("section", { hidden: Boolean(nodeId) }, nodeId && element("h2", {}, "Volumes"), notice, view);
  /** @param {Volume} volume */
  const isSelected = ({ Copies: copies, StaleCopies: stale, Originals: originals = [], Operation: operation }) =>
    !nodeId || operation?.Target?.ID === nodeId || [...copies, ...stale, ...originals].some((copy) => copy.Node.ID === nodeId);

  /** @type {Volume[] | undefined} */
  let all;
  /** @type {Map<string, number | null>} */
  let sizes = new Map();
  /** @param {Copy} copy */
  const copyKey = (copy) => `${copy.Node.ID}/${copy.Name}`;
  /** @param {Copy} copy */
  const sizeText = (copy) => {
    const size = sizes.get(copyKey(copy));
    return typeof size === "number" && formatBytes(size);
  };
  /** @param {Volume} volume */
  const render = (volume) =>
    row(
      volume.Anonymous ? [element("div", { title: volume.Name }, volume.Name.slice(0, 12)), element("div.quiet", {}, `${volume.Anonymous.Path} of ${volume.Anonymous.Service}`)] : volume.Name,
      [
        ...volume.Copies.map((copy) => element("div", {}, nodeLink(copy.Node), copy.Directory ? ` in ${copy.Directory}` : "")),
        ...(volume.Originals ?? []).map((copy) => element("div.quiet", {}, "original on ", nodeLink(copy.Node), ` in ${copy.Directory ?? copy.Name}`)),
      ],
      volume.Copies.map((copy) => element("div", {}, sizeText(copy) || element("span.quiet", {}, "unknown"))),
      volume.Services.length ? volume.Services.map(serviceLink) : element("span.quiet", {}, "none"),
      backupCell(volume.Backup),
      volume.StaleCopies.map((copy) =>
        element("div", {}, nodeLink(copy.Node), copy.Name !== volume.Name && ` as ${copy.Name}`, sizeText(copy) && `, ${sizeText(copy)}`, staleFacts(copy))),
      operationCell(volume),
      drillCell(volume.Drill),
    );

  function draw() {
    if (!all) return;
    // Detect changes by comparing the rendered HTML, because a row also depends on the current time, the sizes and the
    // services.
    const rows = all.map((volume) => ({ name: volume.Name, node: render(volume) }));
    list(body, rows, ({ name }) => name, ({ node }) => node.outerHTML, ({ node }) => node, "No service has used a named local volume yet.");
  }
  /** @type {(() => void) | undefined} */
  let stopSizes;
  /** @param {Volume[]} found */
  function onSizes(found) {
    sizes = new Map(found.flatMap((volume) => [...volume.Copies, ...volume.StaleCopies]).map((copy) => [copyKey(copy), copy.Size]));
    draw();
  }
  const stopRows = poll("", PAGE_INTERVAL_MS, (found) => {
    all = found.filter(isSelected).sort((a, b) => compareNames(a.Name, b.Name));
    section.hidden = Boolean(nodeId) && !all.length;
    if (all.length) stopSizes ??= poll("?size=1", SIZE_INTERVAL_MS, onSizes);
    notice.hidden = true;
    draw();
  }, (error) => {
    fill(notice, withCode(`Failed to load: ${error.message}`));
    notice.hidden = false;
  });
  const stop = () => {
    stopRows();
    stopSizes?.();
  };
  return { view: section, stop };
}

/** @param {HTMLElement} main */
export function volumes(main) {
  const help = element("p.quiet", {}, "To move, back up, restore or remove a volume, use ", element("code", {}, "swarmlite volume"), ".");
  const sections = [volumesSection(), ...(may("administer") ? [retiredSection()] : [])];
  fill(main, element("h1", {}, "Volumes"), help, ...sections.map(({ view }) => view));
  return () => sections.forEach(({ stop }) => stop());
}

// @ts-check
// Current usage: the types of the usage API, and the tiles and meters that show it.

import * as api from "./api.js";
import { element } from "./dom.js";
import { formatBytes, formatCores, formatLatency, formatNumber, formatPercent } from "./words.js";

/** @typedef {{NanoCPUs: number, MemoryBytes: number}} Resources */
/** @typedef {Resources & {ReceiveRate: number, TransmitRate: number, ReadRate: number, WriteRate: number}} Usage */
/** @typedef {{RequestRate: number, ErrorRate: number, P50?: number, P95?: number, P99?: number}} Traffic */
/** @typedef {{Usage?: Usage, Reserved: Resources, Capacity?: Resources, Limit?: Resources, Traffic?: Traffic, Restarts?: number, DiskUsedBytes?: number, DiskTotalBytes?: number}} Load */
/** @typedef {Load & {ID: string, Routes: {Name: string, Traffic: Traffic}[], Tasks: {ID: string, Usage?: Usage}[]}} ServiceLoad */
/** @typedef {{swarm?: Load, nodes: Map<string, Load>, services: Map<string, ServiceLoad>}} Stats */
/** @typedef {{Time: number, Usage?: Usage, Reserved: Resources, Tasks: number, Traffic?: Traffic}} Point */
/** @typedef {{Time: number, Service: string, Image: string, Rollback: boolean}} Deployment */
/** @typedef {{Step: number, Points: Point[], Deployments: Deployment[]}} History */
/** @typedef {{label: string, key: keyof Resources, format: (amount: number) => string}} Resource */

const INTERVAL_MS = 5000;
/** A meter turns red above this share of its total. */
const FULL_SHARE = 0.9;

/** @type {Stats} */
export const NO_STATS = { nodes: new Map(), services: new Map() };
/** @type {Resource[]} */
export const RESOURCES = [{ label: "CPU", key: "NanoCPUs", format: formatCores }, { label: "Memory", key: "MemoryBytes", format: formatBytes }];

/**
 * Polls the current usage and passes it to `onStats`. Passes `NO_STATS` if a request fails. Returns a function that
 * stops the polling.
 * @param {(stats: Stats) => void} onStats
 * @param {string} [service] a service ID; limits the result to that service, and includes its tasks
 */
export function watchStats(onStats, service) {
  /** @param {any[]} all */
  const byId = (all) => new Map(all.map((item) => [item.ID, item]));
  return api.poll(`/swarmlite/stats?stale=1${service ? `&service=${encodeURIComponent(service)}` : ""}`, INTERVAL_MS,
    (found) => onStats({ swarm: found.Swarm, nodes: byId(found.Nodes), services: byId(found.Services) }), () => onStats(NO_STATS));
}

/**
 * Renders a bar for the used amount, with a tick at the reserved amount.
 * @param {number | undefined} used
 * @param {number} reserved
 * @param {number} total
 * @param {(amount: number) => string} format
 */
export function meter(used, reserved, total, format) {
  /** @param {number} amount */
  const width = (amount) => `${total > 0 ? Math.min(100, Math.round((100 * amount) / total)) : 0}%`;
  const title = `${used === undefined ? "No recent sample" : `${format(used)} used`}${reserved ? `, ${format(reserved)} reserved` : ""}, ${format(total)} in total`;
  return element(`div.meter${(used ?? 0) > total * FULL_SHARE ? ".full" : ""}`, { role: "img", title },
    element("i", { width: width(used ?? 0) }), reserved > 0 && element("b", { width: width(reserved) }));
}

/**
 * Formats the CPU and the memory in use.
 * @param {Usage | undefined} usage
 */
export const usageCells = (usage) => RESOURCES.map(({ key, format }) => element("span.number", {}, usage ? format(usage[key]) : "–"));

/**
 * Returns the share of responses with a 5xx status, or `undefined` if there were no requests.
 * @param {Traffic | undefined} traffic
 */
export const errorShare = (traffic) => (traffic?.RequestRate ? traffic.ErrorRate / traffic.RequestRate : undefined);

/** @param {Traffic | undefined} traffic */
export const trafficCell = (traffic) => traffic && [
  element("span.number", {}, `${formatNumber(traffic.RequestRate)}/s`),
  traffic.ErrorRate > 0 && element("div.bad.number", {}, `${formatPercent(errorShare(traffic))} errors`),
];

/**
 * @param {string} label
 * @param {string} value
 * @param {string} detail
 * @param {import("./dom.js").Child} [bar]
 */
const tile = (label, value, detail, bar) =>
  element("div.panel.tile", {}, element("span", {}, label), element("strong", {}, value), bar, element("span", {}, detail));

/**
 * Renders the main figures of the swarm, a node or a service.
 * @param {Load | undefined} load
 */
export function tiles(load) {
  if (!load) return [];
  const { Traffic: traffic, DiskUsedBytes: diskUsed = 0, DiskTotalBytes: diskTotal = 0 } = load;
  return [
    ...RESOURCES.map(({ label, key, format }) => {
      const [used, reserved, total] = [load.Usage?.[key], load.Reserved[key], (load.Capacity ?? load.Limit)?.[key] ?? 0];
      const bound = total ? `${load.Capacity ? "of" : "limit"} ${format(total)}` : "no limit";
      return tile(`${label} used`, used === undefined ? "–" : format(used), `${bound} · ${reserved ? format(reserved) : "none"} reserved`,
        total > 0 && meter(used, reserved, total, format));
    }),
    diskTotal > 0 && tile("Disk used", formatBytes(diskUsed), `of ${formatBytes(diskTotal)}`, meter(diskUsed, 0, diskTotal, formatBytes)),
    traffic && tile("Requests", `${formatNumber(traffic.RequestRate)}/s`, traffic.P95 === undefined ? "in the last minute" : `95% within ${formatLatency(traffic.P95)}`),
    traffic && tile("Errors", formatPercent(errorShare(traffic)), "5xx in the last minute"),
    load.Restarts !== undefined && tile("Restarts", String(load.Restarts), "in the last 24 hours"),
  ];
}

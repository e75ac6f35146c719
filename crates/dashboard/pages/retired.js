// @ts-check
// The section of the volumes page that lists the data of deleted volumes, and brings it back.

import * as api from "./api.js";
import { element, list, patch, row, table, withCode } from "./dom.js";
import { confirmPlan } from "./plan.js";
import { formatTime } from "./words.js";

/** @typedef {{Name: string, Volume: string, Node: {Hostname: string}, DeletedAt: string, ExpiresAt: string, Unused: boolean}} RetiredVolume */
/** @typedef {{Volumes: RetiredVolume[], Unsearched: {Node: {Hostname: string}, Error: string}[]}} RetiredVolumes */

/** The list is requested rarely, because the manager must query every node. */
const INTERVAL_MS = 30_000;

/**
 * @param {RetiredVolume} retired
 * @param {() => void} done
 */
function undelete({ Name: name, Volume: volume, Node: node, DeletedAt: time, Unused: wasUnused }, done) {
  const notes = [
    `This brings back the data of ${volume} that was deleted from ${node.Hostname} on ${formatTime(time)}.`,
    wasUnused ? "It comes back as a stale copy." : "The linked volumes that were deleted with it come back too. Data that has taken its place becomes a stale copy.",
  ];
  const apply = () => api.call("POST", `/swarmlite/retired-volumes/${encodeURIComponent(name)}/undelete`);
  confirmPlan(`Bring back ${volume}`, async () => ({ notes, apply }), { done });
}

/** Creates the section, which needs an administrator, and refreshes until `stop` is called. */
export function retiredSection() {
  const [rows, body] = table("Retired data", "Name", "Node", "Deleted", "Kept until", "Actions");
  const unsearched = element("div");
  const view = element("section", {}, element("h2", {}, "Retired data"),
    element("p.quiet", {}, "A node keeps the data of a deleted volume until the time shown, unless its disk runs low."), unsearched, rows);
  let stopPolling = () => {};

  /** @param {RetiredVolume} retired */
  const render = (retired) => row(
    [retired.Name, retired.Unused && element("div.quiet", {}, "was not in use")],
    retired.Node.Hostname,
    formatTime(retired.DeletedAt),
    formatTime(retired.ExpiresAt),
    element("button", { click: () => undelete(retired, () => view.isConnected && refresh()) }, "Bring back"),
  );

  /**
   * @param {RetiredVolumes} found
   * @param {string} [emptyText]
   */
  function draw({ Volumes: volumes, Unsearched: nodes }, emptyText = "No retired data was found.") {
    patch(unsearched, ...nodes.map(({ Node: node, Error: error }) => element("p.busy", {}, `Node ${node.Hostname} was not searched: `, withCode(error))));
    list(body, volumes.reverse(), (retired) => retired.Name, JSON.stringify, render, emptyText);
  }

  function refresh() {
    /** @param {string} text */
    const drawEmpty = (text) => draw({ Volumes: [], Unsearched: [] }, text);
    stopPolling();
    drawEmpty("Loading…");
    stopPolling = api.poll("/swarmlite/retired-volumes?stale=1", INTERVAL_MS, draw, (error) => drawEmpty(`Failed to load: ${error.message}`));
  }
  refresh();
  return { view, stop: () => stopPolling() };
}

// @ts-check
// The Backups section of the stack page: the backups in the repository, and "Back up now".

import { may, mayPlanStack } from "./access.js";
import * as api from "./api.js";
import { element, fill, list, patch, row, table, withCode } from "./dom.js";
import { confirmPlan } from "./plan.js";
import { operationProgress } from "./volumes.js";
import { formatBytes, formatTime } from "./words.js";

/** @typedef {import("./volumes.js").Operation} Operation */
/** @typedef {{Backup: {ID: string, Time: string, Size: number | null, Foreign?: boolean}, Volumes: string[], Version: number, Missing?: string[]}} Point */

/** The watch stream omits the progress of operations. */
const INTERVAL_MS = 1000;

/** @param {string[]} [missing] */
const missingLines = (missing = []) => missing.map((text) => element("div.bad", {}, withCode(`Not backed up: ${text}`)));

/** @param {Point} point */
const pointRow = ({ Backup: backup, Volumes: volumes, Version: version, Missing: missing }) => row(
  [element("span.number", {}, formatTime(backup.Time)), backup.Foreign && element("div.quiet", {}, "from another swarm")],
  version || "unknown",
  [volumes.join(", "), ...missingLines(missing)],
  backup.Size === null ? "unknown" : formatBytes(backup.Size),
);

/**
 * Renders a backup's progress or result. An incomplete backup also has the outcome `succeeded`.
 * @param {Operation} operation
 */
function operationLines(operation) {
  const { Outcome: outcome, Error: error, Missing: missing = [], StateError: stateError } = operation;
  if (!outcome) return operationProgress(operation);
  const result = outcome === "succeeded" && missing.length ? "is incomplete" : outcome;
  return [
    element(result === "succeeded" ? "div.good" : "div.bad", {}, `The backup ${result}`, error && withCode(`: ${error}`)),
    ...missingLines(missing),
    stateError && element("div.bad", {}, withCode(`The swarm's state was not backed up: ${stateError}`)),
  ];
}

/**
 * Creates the section. It follows the backups that it has started until `stop` is called.
 * @param {string} stack
 */
export function backupsSection(stack) {
  const name = encodeURIComponent(stack);
  const [points, body] = table("Backups", "Time", "Version", "Data", "Size");
  const results = element("div.backups", { "aria-live": "polite" });
  // A node reads the repository for this list, so it loads only when the user opens it.
  const disclosure = element("details", { hidden: !may("administer"), toggle: loadPoints }, element("summary", {}, "Backups in the repository"), points);
  const button = may("deploy") && mayPlanStack(stack) && element("button", { click: backUp }, "Back up now");
  const view = element("section", { hidden: true }, element("div.heading", {}, element("h2", {}, "Backups"), button), results, disclosure);
  /** @type {(() => void)[]} */
  const stops = [];

  /**
   * @param {Point[]} found oldest first
   * @param {string} [emptyText]
   */
  const drawPoints = (found, emptyText = "This stack has no backups.") =>
    list(body, found.reverse(), (point) => point.Backup.ID, JSON.stringify, pointRow, emptyText);

  function loadPoints() {
    if (!disclosure.hasAttribute("open")) return;
    drawPoints([], "Loading…");
    api.get(`/swarmlite/stacks/${name}/backups?stale=1`).then(drawPoints, (error) => drawPoints([], `Failed to load: ${error.message}`));
  }

  /** @param {Operation} started */
  function follow(started) {
    const lines = element("div", {}, operationLines(started));
    if (!view.isConnected) return lines;
    const stop = api.poll(`/swarmlite/volume-operations/${started.ID}?stale=1`, INTERVAL_MS, (operation) => {
      patch(lines, ...operationLines(operation));
      if (!operation.Outcome) return;
      stop();
      loadPoints();
    }, (error) => fill(lines, element("div.bad", {}, withCode(`Failed to load the backup's progress: ${error.message}`))));
    stops.push(stop);
    return lines;
  }

  function backUp() {
    async function apply() {
      const response = await api.call("POST", `/swarmlite/backup/run?stack=${name}`);
      const { Operations: operations, Missing: missing, WaitsFor: other } = await response.json();
      if (other) throw new api.ApiError(response.status, `No backup was started, because another operation (${other.Kind}) uses the data. Try again when it has ended.`);
      fill(results, ...operations.map(follow), ...missingLines(missing));
    }
    confirmPlan(`Back up ${stack}`, async () => ({ notes: ["This saves the stack's data in the backup repository. Its services may pause while the data is captured."], apply }));
  }

  return {
    view,
    /** @param {boolean} hasData */
    setHasData: (hasData) => (view.hidden = !hasData || !button),
    stop: () => stops.forEach((stop) => stop()),
  };
}

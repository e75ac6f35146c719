// @ts-check
// The canary section of a service's page. It compares the stable and canary versions, and has buttons to promote or
// roll back the canary.

import { may } from "./access.js";
import * as api from "./api.js";
import { element, patch, row, table, withCode } from "./dom.js";
import { previewChange } from "./plan.js";
import * as swarm from "./swarm.js";
import { rollBackService } from "./versions.js";
import { formatLatency, formatPercent, formatShortTime, plural, sentence, withoutDigest } from "./words.js";

/** @typedef {{Image: string, DesiredTasks: number, RunningTasks: number, Requests: number, Errors: number, P50?: number, P95?: number}} Release */
/** @typedef {{State: string, Message: string, Version: number, TrafficPercent: number, PromoteAfter?: string, MinRequests: number, Canary: Release, Stable: Release, Tasks: string[]}} CanaryReport */

const INTERVAL_MS = 2000;

/**
 * @param {string} name
 * @param {Release} release
 * @param {number} percent its share of the traffic
 */
const releaseRow = (name, release, percent) => row(
  element("strong", {}, name),
  element("span.mono", {}, withoutDigest(release.Image)),
  `${release.RunningTasks} of ${release.DesiredTasks}`,
  `${percent}%`,
  release.Requests.toLocaleString(),
  element(release.Errors ? "strong.bad" : "span", {}, formatPercent(release.Requests ? release.Errors / release.Requests : undefined)),
  formatLatency(release.P50),
  formatLatency(release.P95),
);

/**
 * Creates a section that is visible during a canary deployment, and refreshes until `stop` is called.
 * @param {string} id the service's ID
 * @param {(tasks: string[]) => void} onTasks receives the IDs of the canary tasks
 */
export function canarySection(id, onTasks) {
  const [comparison, body] = table("Versions", "Version", "Image", "Tasks", "Traffic", "Requests", "Errors", "p50", "p95");
  const [state, message] = [element("span"), element("div")];
  // The promote and rollback requests include the version of the displayed report. This keeps them from acting on a
  // newer deployment that the user has not seen.
  let version = 0;
  const promote = () => previewChange("Promote the canary", { method: "POST", path: `/swarmlite/services/${id}/promote?version=${version}` });
  const rollBack = () => {
    const path = `/services/${id}/update?version=${version}&rollback=previous`;
    const request = () => api.get(`/services/${id}`).then(({ Spec }) => ({ method: "POST", path, body: Spec }));
    rollBackService(swarm.services.get(id)?.Stack, "Roll back the canary", request, true);
  };
  const promoteButton = element("button.main", { click: promote }, "Promote");
  const view = element("section.panel.canary", { hidden: true },
    element("div.heading", {}, element("h2", {}, "Canary deployment ", state),
      may("plan") && element("div.actions", {}, element("button.danger", { click: rollBack }, "Roll back canary"), promoteButton)),
    message, comparison);

  /** @param {CanaryReport} report */
  function draw(report) {
    view.hidden = report.State === "none";
    onTasks(view.hidden ? [] : report.Tasks);
    if (view.hidden) return;
    version = report.Version;
    promoteButton.toggleAttribute("disabled", !["waiting", "analyzing"].includes(report.State));
    patch(state, element(`span.badge.${report.State === "paused" ? "bad" : "busy"}`, {}, report.State));
    patch(message, element("p", {}, withCode(sentence(report.Message.replace(/^canary: /, "")))), report.PromoteAfter &&
      element("p.quiet", {}, `Automatic promotion at ${formatShortTime(report.PromoteAfter)} at the earliest, ` +
        `after ${plural(report.MinRequests, "request")} to each version, if the canary passes the analysis.`));
    patch(body, releaseRow("Stable", report.Stable, 100 - report.TrafficPercent), releaseRow("Canary", report.Canary, report.TrafficPercent));
  }
  const stop = api.poll(`/swarmlite/services/${id}/canary?stale=1`, INTERVAL_MS, draw, (error) =>
    patch(message, element("p.bad", {}, withCode(`These figures are out of date: ${error.message}`))));
  return { view, stop };
}

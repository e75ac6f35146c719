// @ts-check
// The Versions section of the stack page: the recorded versions, their differences, and rollback to any of them.

import * as api from "./api.js";
import { planStackOperation } from "./deploy.js";
import { element, fill, list, withCode } from "./dom.js";
import { confirmPlan, showCustomForm } from "./plan.js";
import { formatTime, plural } from "./words.js";

/** @typedef {{Version: number, CreatedAt: string | null, User: string, Summary: string, Previous: number | null, Changes: string[], Outcome?: string, Cause?: string, Commit?: string}} StackVersion */

/** The watch stream omits a stack's history. */
const INTERVAL_MS = 5000;

/** @type {Record<string, string>} the CSS class for each outcome of a deployment */
const OUTCOME_TONES = { "in-progress": "busy", succeeded: "good", failed: "bad", "rolling-back": "busy", "rolled-back": "bad", superseded: "quiet" };

/** @param {string} commit a Git hash, which may end with `-dirty` */
const shortCommit = (commit) => commit.replace(/^([0-9a-f]{12})[0-9a-f]+/, "$1");

/**
 * @param {string} stack
 * @param {number | null} version the default is the previous good one
 * @param {() => void} done
 */
export function rollBackStack(stack, version, done) {
  const title = `Roll back ${stack} to ${version === null ? "its previous good version" : `version ${version}`}`;
  const force = /** @type {HTMLInputElement} */ (element("input", { name: "force", type: "checkbox" }));
  const fields = [
    element("p", {}, "Configs return to their data of that version. Secrets and volumes keep their current data."),
    element("label.check", {}, force, "Discard changes that were made after the last deployment (--force)"),
  ];
  showCustomForm(title, fields, (back) => {
    const prepare = () => planStackOperation(stack, "rollback", { Version: version, Force: force.checked });
    confirmPlan(title, prepare, { back, done });
  });
}

/**
 * Creates the section, which refreshes until `stop` is called.
 * @param {string} stack
 */
export function versionsSection(stack) {
  const failure = element("p.notice", { hidden: true });
  const entries = element("div.versions", {}, element("p.empty", {}, "Loading…"));
  let [stopPolling, isStopped] = [() => {}, false];

  /**
   * @param {StackVersion} version
   * @param {boolean} isLatest
   */
  function render({ Version: number, CreatedAt: time, User: user, Summary: summary, Previous: previous, Changes: changes, Outcome: outcome, Cause: cause, Commit: commit }, isLatest) {
    const caption = previous === null ? plural(changes.length, "object") : `${plural(changes.length, "difference")} from version ${previous}`;
    return element("article.panel", {},
      element("div.top", {},
        element("div", {},
          element("h3", {}, `Version ${number} `, isLatest && element("span.badge.quiet", {}, "latest"),
            outcome && element(`span.badge.${OUTCOME_TONES[outcome] ?? "quiet"}`, {}, outcome.replace("-", " "))),
          element("div", {}, summary),
          cause && element("div", {}, withCode(cause)),
          element("div.quiet", {}, [time && formatTime(time), user, commit && `commit ${shortCommit(commit)}`].filter(Boolean).join(" · "))),
        element("button", { click: () => rollBackStack(stack, number, refresh) }, `${isLatest ? "Restore" : "Roll back to"} version ${number}`)),
      changes.length > 0 && element("details", { open: isLatest }, element("summary", {}, caption),
        element("div.changes.mono", {}, changes.map((line) => element("p", {}, line)))));
  }

  /** @param {StackVersion[]} versions newest first */
  function draw(versions) {
    failure.hidden = true;
    entries.hidden = false;
    list(entries, versions, (one) => String(one.Version), (one) => JSON.stringify([one, one === versions[0]]), (one) => render(one, one === versions[0]),
      "No versions are recorded. The dashboard, `swarmlite deploy` and `swarmlite stack deploy` record them, but `docker stack deploy` does not.");
  }

  function refresh() {
    stopPolling();
    if (isStopped) return;
    stopPolling = api.poll(`/swarmlite/stacks/${encodeURIComponent(stack)}/history`, INTERVAL_MS, draw, (error) => {
      fill(failure, withCode(`Failed to load the versions: ${error.message}`));
      failure.hidden = false;
      entries.hidden = !entries.querySelector("article");
    });
  }
  refresh();
  const stop = () => {
    isStopped = true;
    stopPolling();
  };
  return { view: element("section", {}, element("h2", {}, "Versions"), failure, entries), stop };
}

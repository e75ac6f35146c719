// @ts-check
// The Versions section of the stack page: the recorded versions, their differences, and rollback to any of them.

import * as api from "./api.js";
import { planStackOperation } from "./deploy.js";
import { element, fill, list, withCode } from "./dom.js";
import { confirmPlan, showCustomForm } from "./plan.js";
import { formatTime, plural } from "./words.js";

/** @typedef {{Version: number, CreatedAt: string | null, User: string, Summary: string, Previous: number | null, Changes: string[]}} StackVersion */

/** The watch stream omits a stack's history. */
const INTERVAL_MS = 5000;

/**
 * @param {string} stack
 * @param {number} version
 * @param {() => void} done
 */
function rollBack(stack, version, done) {
  const title = `Roll back ${stack} to version ${version}`;
  const force = /** @type {HTMLInputElement} */ (element("input", { name: "force", type: "checkbox" }));
  const fields = [
    element("p", {}, "Secrets and configs keep their newest data, and volumes are not restored."),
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
  function render({ Version: number, CreatedAt: time, User: user, Summary: summary, Previous: previous, Changes: changes }, isLatest) {
    const caption = previous === null ? plural(changes.length, "object") : `${plural(changes.length, "difference")} from version ${previous}`;
    return element("article.panel", {},
      element("div.top", {},
        element("div", {},
          element("h3", {}, `Version ${number} `, isLatest && element("span.badge.good", {}, "latest")),
          element("div", {}, summary),
          element("div.quiet", {}, [time && formatTime(time), user].filter(Boolean).join(" · "))),
        element("button", { click: () => rollBack(stack, number, refresh) }, `${isLatest ? "Restore" : "Roll back to"} version ${number}`)),
      changes.length > 0 && element("details", { open: isLatest }, element("summary", {}, caption),
        element("div.changes.mono", {}, changes.map((line) => element("p", {}, line)))));
  }

  /** @param {StackVersion[]} versions newest first */
  function draw(versions) {
    failure.hidden = true;
    entries.hidden = false;
    list(entries, versions, (one) => String(one.Version), (one) => JSON.stringify([one, one === versions[0]]), (one) => render(one, one === versions[0]),
      "No versions are recorded. The dashboard and `swarmlite stack deploy` record them, but `docker stack deploy` does not.");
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

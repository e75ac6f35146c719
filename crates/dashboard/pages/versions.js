// @ts-check
// The Versions section of the stack page: the recorded versions, their differences and failures, and rollback.

import { may } from "./access.js";
import * as api from "./api.js";
import { hasSafeDefaults, planStackOperation } from "./deploy.js";
import { element, fill, list, patch, withCode } from "./dom.js";
import { confirmPlan, previewChange, showCustomForm, showError } from "./plan.js";
import { formatTime, plural } from "./words.js";

/** @typedef {{Version: number, CreatedAt: string | null, User: string, Summary: string, Previous: number | null, Changes: string[], Outcome?: string, Cause?: string, Commit?: string}} StackVersion */
/** @typedef {{Service: string, Cause: string, Lines?: string[]}} Failure */
/** @typedef {{Version: number, State: string, Failures: Failure[], Restored?: number | null, Kept?: {Name: string, Reason: string}[]}} Deployment */

/** The watch stream omits a stack's history. */
const INTERVAL_MS = 5000;

/** @type {Record<string, string>} the CSS class for each outcome of a deployment */
const OUTCOME_TONES = { "in-progress": "busy", succeeded: "good", failed: "bad", "rolling-back": "busy", "rolled-back": "bad", superseded: "quiet" };
/** The outcomes of a version that has failed. */
const FAILED_OUTCOMES = ["failed", "rolling-back", "rolled-back"];

/** @param {string} [outcome] */
const hasFailed = (outcome = "") => FAILED_OUTCOMES.includes(outcome);

/** @param {string} [outcome] */
const isRestorable = (outcome) => !hasFailed(outcome) && outcome !== "in-progress";

/** @param {string} [outcome] */
export const outcomeBadge = (outcome) => outcome && element(`span.badge.${OUTCOME_TONES[outcome] ?? "quiet"}`, {}, outcome.replace("-", " "));

/** @param {string} commit a Git hash, which may end with `-dirty` */
export const shortCommit = (commit) => commit.replace(/^([0-9a-f]{12})[0-9a-f]+/, "$1");

/**
 * @param {string} stack
 * @param {number | null} version the default is the previous good one
 * @param {() => void} done
 * @param {string} [target] the version in words
 */
export function rollBackStack(stack, version, done, target = version === null ? "its previous good version" : `version ${version}`) {
  const title = `Roll back ${stack} to ${target}`;
  const force = /** @type {HTMLInputElement} */ (element("input", { name: "force", type: "checkbox" }));
  const secrets = /** @type {HTMLInputElement} */ (element("input", { name: "secrets", type: "checkbox" }));
  const fields = [
    element("p", {}, "This rolls back all services of the stack. Configs return to their data of that version, and volumes keep their current data."),
    element("label.check", {}, secrets, "Give secrets their values of that version (--with-secrets)"),
    element("label.check", {}, force, "Discard changes made after the last deployment, and give databases their earlier images (--force)"),
  ];
  showCustomForm(title, fields, (back) => {
    const prepare = () => planStackOperation(stack, "rollback", { Version: version, Force: force.checked, WithSecrets: secrets.checked });
    confirmPlan(title, prepare, { back, done });
  });
}

/**
 * Rolls a service back with `request`, or else with its stack if `swarmlite deploy` manages that. Alone, a migration
 * would run again, and the leader would roll back the rest of a deployment in progress without a preview.
 * @param {string | undefined} stack
 * @param {string} title
 * @param {() => Promise<import("./plan.js").Change>} request
 * @param {boolean} [isCanary] a canary belongs to the stack only while its deployment is in progress
 */
export function rollBackService(stack, title, request, isCanary = false) {
  const isDeploying = async () => (await api.get(deploymentPath(stack ?? ""))).State === "in-progress";
  hasSafeDefaults(stack).then((isManaged) => isManaged && (!isCanary || isDeploying())).then(
    (isOfStack) => (isOfStack ? rollBackStack(stack ?? "", null, () => {}) : previewChange(title, request())),
    (error) => showError(title, error));
}

/** @param {string} stack */
const deploymentPath = (stack) => `/swarmlite/stacks/${encodeURIComponent(stack)}/deployment?stale=1`;

/**
 * Renders the last log lines of a failed task.
 * @param {string} service
 * @param {string[]} [lines]
 */
export const logExcerpt = (service, lines = []) => (lines.length
  ? element("div.output.excerpt", { tabindex: 0, role: "group", "aria-label": `Last log lines of ${service}` }, lines.map((line) => element("div", {}, line)))
  : element("p.quiet", {}, may("readLogs") ? "No log lines were recorded." : "Your role does not allow reading its log lines."));

/**
 * Renders why a deployment failed, with the last log lines of each service, and what its rollback left in place.
 * @param {Deployment} deployment
 */
function failureDetails({ Failures: failures, Kept: kept = [] }) {
  return [
    ...failures.flatMap(({ Service: service, Cause: cause, Lines: lines }) => [
      element("p", {}, !cause.includes(service) && `${service}: `, withCode(cause)),
      logExcerpt(service, lines),
    ]),
    ...kept.map(({ Name: name, Reason: reason }) => element("p", {}, `${name} was not rolled back: `, withCode(reason))),
  ];
}

/**
 * Creates a notice that shows while the stack's latest deployment is a failed one, and refreshes until `stop` is
 * called. Unlike the history, every role may read it.
 * @param {string} stack
 */
export function failureNotice(stack) {
  const view = element("div.notice.failed-release", { hidden: true });
  /** @param {Deployment} deployment */
  function draw(deployment) {
    const { Version: version, State: state, Restored: restored } = deployment;
    view.hidden = !hasFailed(state);
    const target = restored ? `version ${restored}` : "its earlier state";
    const result = state === "rolled-back" ? `, and the stack was rolled back to ${target}` : state === "rolling-back" ? `, and the stack is returning to ${target}` : "";
    patch(view, ...(view.hidden ? [] : [element("p", {}, element("strong", {}, `Version ${version} failed${result}.`)), ...failureDetails(deployment)]));
  }
  const stop = api.poll(deploymentPath(stack), INTERVAL_MS, draw, (error) => {
    // The status is 404 if no leader has judged a deployment.
    view.hidden = error instanceof api.ApiError && error.status === 404;
    fill(view, withCode(`Failed to load the latest deployment: ${error.message}`));
  });
  return { view, stop };
}

/**
 * Renders a failed version's log lines, which load when the user opens them.
 * @param {string} stack
 * @param {number} version
 */
function failureDisclosure(stack, version) {
  const content = element("div", {}, element("p.quiet", {}, "Loading…"));
  const toggle = () => view.hasAttribute("open") && api.get(`${deploymentPath(stack)}&version=${version}`).then(
    (deployment) => patch(content, ...failureDetails(deployment)),
    (error) => fill(content, element("p.bad", {}, withCode(`Failed to load the log lines: ${error.message}`))));
  /** @type {HTMLElement} */
  const view = element("details", { toggle }, element("summary", {}, "Log lines of the failure"), content);
  return view;
}

/**
 * Creates the section, which refreshes until `stop` is called, and the button that returns to a good version.
 * @param {string} stack
 */
export function versionsSection(stack) {
  const failure = element("p.notice", { hidden: true });
  const entries = element("div.versions", {}, element("p.empty", {}, "Loading…"));
  const rollBackButton = element("button", { hidden: true, click: () => rollBackStack(stack, null, refresh, goodVersion()) });
  let [stopPolling, isStopped] = [() => {}, false];
  /** @type {StackVersion[] | undefined} newest first */
  let versions;
  /** @type {number | null} the version that runs, according to the manager */
  let running = null;
  /** Only in a stack that `swarmlite deploy` manages does a rollback without a version skip the failed ones. */
  let isManaged = false;
  /** @type {number | undefined} the newest version when `isManaged` was requested */
  let checkedVersion;

  /** The manager goes back from the version that runs. If that one is good, the target is not the last good one. */
  const goodVersion = () => (hasFailed(versions?.find((one) => one.Version === running)?.Outcome) ? "the last good version" : "the previous good version");

  /**
   * @param {StackVersion} version
   * @param {boolean} isLatest
   */
  function render({ Version: number, CreatedAt: time, User: user, Summary: summary, Previous: previous, Changes: changes, Outcome: outcome, Cause: cause, Commit: commit }, isLatest) {
    const caption = previous === null ? plural(changes.length, "object") : `${plural(changes.length, "difference")} from version ${previous}`;
    const isRunning = number === running;
    return element("article.panel", { "aria-current": isRunning && "true" },
      element("div.top", {},
        element("div", {},
          element("h3", {}, `Version ${number} `, isRunning && element("span.badge.running", {}, "running"), outcomeBadge(outcome)),
          element("div", {}, summary),
          cause && element("div", {}, withCode(cause)),
          element("div.quiet", {}, [time && formatTime(time), user, commit && `commit ${shortCommit(commit)}`].filter(Boolean).join(" · "))),
        isRestorable(outcome) &&
          element("button", { click: () => rollBackStack(stack, number, refresh) }, `${isRunning ? "Restore" : "Roll back to"} version ${number}`)),
      hasFailed(outcome) && failureDisclosure(stack, number),
      changes.length > 0 && element("details", { open: isLatest }, element("summary", {}, caption),
        element("div.changes.mono", {}, changes.map((line) => element("p", {}, line)))));
  }

  function draw() {
    if (!versions) return;
    const [latest] = versions;
    list(entries, versions, (one) => String(one.Version), (one) => JSON.stringify([one, one === latest, one.Version === running]), (one) => render(one, one === latest),
      "No versions are recorded. The dashboard, `swarmlite deploy` and `swarmlite stack deploy` record them, but `docker stack deploy` does not.");
    rollBackButton.hidden = !isManaged || !versions.some((one) => one.Version !== running && isRestorable(one.Outcome));
    patch(rollBackButton, new Text(`Roll back to ${goodVersion()}`));
  }

  /** @param {StackVersion[]} found */
  function onVersions(found) {
    failure.hidden = true;
    entries.hidden = false;
    versions = found;
    draw();
    if (checkedVersion === found[0]?.Version) return;
    checkedVersion = found[0]?.Version;
    hasSafeDefaults(stack).then((answer) => {
      isManaged = answer;
      draw();
    }, (error) => {
      // Try again with the next response.
      if (!api.isDenial(error)) checkedVersion = undefined;
    });
  }

  /** @param {number | null} version */
  function setRunning(version) {
    running = version;
    draw();
  }

  function refresh() {
    stopPolling();
    if (isStopped) return;
    stopPolling = api.poll(`/swarmlite/stacks/${encodeURIComponent(stack)}/history`, INTERVAL_MS, onVersions, (error) => {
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
  return { view: element("section", {}, element("h2", {}, "Versions"), failure, entries), rollBackButton, setRunning, stop };
}

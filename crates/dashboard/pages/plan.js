// @ts-check
// Dialogs for changes. A change is previewed with a dry run, or described if the API has none, before it is applied.

import { may } from "./access.js";
import * as api from "./api.js";
import { element, fill, labeled, row, screenReaderText, table, withCode } from "./dom.js";
import * as swarm from "./swarm.js";
import { formatBytes, formatDuration, plural, hue, compareNames } from "./words.js";

/** Shown if the connection fails after the user has confirmed a change. */
const OUTCOME_UNKNOWN = "The connection was lost, so the change may or may not have been applied. Check before you try again.";

/**
 * @typedef {{method: string, path: string, body?: unknown, notes?: string[]}} Change a request, with notes for the user
 */
/** @typedef {{done?: () => void, back?: () => void}} Callbacks `done` runs on success; `back` reopens the form */

/** @param {HTMLDialogElement} modal */
function show(modal) {
  document.body.append(modal);
  modal.showModal();
}

/**
 * @param {string} title
 * @param {...import("./dom.js").Child} children
 */
function dialog(title, ...children) {
  const modal = /** @type {HTMLDialogElement} */ (element("dialog", { "aria-label": title, close: () => modal.remove() }));
  fill(modal, element("div.inner", {}, element("h2", {}, title), ...children));
  // Ignore a held Enter key, which would confirm the dialog before the user has read it.
  modal.addEventListener("keydown", (event) => event.repeat && event.key === "Enter" && event.preventDefault());
  show(modal);
  return modal;
}

/**
 * Shows a form for the parameters of a change, such as a new image.
 * @param {string} title
 * @param {{name: string, label: string, value?: string, type?: string, optional?: boolean, min?: number, pattern?: string}[]} fields
 * @param {(values: Record<string, string>, back: () => void) => void} onSubmit `back` reopens the form with its input
 */
export function showForm(title, fields, onSubmit) {
  const inputs = fields.map(({ name, value = "", type = "text", optional = false, min, pattern }) =>
    /** @type {HTMLInputElement} */ (element("input", { name, type, value, required: !optional, min, pattern, autocomplete: "off" })));
  showCustomForm(title, fields.map(({ label }, at) => labeled(label, inputs[at])), (back) =>
    onSubmit(Object.fromEntries(inputs.map((input) => [input.name, input.value.trim()])), back));
  inputs[0]?.select();
}

/**
 * Shows a form whose fields the caller creates and reads.
 * @param {string} title
 * @param {HTMLElement[]} fields
 * @param {(back: () => void) => void} onSubmit `back` reopens the form with its input
 */
export function showCustomForm(title, fields, onSubmit) {
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    modal.close();
    onSubmit(() => show(modal));
  };
  const question = element("p.notice", { role: "alert", hidden: true }, "Discard your input? Press Esc again to close this form.");
  let hasInput = false;
  const input = () => (hasInput = question.hidden = true);
  const modal = dialog(title, element("form", { submit, input }, fields, question,
    element("div.actions", {}, element("button", { type: "button", click: () => modal.close() }, "Cancel"), element("button.main", {}, "Preview changes"))));
  modal.addEventListener("cancel", (event) => {
    // A file field's own `cancel` event also arrives here.
    if (event.target !== modal || !hasInput || !question.hidden) return;
    event.preventDefault();
    question.hidden = false;
    question.scrollIntoView({ block: "center" });
  });
}

/**
 * Shows the plan for a change, and applies the change if the user confirms it.
 * @param {string} title
 * @param {Change | Promise<Change>} pendingChange
 * @param {Callbacks} [callbacks]
 */
export function previewChange(title, pendingChange, callbacks) {
  return confirmPlan(title, async () => planChange(await pendingChange), callbacks);
}

/**
 * Plans a change, for `confirmPlan`.
 * @param {Change} change
 */
export async function planChange({ method, path, body, notes }) {
  const plan = await (await api.call(method, `${path}${path.includes("?") ? "&" : "?"}plan=1`, body)).json();
  return { plan, notes, apply: () => api.call(method, path, body) };
}

/**
 * Shows the plan that `prepare` returns, and calls its `apply` if the user confirms it. A change without a dry run
 * has only notes.
 * @param {string} title
 * @param {() => Promise<{plan?: any, notes?: string[], apply: () => Promise<unknown>}>} prepare
 * @param {Callbacks} [callbacks]
 */
export async function confirmPlan(title, prepare, callbacks = {}) {
  const inner = element("div", { "aria-live": "polite" }, element("p.quiet", {}, "Computing the plan…"));
  const confirmButton = /** @type {HTMLButtonElement} */ (element("button.main", { disabled: true, hidden: !may("deploy") }, title));
  const closeButton = element("button", { click: () => modal.close() }, callbacks.back ? "Back" : "Cancel");
  const modal = dialog(title, inner, element("div.actions", {}, closeButton, confirmButton));
  let isSubmitted = false;
  modal.addEventListener("close", () => isSubmitted || callbacks.back?.());
  if (swarm.status.managersMayFail === null) {
    fill(inner, errorMessage(new Error("Quorum lost: no changes are possible until a majority of the managers is reachable.")));
    return;
  }
  try {
    const { plan, notes = [], apply } = await prepare();
    fill(inner, ...notes.map((note) => element("p", {}, withCode(note))), ...(plan ? renderPlan(plan) : []),
      !may("deploy") && element("p.notice.mild", {}, "Your role can preview changes, but not apply them."));
    confirmButton.disabled = (plan && !plan.Changes) || !may("deploy");
    confirmButton.addEventListener("click", async () => {
      confirmButton.disabled = true;
      isSubmitted = true;
      try {
        await apply();
        modal.close();
        callbacks.done?.();
      } catch (error) {
        const failure = error instanceof api.ApiError ? error : new Error(OUTCOME_UNKNOWN);
        // Report the failure even if the user has closed the dialog or left the page. The form ends with the session.
        if (!modal.open || !modal.isConnected) return showError(title, failure, api.hasSession() ? callbacks.back : undefined);
        isSubmitted = false;
        fill(inner, errorMessage(failure));
      }
    });
  } catch (error) {
    fill(inner, errorMessage(error));
  }
}

/**
 * Reports a failed change in a new dialog. The original dialog cannot be reused: after navigation removes a dialog, the
 * browser still treats it as open and will not show it again.
 * @param {string} title
 * @param {Error} error
 * @param {() => void} [back]
 */
export function showError(title, error, back) {
  const closeButton = element("button.main", { click: () => modal.close() }, back ? "Back" : "Close");
  const modal = dialog(title, errorMessage(error), element("div.actions", {}, closeButton));
  if (back) modal.addEventListener("close", back);
}

/**
 * Shows what would happen if a node failed. Changes nothing.
 * @param {swarm.SwarmNode} node
 */
export async function simulateFailure(node) {
  const title = `Simulated failure of ${node.Name}`;
  const inner = element("div", { "aria-live": "polite" }, element("p.quiet", {}, "Computing the plan…"));
  const modal = dialog(title, inner, element("div.actions", {}, element("button.main", { click: () => modal.close() }, "Close")));
  if (node.Role === "manager" && node.State !== "down" && !swarm.status.managersMayFail) {
    fill(inner, errorMessage(new Error("The swarm would lose quorum. Tasks on other nodes would keep running, but nothing could be started or changed.")));
    return;
  }
  try {
    fill(inner, ...renderPlan(await (await api.call("POST", "/swarmlite/simulate", { Kill: [node.ID] })).json()));
  } catch (error) {
    fill(inner, errorMessage(error));
  }
}

/** @param {unknown} error */
function errorMessage(error) {
  return element("p.notice", { role: "alert" }, withCode(`${/** @type {Error} */ (error).message}`));
}

/**
 * Renders a plan, including task placement before and after.
 * @param {any} plan
 */
function renderPlan(plan) {
  if (!plan.Changes) return [element("p", {}, "Nothing would change.")];
  const diagram = renderPlacement(plan);
  // Omit tasks that are already pending, because this change is not the cause.
  const alreadyPending = new Set([...swarm.tasks.values()].filter((task) => !task.Node).map(swarm.taskName));
  const unschedulable = plan.Unplaced.map((/** @type {any} */ task) => ({ ...task, name: `${task.Service}${task.Slot ? `.${task.Slot}` : ""}` }))
    .filter((/** @type {any} */ task) => !alreadyPending.has(task.name));
  const moves = plan.VolumeMoves ?? [];
  const warnings = new Set([...(plan.Warnings ?? []), ...moves.flatMap((/** @type {any} */ move) => move.Problems ?? [])]);
  return [
    ...[...warnings].map((text) => element("div.notice", {}, withCode(text))),
    plan.Objects.length > 0 && element("div.changes.mono", {}, plan.Objects.map((/** @type {string} */ text) => element("p", {}, text))),
    ...plan.Services.map(renderAvailability),
    moves.length > 0 && renderVolumeMoves(moves),
    unschedulable.length > 0 && element("div.notice", {},
      element("p", {}, `${plural(unschedulable.length, "task")} would stay pending:`),
      element("ul", {}, unschedulable.slice(0, 8).map((/** @type {any} */ task) => element("li", {}, withCode(`${task.name}: ${task.Reason}`))))),
    diagram,
    plan.Steps.length > 0 && element("details", {}, element("summary", {}, plural(plan.Steps.length, "step")), element("ol.steps", {}, plan.Steps.slice(0, 200).map(step))),
    ...plan.Notes.map((/** @type {string} */ text) => element("p.quiet", {}, withCode(text))),
  ];
}

/** @param {any[]} moves */
function renderVolumeMoves(moves) {
  const [view, body] = table("Volumes that move", "Volume", "Node", "To copy", "Free on target", "Downtime");
  /** @param {number | null} bytes */
  const size = (bytes) => (bytes === null ? "unknown" : formatBytes(bytes));
  fill(body, ...moves.map(({ Volumes: volumes, Source: source, Target: target, Bytes: bytes, FreeBytes: free, Downtime: nanos, Services: services }) => {
    const downtime = nanos === null ? "unknown" : `about ${formatDuration(0, Math.ceil(nanos / 1e9) * 1000)} for ${services.join(", ")}`;
    return row(volumes.join(", "), `${source.Hostname} → ${target.Hostname}`, size(bytes), size(free), services.length ? downtime : "none");
  }));
  return view;
}

/** @param {any} service */
function renderAvailability(service) {
  const { Service: name, WantedBefore: before, WantedAfter: after, LeastRunning: least } = service;
  const dip = service.DipLasts ? "indefinitely" : service.DipMs ? `for ${formatDuration(0, service.DipMs)}` : "";
  const replicaChange = before === after ? "" : `${before} → ${plural(after, "task")}. `;
  const full = Math.min(before, after);
  if (!replicaChange && !full) return null;
  const text = least >= full || !dip
    ? "No loss of availability."
    : `Would drop to ${least} of ${plural(full, "running task")} ${dip}.`;
  return element(`p${!dip ? "" : least === 0 && full > 0 ? ".bad" : least < full ? ".busy" : ""}`, {}, element("strong", {}, name), `: ${replicaChange}${full ? text : ""}`);
}

/** @param {any} step */
function step(step) {
  const name = `${step.Service}${step.Slot ? `.${step.Slot}` : ""}`;
  const where = step.FromNode && step.ToNode ? `from ${step.FromNode} to ${step.ToNode}` : step.ToNode ? `on ${step.ToNode}` : step.FromNode ? `on ${step.FromNode}` : "";
  return element("li", {}, `${(step.AtMs / 1000).toFixed(1)} s: ${step.Action} ${name} ${where}`, step.Why && withCode(` (${step.Why})`));
}

/**
 * Renders the added, removed and unchanged tasks of each node that the change affects.
 * @param {any} plan
 */
function renderPlacement(plan) {
  // `Landing` lists each node's tasks after the change, but is empty in the plan for a stack. Omit the diagram in that
  // case, because it would show every task as removed.
  if (!plan.Landing.length && plan.Services.some((/** @type {any} */ service) => service.WantedAfter > 0)) return false;
  const affected = new Set(plan.Services.map((/** @type {any} */ service) => service.Service));
  /** @type {Map<string, {name: string, before: Map<string, number>, after: Map<string, number>}>} */
  const byNode = new Map();
  /**
   * @param {string} id
   * @param {string} name
   */
  const entryFor = (id, name) => {
    const entry = byNode.get(id) ?? { name, before: new Map(), after: new Map() };
    byNode.set(id, entry);
    return entry;
  };
  for (const task of swarm.tasks.values()) {
    const name = swarm.services.get(task.Service)?.Name ?? "";
    if (!task.Node || task.Desired !== "running" || !affected.has(name)) continue;
    const { before } = entryFor(task.Node, swarm.nodes.get(task.Node)?.Name ?? "");
    before.set(name, (before.get(name) ?? 0) + 1);
  }
  for (const landing of plan.Landing) {
    const { after } = entryFor(landing.Node, landing.Hostname);
    for (const [name, taskCount] of Object.entries(landing.Tasks)) if (affected.has(name)) after.set(name, Number(taskCount));
  }
  const rows = [];
  for (const { name, before, after } of [...byNode.values()].sort((a, b) => compareNames(a.name, b.name))) {
    const blocks = [];
    let isChanged = false;
    for (const service of new Set([...before.keys(), ...after.keys()])) {
      const [oldCount, newCount] = [before.get(service) ?? 0, after.get(service) ?? 0];
      isChanged ||= oldCount !== newCount;
      for (let at = 0; at < Math.max(oldCount, newCount); at++) {
        const [kind, label] = at >= oldCount ? [".comes", "added"] : at >= newCount ? [".leaves", "removed"] : ["", "unchanged"];
        blocks.push(element(`span.task${kind}`, { hue: hue(service), title: `${service} ${label}` }, at >= oldCount ? `+ ${service}` : service, screenReaderText(` ${label}`)));
      }
    }
    if (isChanged) rows.push(element("span", {}, name), element("div.tasks", {}, blocks.slice(0, 60)));
  }
  return rows.length > 0 && element("div.move", { role: "group", "aria-label": "Before and after, by node" }, rows.slice(0, 80));
}

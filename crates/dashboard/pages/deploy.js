// @ts-check
// The form that deploys a stack from the text of a Compose file.

import { describeUser, mayPlanStack } from "./access.js";
import * as api from "./api.js";
import { VERBATIM, element, labeled } from "./dom.js";
import { confirmPlan, planChange, showCustomForm } from "./plan.js";

/** The properties of a field for a stack's name. */
export const STACK_NAME = { pattern: "\\w[\\w.\\-]*", title: "Letters, digits, dots, dashes and underscores" };
const EXAMPLE = "services:\n  web:\n    image: nginx:${TAG}\n    deploy:\n      replicas: 2";

/**
 * Parses `NAME=VALUE` lines, and skips blank lines and comments. Values are literal.
 * @param {string} text
 */
function parseVariables(text) {
  return Object.fromEntries(text.split("\n").flatMap((line, at) => {
    if (/^\s*(#|$)/.test(line)) return [];
    const match = /^\s*(\w+)=(.*)$/.exec(line);
    if (!match) throw new Error(`Line ${at + 1} of the variables is not NAME=VALUE.`);
    return [[match[1], match[2]]];
  }));
}

/**
 * Returns whether `swarmlite deploy` manages the stack, or it is new. Its changes are then judged and rolled back in the
 * same way.
 * @param {string | undefined} stack
 * @returns {Promise<boolean>}
 */
export async function hasSafeDefaults(stack) {
  if (!stack || !mayPlanStack(stack)) return false;
  try {
    const state = await api.get(`/swarmlite/stacks/${encodeURIComponent(stack)}/state`);
    return Boolean(state.SafeDefaults) || state.Services?.length === 0;
  } catch (error) {
    if (error instanceof api.ApiError && error.status === 404) return false;
    throw error;
  }
}

/**
 * Plans a deployment or a rollback, for `confirmPlan`.
 * @param {string} stack
 * @param {"deploy" | "rollback"} operation
 * @param {object} body
 */
export async function planStackOperation(stack, operation, body) {
  const policy = (await hasSafeDefaults(stack)) ? { SafeDefaults: true } : {};
  /**
   * @param {boolean} isPlan
   * @param {string} [preview] the plan that the user has confirmed
   */
  const send = async (isPlan, preview) => {
    const response = await api.call("POST", `/swarmlite/stacks/${encodeURIComponent(stack)}/${operation}`, { ...body, ...policy, Plan: isPlan, Preview: preview });
    /** @type {{Plan: unknown, Preview?: string, Output: string, Notes: string[], Error: string}} */
    const outcome = await response.json();
    // The API returns status 200 even if the operation fails. `Output` then lists the steps that were completed.
    if (outcome.Error) throw new api.ApiError(response.status, `${isPlan ? "" : outcome.Output}${outcome.Error}`);
    return outcome;
  };
  const { Plan: plan, Notes: notes, Output: output, Preview: preview } = await send(true);
  // Only the output names the version that the manager has chosen for a rollback.
  const target = /^Restoring version (\d+)$/m.exec(output)?.[1];
  return { plan, notes: target ? [`This restores version ${target}.`, ...notes] : notes, apply: () => send(false, preview) };
}

/**
 * Like `previewChange`, for a new spec that replaces a service's tasks. In a stack that `swarmlite deploy` manages, it
 * becomes a version of the stack.
 * @param {string} title
 * @param {Promise<import("./plan.js").Change>} pendingChange
 * @param {import("./plan.js").Callbacks} [callbacks]
 */
export function previewServiceUpdate(title, pendingChange, callbacks) {
  return confirmPlan(title, async () => {
    const change = await pendingChange;
    const spec = /** @type {any} */ (change.body);
    const stack = spec.Labels?.[api.STACK_LABEL];
    if (!(await hasSafeDefaults(stack))) return planChange(change);
    const version = Number(new URLSearchParams(change.path.split("?")[1]).get("version"));
    const planned = await planStackOperation(stack, "deploy", { Service: spec, ServiceVersion: version });
    return { ...planned, notes: [...(change.notes ?? []), ...(planned.notes ?? [])] };
  }, callbacks);
}

/** @param {string} [stackName] the initial name in the form */
export function deployStack(stackName = "") {
  const name = /** @type {HTMLInputElement} */ (element("input", { ...VERBATIM, ...STACK_NAME, name: "name", value: stackName, required: true }));
  const compose = /** @type {HTMLTextAreaElement} */ (element("textarea.mono", { ...VERBATIM, name: "compose", rows: 14, wrap: "off", required: true, placeholder: EXAMPLE }));
  const variables = /** @type {HTMLTextAreaElement} */ (element("textarea.mono", { ...VERBATIM, name: "variables", rows: 2, placeholder: "TAG=1.27" }));
  const prune = /** @type {HTMLInputElement} */ (element("input", { name: "prune", type: "checkbox" }));
  const yes = /** @type {HTMLInputElement} */ (element("input", { name: "yes", type: "checkbox" }));
  const lastVariables = element("p.quiet", { hidden: true });
  if (stackName) {
    // A failure only hides this hint. The manager refuses a deployment that lacks one of the variables.
    api.get(`/swarmlite/stacks/${encodeURIComponent(stackName)}/history?stale=1`).then((versions) => {
      const names = versions.find((/** @type {any} */ version) => version.Kind !== "found")?.Variables ?? [];
      lastVariables.textContent = `The last deployment had these variables: ${names.join(", ")}. To leave one empty, enter NAME=.`;
      lastVariables.hidden = !names.length;
    }, () => {});
  }
  const fields = [
    labeled("Stack name", name),
    labeled("Compose file (YAML that refers to no other files)", compose),
    labeled("Variables, one NAME=VALUE per line, without quotes (optional)", variables),
    lastVariables,
    element("label.check", {}, prune, "Remove the stack's services that are not in this file"),
    element("label.check", {}, yes, "Deploy even if that looks like a mistake (--yes)"),
  ];
  showCustomForm("Deploy a stack", fields, (back) => {
    const prepare = async () => {
      if (!mayPlanStack(name.value)) {
        throw new Error(`Cannot deploy ${name.value}: it is not granted to ${describeUser()}. Enter one of your stacks, or ask an administrator to grant this one.`);
      }
      const values = parseVariables(variables.value);
      const empty = Object.keys(values).filter((key) => !values[key]);
      return planStackOperation(name.value, "deploy", { Compose: compose.value, Env: values, Prune: prune.checked, AllowEmpty: empty, Yes: yes.checked });
    };
    confirmPlan(`Deploy ${name.value}`, prepare, { back, done: () => (location.hash = `#/stack/${encodeURIComponent(name.value)}`) });
  });
}

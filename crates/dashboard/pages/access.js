// @ts-check
// The signed-in user's role. The API enforces it. The pages use it to offer only what it allows, and to avoid denied
// requests, which would fill the audit log.

import * as api from "./api.js";

/** @typedef {{User?: string, Role: string, Stacks?: string[], Logs?: boolean, Exec?: boolean}} Grant */
/** @typedef {"readAlerts" | "readDns" | "readConfigs" | "readLogs" | "exec" | "plan" | "deploy" | "administer"} Right */

const INTERVAL_MS = 5000;
/** Stands in until the manager has reported the role. It allows only what every role allows. */
const UNKNOWN = { Role: "role unknown" };

/** @type {Grant} */
let grant = UNKNOWN;

/**
 * Whether the user has a right.
 * @param {Right} right
 */
export function may(right) {
  const { Role: role, Logs: readLogs = false, Exec: exec = false } = grant;
  const plan = role === "plan" || role === "deploy";
  const rights = { readAlerts: role === "viewer", readDns: role === "viewer", readConfigs: plan, readLogs, exec, plan, deploy: role === "deploy", administer: false };
  return role === "admin" || rights[right];
}

/**
 * Whether the user may plan changes to a stack. In a grant's stack names, `*` matches any text.
 * @param {string} stack
 */
export function mayPlanStack(stack) {
  /** @param {string} pattern */
  const matches = (pattern) => new RegExp(`^${pattern.replace(/[^\w*]/g, "\\$&").replace(/\*+/g, ".*")}$`).test(stack);
  return may("administer") || (may("plan") && (grant.Stacks ?? []).some(matches));
}

/** Whether the manager has reported the role. */
export const isRoleKnown = () => grant !== UNKNOWN;

/** Returns the user's name, role and stacks, such as `ann (deploy: shop, blog)`. */
export function describeUser() {
  const { User: user = api.name(), Role: role, Stacks: stacks = [] } = grant;
  const rights = role === "viewer" ? "read-only" : role === "admin" || !stacks.length ? role : `${role}: ${stacks.join(", ")}`;
  return user ? `${user} (${rights})` : rights;
}

/**
 * Keeps the role up to date. Returns a function that stops the updates.
 * @param {() => void} onChange called after the first response or failure, and whenever the role changes
 */
export function watchRole(onChange) {
  let [signature, isChecking, stopPolling] = ["", false, () => {}];
  grant = UNKNOWN;

  /** @param {Grant} found */
  function onGrant(found) {
    isChecking = false;
    if (found.Role === "revoked") return api.reportNoAccess("an administrator revoked your access");
    const before = signature;
    [grant, signature] = [found, JSON.stringify([found.Role, found.Stacks, found.Logs, found.Exec])];
    if (signature !== before) onChange();
  }

  /** @param {Error} error */
  function onError(error) {
    if (api.isDenial(error)) return api.reportNoAccess(error.message);
    onGrant(grant);
  }

  function check() {
    if (isChecking) return;
    isChecking = true;
    stopPolling();
    stopPolling = api.poll("/swarmlite/whoami?stale=1", INTERVAL_MS, onGrant, onError);
  }
  check();
  // The manager closes a user's streams when the grant shrinks. Check at once, before the pages reconnect.
  addEventListener("watch-ended", check);
  return () => {
    removeEventListener("watch-ended", check);
    stopPolling();
  };
}

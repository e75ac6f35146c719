// @ts-check
// The swarm's alerts, and the page that lists them with the state of their webhook.

import { may } from "./access.js";
import * as api from "./api.js";
import { element, fill, list, patch, row, table, withCode } from "./dom.js";
import * as swarm from "./swarm.js";
import { formatShortTime, plural } from "./words.js";

/** @typedef {{Kind: string, Subject: string, Severity: string, State: string, Message: string, Since: string | null}} Alert */
/** @typedef {{Secret: string, Format: string, LastDeliveredAt: string | null, Error: string}} Webhook */
/** @typedef {{Alerts: Alert[], Omitted: number, Webhook: Webhook | null, HeartbeatSecret?: string}} AlertList */

const INTERVAL_MS = 5000;
/** The kinds of alerts that are investigated on the page of a node, and on that of a service. */
const NODE_KINDS = ["node-down", "quorum-at-risk", "manager-unreachable", "disk-full", "node-failing", "network-unavailable", "node-certificate-expiring", "rotation-stuck", "capacity-missing"];
const SERVICE_KINDS = ["service-degraded", "update-failed", "update-stuck", "canary-waiting", "job-failed", "job-stuck", "autoscale-at-max", "route-failing", "data-left-behind", "second-writer"];

/** @type {AlertList | undefined} */
let latest;
let loadError = "";
/** @type {Set<() => void>} */
const listeners = new Set();

/** Keeps the alerts up to date. Returns a function that stops the updates and discards the alerts. */
export function watchAlerts() {
  /** @param {AlertList | undefined} found */
  const publish = (found, error = "") => {
    [latest, loadError] = [found, error];
    for (const listener of listeners) listener();
  };
  const stop = api.poll("/swarmlite/alerts?stale=1", INTERVAL_MS, publish, (error) => publish(undefined, `Failed to load the alerts: ${error.message}`));
  return () => {
    stop();
    publish(undefined);
  };
}

/**
 * Calls `listener` after every update. Returns a function that unsubscribes.
 * @param {() => void} listener
 */
export function subscribeToAlerts(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Returns the alerts that need attention. Pending alerts are omitted, because every deployment causes some. */
export const firingAlerts = () => latest?.Alerts.filter((alert) => alert.State === "firing") ?? [];

/**
 * Returns the swarm's current problems: the firing alerts, and then the pending ones. `omitted` is the number of alerts
 * that the manager did not list, and `error` is the reason why the alerts could not be loaded.
 */
export const currentProblems = () => ({
  alerts: latest?.Alerts.filter((alert) => ["firing", "pending"].includes(alert.State)) ?? [],
  omitted: latest?.Omitted ?? 0,
  error: loadError,
});

/**
 * Returns the address of the page on which to investigate an alert.
 * @param {Alert} alert
 */
export function alertPage({ Kind: kind, Subject: subject }) {
  /**
   * @param {string} page
   * @param {Map<string, {ID: string, Name: string}>} all
   */
  const pageOf = (page, all) => {
    const found = [...all.values()].find(({ Name }) => Name === subject);
    return found ? `#/${page}/${found.ID}` : `#/${page}s`;
  };
  if (NODE_KINDS.includes(kind)) return pageOf("node", swarm.nodes);
  if (SERVICE_KINDS.includes(kind)) return pageOf("service", swarm.services);
  if (["backup-failing", "drill-failing", "volume-stuck", "writes-lost"].includes(kind) && subject) return "#/volumes";
  return ["certificate-failing", "dns-failing"].includes(kind) ? "#/routes" : "#/alerts";
}

/** @param {Webhook | null} webhook */
function describeWebhook(webhook) {
  if (!webhook) {
    return [element("p", {}, "No webhook is set, so nobody is notified. Store its URL in a secret, and run ",
      element("code", {}, "swarmlite swarm update --alert-secret NAME"), ".")];
  }
  const delivered = webhook.LastDeliveredAt ? ` Last delivery: ${formatShortTime(webhook.LastDeliveredAt)}.` : "";
  return [
    element("p", {}, `Alerts are sent in the ${webhook.Format} format to the URL in the secret ${webhook.Secret}.${delivered}`),
    webhook.Error ? element("p.bad", {}, withCode(`Delivery is failing: ${webhook.Error}`)) : null,
  ];
}

/** @param {string | undefined} secret */
const describeHeartbeat = (secret) => secret
  ? element("p", {}, `The leader sends heartbeats to the URL in the secret ${secret}.`)
  : element("p", {}, "No heartbeat URL is set, so a complete outage goes unreported. Store the URL of an outside monitor in a secret, and run ",
    element("code", {}, "swarmlite swarm update --alert-heartbeat-secret NAME"), ".");

/** @param {HTMLElement} main */
export function alerts(main) {
  const [view, body] = table("Alerts", "Alert", "State", "Severity", "Since");
  const [omitted, webhook, outcome] = [element("p.quiet"), element("div"), element("span", { role: "status" })];
  const testButton = element("button", { click: sendTest }, "Send a test alert");
  const delivery = element("section", {}, element("h2", {}, "Notifications"), element("div.panel", {}, webhook, element("div.actions", {}, testButton, outcome)));
  fill(main, element("div.top", {}, element("h1", {}, "Alerts")), view, omitted, delivery);

  function sendTest() {
    fill(outcome, "Sending…");
    api.call("POST", "/swarmlite/alerts/test").then(
      () => fill(outcome, element("span.good", {}, "The webhook accepted the test alert.")),
      (error) => fill(outcome, element("span.bad", {}, withCode(error.message))),
    );
  }

  function draw() {
    list(body, (latest?.Alerts ?? []).entries(), ([at]) => String(at), ([, alert]) => JSON.stringify([alert, alertPage(alert)]), ([, alert]) =>
      row(
        [element("a", { href: alertPage(alert) }, alert.Subject || "swarm"), element("span.quiet", {}, ` · ${alert.Kind}`), element("div", {}, withCode(alert.Message))],
        element(`span.badge.${alert.State !== "firing" ? "quiet" : alert.Severity === "critical" ? "bad" : "busy"}`, {}, alert.State),
        alert.Severity,
        alert.Since && element("span.number", {}, formatShortTime(alert.Since)),
      ), latest ? "No active alerts." : loadError || "Loading…");
    omitted.textContent = latest?.Omitted
      ? `The manager lists only the most urgent alerts, and omitted ${plural(latest.Omitted, "alert")}.`
      : "";
    delivery.hidden = !latest;
    testButton.hidden = !may("administer") || !latest?.Webhook;
    if (latest) patch(webhook, ...describeWebhook(latest.Webhook), describeHeartbeat(latest.HeartbeatSecret));
  }
  draw();
  return subscribeToAlerts(draw);
}

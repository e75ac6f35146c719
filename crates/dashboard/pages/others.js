// @ts-check
// The pages for networks, secrets and configs. They show which services use each object. The contents of secrets and
// configs are never shown.

import { may, mayPlanStack } from "./access.js";
import * as api from "./api.js";
import { element, fill, list, row, table } from "./dom.js";
import { previewChange } from "./plan.js";
import { createSecretOrConfig, replaceValue } from "./secret.js";
import * as swarm from "./swarm.js";
import { compareNames, formatTime } from "./words.js";

/**
 * Calls `draw` now, and again whenever an object of one of these kinds changes. Returns a function that stops the
 * redrawing.
 * @param {string[]} kinds
 * @param {Element} body the element that shows the error if `draw` fails
 * @param {() => Promise<void>} draw
 */
export function redrawOnChange(kinds, body, draw) {
  let timer = 0;
  const redraw = () => draw().catch((error) => list(body, [], String, String, () => body, `Failed to load: ${error.message}`));
  const scheduleRedraw = () => {
    timer ||= window.setTimeout(() => {
      timer = 0;
      redraw();
    }, 1000);
  };
  redraw();
  const unsubscribe = swarm.subscribe((changed) => changed.some((kind) => kinds.includes(kind)) && scheduleRedraw());
  return () => {
    clearTimeout(timer);
    unsubscribe();
  };
}

/**
 * Renders comma-separated links to services.
 * @param {any[]} services
 */
const serviceLinks = (services) => services.map((service, at) => [at > 0 && ", ", element("a", { href: `#/service/${service.ID}` }, service.Spec.Name)]).flat();

/** @param {HTMLElement} main */
export function networks(main) {
  const [view, body] = table("Networks", "Network", "Subnets", "Attached services");
  fill(main, element("h1", {}, "Networks"), element("p.quiet", {}, "Services can reach each other by name only if they share a network."), view);
  return redrawOnChange(["network", "Services", "Gone"], body, async () => {
    const [all, services] = await Promise.all([api.get(`/networks?stale=1&${api.filterQuery({ scope: ["swarm"] })}`), api.get("/services?stale=1")]);
    /** @param {any} network */
    const attachedServices = (network) =>
      services.filter((/** @type {any} */ service) =>
        network.Ingress
          ? (service.Endpoint.Ports ?? []).some((/** @type {any} */ port) => port.PublishMode === "ingress")
          : (service.Spec.TaskTemplate.Networks ?? []).some((/** @type {any} */ item) => [network.Id, network.Name].includes(item.Target)));
    all.sort((/** @type {any} */ a, /** @type {any} */ b) => compareNames(a.Name, b.Name));
    list(body, all, (network) => network.Id, (network) => JSON.stringify([network, attachedServices(network).map((/** @type {any} */ item) => item.Spec.Name)]), (network) =>
      row(
        [network.Name, network.Ingress && element("div.quiet", {}, "published ports"), network.Options?.encrypted !== undefined && element("div.quiet", {}, "encrypted")],
        (network.IPAM?.Config ?? []).map((/** @type {any} */ config) => element("div.mono", {}, config.Subnet)),
        attachedServices(network).length ? serviceLinks(attachedServices(network)) : element("span.quiet", {}, "none"),
      ));
  });
}

/**
 * Whether an object is the config that stores a stack's versions (docs/reference/services.md).
 * @param {{Spec: {Name: string, Labels?: Record<string, string>}, kind: string}} item
 */
const isHistory = ({ Spec: spec, kind }) => kind === "config" && spec.Name === `swarmlite.stack.${spec.Labels?.[api.STACK_LABEL]}`;

/**
 * Renders the buttons of a secret or config. A limited user may use an object of another stack, but not change it.
 * @param {{ID: string, Spec: {Name: string, Labels?: Record<string, string>}, kind: import("./secret.js").Kind}} item
 */
function actions({ ID: id, Spec: { Name: name, Labels: labels }, kind }) {
  const stack = labels?.[api.STACK_LABEL];
  return (stack ? mayPlanStack(stack) : may("administer")) && element("div.actions", {},
    element("button", { click: () => replaceValue(kind, id, name) }, "Replace value"),
    element("button.danger", { click: () => previewChange(`Remove ${name}`, { method: "DELETE", path: `/${kind}s/${id}` }) }, "Remove"));
}

/** @param {HTMLElement} main */
export function secretsAndConfigs(main) {
  const [view, body] = table("Secrets and configs", "Name", "Type", "Used by", "Created", "Updated", ...(may("plan") ? ["Actions"] : []));
  const title = element("div", {}, element("h1", {}, "Secrets and configs"), element("p.quiet", {}, "The dashboard never shows their contents."));
  fill(main, element("div.top", {}, title, may("plan") && [
    element("button", { click: () => createSecretOrConfig("config") }, "New config"),
    element("button.main", { click: () => createSecretOrConfig("secret") }, "New secret"),
  ]), view);
  return redrawOnChange(["secret", "config", "Services", "Gone"], body, async () => {
    const [secrets, configs, services] = await Promise.all([api.get("/secrets?stale=1"), may("readConfigs") ? api.get("/configs?stale=1") : [], api.get("/services?stale=1")]);
    const all = [...secrets.map((/** @type {any} */ item) => ({ ...item, kind: "secret" })), ...configs.map((/** @type {any} */ item) => ({ ...item, kind: "config" }))];
    all.sort((a, b) => compareNames(a.Spec.Name, b.Spec.Name));
    /** @param {any} item */
    const users = (item) =>
      services.filter((/** @type {any} */ service) => {
        if (item.CertificateFor?.includes(service.ID)) return true;
        const container = service.Spec.TaskTemplate.ContainerSpec ?? {};
        return [...(container.Secrets ?? []), ...(container.Configs ?? [])].some((used) => [used.SecretID, used.ConfigID].includes(item.ID));
      });
    /** @param {any} item */
    const usedBy = (item) => {
      if (isHistory(item)) return "the stack's history";
      const setting = item.SwarmSetting && element("div", {}, "the swarm's setting ", element("code", {}, item.SwarmSetting));
      return users(item).length || setting ? [serviceLinks(users(item)), setting].flat() : element("span.quiet", {}, "none");
    };
    list(body, all, (item) => item.ID, (item) => JSON.stringify([item.Spec.Name, item.UpdatedAt, item.SwarmSetting, users(item).map((/** @type {any} */ service) => service.Spec.Name)]), (item) =>
      row(item.Spec.Name, item.kind, usedBy(item), formatTime(item.CreatedAt), formatTime(item.UpdatedAt), ...(may("plan") ? [!isHistory(item) && actions(item)] : [])),
    "No secrets or configs.");
  });
}

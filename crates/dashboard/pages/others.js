// @ts-check
// Networks, secrets and configs: who has what. Never what is in them.

import * as api from "./api.js";
import { element, fill, list, row, table } from "./dom.js";
import * as swarm from "./swarm.js";
import { order, time } from "./words.js";

/**
 * Draws now, and again when the swarm says that one of these has changed.
 * @param {string[]} kinds
 * @param {Element} body where it stands, or why it does not
 * @param {() => Promise<void>} draw
 */
export function following(kinds, body, draw) {
  let planned = 0;
  const now = () => draw().catch((error) => list(body, [], String, String, () => body, `This cannot be shown: ${error.message}`));
  const soon = () => {
    planned ||= window.setTimeout(() => {
      planned = 0;
      now();
    }, 1000);
  };
  now();
  const unfollow = swarm.follow((changed) => changed.some((kind) => kinds.includes(kind)) && soon());
  return () => {
    clearTimeout(planned);
    unfollow();
  };
}

/**
 * Links to services.
 * @param {any[]} services
 */
const links = (services) => services.map((service, at) => [at > 0 && ", ", element("a", { href: `#/service/${service.ID}` }, service.Spec.Name)]).flat();

/** @param {HTMLElement} main */
export function networks(main) {
  const [shown, body] = table("Networks", "Network", "Addresses", "Who reaches whom there");
  fill(main, element("h1", {}, "Networks"), element("p.quiet", {}, "Services on one network reach each other by name; others do not."), shown);
  return following(["network", "Services", "Gone"], body, async () => {
    const [all, services] = await Promise.all([api.get(`/networks?${api.filtered({ scope: ["swarm"] })}`), api.get("/services")]);
    /** @param {any} network */
    const on = (network) =>
      services.filter((/** @type {any} */ service) =>
        network.Ingress
          ? (service.Endpoint.Ports ?? []).some((/** @type {any} */ port) => port.PublishMode === "ingress")
          : (service.Spec.TaskTemplate.Networks ?? []).some((/** @type {any} */ one) => [network.Id, network.Name].includes(one.Target)));
    all.sort((/** @type {any} */ a, /** @type {any} */ b) => order(a.Name, b.Name));
    list(body, all, (network) => network.Id, (network) => JSON.stringify([network, on(network).map((/** @type {any} */ one) => one.Spec.Name)]), (network) =>
      row(
        [network.Name, network.Ingress && element("div.quiet", {}, "published ports"), network.Options?.encrypted !== undefined && element("div.quiet", {}, "encrypted")],
        (network.IPAM?.Config ?? []).map((/** @type {any} */ config) => element("div.mono", {}, config.Subnet)),
        on(network).length ? links(on(network)) : element("span.quiet", {}, "nobody"),
      ));
  });
}

/** @param {HTMLElement} main */
export function stored(main) {
  const [shown, body] = table("Secrets and configs", "Name", "Kind", "Used by", "Made", "Changed");
  fill(main, element("h1", {}, "Secrets and configs"), element("p.quiet", {}, "What is in them is shown nowhere."), shown);
  return following(["secret", "config", "Services", "Gone"], body, async () => {
    const [secrets, configs, services] = await Promise.all([api.get("/secrets"), api.isViewer() ? [] : api.get("/configs"), api.get("/services")]);
    const all = [...secrets.map((/** @type {any} */ one) => ({ ...one, kind: "secret" })), ...configs.map((/** @type {any} */ one) => ({ ...one, kind: "config" }))];
    all.sort((a, b) => order(a.Spec.Name, b.Spec.Name));
    /** @param {any} one */
    const users = (one) =>
      services.filter((/** @type {any} */ service) => {
        if (one.CertificateFor?.includes(service.ID)) return true;
        const container = service.Spec.TaskTemplate.ContainerSpec ?? {};
        return [...(container.Secrets ?? []), ...(container.Configs ?? [])].some((used) => [used.SecretID, used.ConfigID].includes(one.ID));
      });
    list(body, all, (one) => one.ID, (one) => JSON.stringify([one.Spec.Name, one.UpdatedAt, users(one).map((/** @type {any} */ service) => service.Spec.Name)]), (one) =>
      row(one.Spec.Name, one.kind, users(one).length ? links(users(one)) : element("span.quiet", {}, "nobody"), time(one.CreatedAt), time(one.UpdatedAt)), "There are none.");
  });
}

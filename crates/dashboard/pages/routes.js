// @ts-check
// The routes page: the contents of `swarmlite route ls`, and each route's traffic.

import * as api from "./api.js";
import { element, fill, list, row, search, table } from "./dom.js";
import { NO_STATS, trafficCell, watchStats } from "./stats.js";
import { formatDuration, formatTime } from "./words.js";

/** @typedef {{Host: string, ExpiresAt?: string}} Certificate */
/** @typedef {{Name: string, Protocol: string, Rule: string, EntryPoints: string[], ServiceID: string, ServiceName: string, Port?: number, Backends: number, HealthyBackends: number, Certificates: Certificate[], Problems: string[]}} Route */

const INTERVAL_MS = 5000;

/** @param {Certificate[]} certificates */
const certificateCell = (certificates) => certificates.map(({ Host: host, ExpiresAt: expiresAt }) => {
  const prefix = certificates.length > 1 && `${host}: `;
  if (!expiresAt) return element("div.busy", {}, prefix, "not issued");
  const [now, end] = [Date.now(), Date.parse(expiresAt)];
  return element(end > now ? "div" : "div.bad", { title: formatTime(end) }, prefix, end > now ? `expires in ${formatDuration(now, end)}` : "expired");
});

/** @param {Route} route */
function backendCell({ Backends: desired, HealthyBackends: healthy }) {
  const tone = !desired ? "quiet" : healthy >= desired ? "good" : healthy ? "busy" : "bad";
  return element(`span.badge.${tone}`, {}, `${healthy} of ${desired} healthy`);
}

/** @param {HTMLElement} main */
export function routes(main) {
  const searchField = search("Search routes", draw);
  const [view, body] = table("Routes", "Route", "Service", "Protocol", "Backends", "Certificate", "Requests");
  fill(main, element("div.top", {}, element("h1", {}, "Routes"), searchField), view);
  /** @type {Route[]} */
  let all = [];
  let [stats, emptyText] = [NO_STATS, "Loading…"];

  function draw() {
    const query = searchField.value.trim().toLowerCase();
    const found = all.filter((route) => `${route.Name} ${route.Rule} ${route.ServiceName}`.toLowerCase().includes(query));
    /** @param {Route} route */
    const traffic = (route) => stats.services.get(route.ServiceID)?.Routes.find(({ Name }) => Name === route.Name)?.Traffic;
    // Redraw each row every minute, to update the time until its certificates expire.
    const minute = Math.floor(Date.now() / 60_000);
    list(body, found.entries(), ([at]) => String(at), ([, route]) => JSON.stringify([route, traffic(route), minute]), ([, route]) =>
      row(
        [element("strong", {}, route.Name), route.Rule !== route.Name && element("div.mono.quiet", {}, route.Rule),
          ...route.Problems.map((problem) => element("div.bad", {}, problem))],
        [element("a", { href: `#/service/${route.ServiceID}` }, route.ServiceName), route.Port && element("div.quiet", {}, `port ${route.Port}`)],
        route.Protocol === "tcp" ? "tcp" : route.EntryPoints.join(", "),
        backendCell(route),
        route.Certificates.length ? certificateCell(route.Certificates) : "–",
        trafficCell(traffic(route)) ?? "–",
      ), all.length ? "No matching routes." : emptyText);
  }
  draw();
  const stopRoutes = api.poll("/swarmlite/routes?stale=1", INTERVAL_MS, (found) => {
    [all, emptyText] = [found, "No routes yet. Use swarmlite service create --route HOST, or Traefik labels."];
    all.sort((a, b) => Number(b.Problems.length > 0) - Number(a.Problems.length > 0));
    draw();
  }, (error) => {
    [all, emptyText] = [[], `Failed to load the routes: ${error.message}`];
    draw();
  });
  const stopStats = watchStats((found) => {
    stats = found;
    draw();
  });
  return () => {
    stopRoutes();
    stopStats();
  };
}

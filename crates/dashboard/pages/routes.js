// @ts-check
// The routes page: the contents of `swarmlite route ls`, including DNS failover, and each route's traffic.

import { may } from "./access.js";
import * as api from "./api.js";
import { element, fill, list, patch, row, search, table, withCode } from "./dom.js";
import { NO_STATS, trafficCell, watchStats } from "./stats.js";
import * as swarm from "./swarm.js";
import { compareNames, formatDuration, formatTime } from "./words.js";

/** @typedef {{Host: string, ExpiresAt?: string}} Certificate */
/** @typedef {{Name: string, Protocol: string, Rule: string, EntryPoints: string[], ServiceID: string, ServiceName: string, Port?: number, Backends: number, HealthyBackends: number, Certificates: Certificate[], Problems: string[]}} Route */
/** @typedef {{Name: string, Addresses: string[], ForeignAddresses: string[], ChangedAt?: string, FailingSince?: string}} DnsName */
/** @typedef {{ID: string, Hostname: string, Addresses: string[], State: string, Reason?: string}} DnsNode */
/** @typedef {{TTL?: number, Names: DnsName[], Nodes: DnsNode[], Problems: string[], Warnings: string[]}} Dns */

const INTERVAL_MS = 5000;
/** @type {Record<string, string>} */
const DNS_TONES = { published: "good", publishing: "busy", waiting: "busy", leaving: "busy", cached: "busy", down: "bad", disconnected: "bad", "proxy-error": "bad", unreachable: "bad" };

/** @param {Certificate[]} certificates */
const certificateCell = (certificates) => certificates.map(({ Host: host, ExpiresAt: expiresAt }) => {
  const prefix = certificates.length > 1 && `${host}: `;
  if (!expiresAt) return element("div.busy", {}, prefix, "not issued");
  const [now, end] = [Date.now(), Date.parse(expiresAt)];
  return element(end > now ? "div" : "div.bad", { title: formatTime(end) }, prefix, end > now ? `expires in ${formatDuration(now, end)}` : "expired");
});

/** @param {Route} route */
function backendCell({ ServiceID: service, Backends: desired, HealthyBackends: healthy }) {
  if (swarm.isInactive(service)) return element("span.badge.quiet", {}, swarm.services.get(service)?.Reason ?? "stopped");
  if (swarm.lacksQuorum()) return element("span.badge.busy", {}, "unknown");
  if (swarm.isDown(service)) return element("span.badge.bad", {}, "down");
  const tone = !desired ? "quiet" : healthy >= desired ? "good" : healthy ? "busy" : "bad";
  return element(`span.badge.${tone}`, {}, `${healthy} of ${desired} healthy`);
}

/** @param {string[]} addresses */
const addressCell = (addresses) => (addresses.length ? addresses.map((address) => element("div.mono", {}, address)) : "–");

/**
 * Shows the status of DNS failover in `section` while that is on. Returns a function that stops the updates.
 * @param {HTMLElement} section
 */
function watchDns(section) {
  const [namesView, names] = table("DNS records", "Name", "Published", "Not managed by the swarm", "Changed");
  const [nodesView, nodes] = table("Proxy nodes", "Node", "Public addresses", "State");
  const notes = element("div");
  fill(section, element("h2", {}, "DNS failover"), notes, namesView, element("h2", {}, "Proxy nodes"), nodesView);
  /** @param {Dns} dns */
  function draw(dns) {
    section.hidden = !dns.Names.length && !dns.Problems.length;
    patch(notes, ...dns.Problems.map((text) => element("p.bad", {}, withCode(text))), ...dns.Warnings.map((text) => element("p.busy", {}, withCode(text))),
      dns.TTL !== undefined && element("p.quiet", {}, `The records have a TTL of ${dns.TTL / 1e9} s.`));
    list(names, dns.Names, (name) => name.Name, (name) => JSON.stringify(name), (name) =>
      row(
        [element("strong", {}, name.Name), name.FailingSince && element("div.bad", {}, `failing since ${formatTime(Date.parse(name.FailingSince))}`)],
        addressCell(name.Addresses),
        addressCell(name.ForeignAddresses),
        name.ChangedAt ? formatTime(Date.parse(name.ChangedAt)) : "–",
      ));
    // Spare nodes need no attention, and a large swarm has many.
    const listed = dns.Nodes.filter((node) => node.State !== "spare").sort((a, b) => compareNames(a.Hostname, b.Hostname));
    list(nodes, listed, (node) => node.ID, (node) => JSON.stringify(node), (node) =>
      row(
        element("a", { href: `#/node/${node.ID}` }, node.Hostname),
        addressCell(node.Addresses),
        [element(`span.badge.${DNS_TONES[node.State] ?? "quiet"}`, {}, node.State), node.Reason && element("div.quiet", {}, withCode(node.Reason))],
      ));
  }
  return api.poll("/swarmlite/routes/dns?stale=1", INTERVAL_MS, draw, (error) => {
    draw({ Names: [], Nodes: [], Problems:  [`Failed to load the status: ${error.message}`], Warnings: [] });
  });
}

/** @param {HTMLElement} main */
export function routes(main) {
  const searchField = search("Search routes", draw);
  const [view, body] = table("Routes", "Route", "Service", "Protocol", "Backends", "Certificate", "Requests");
  const dnsSection = element("section", { hidden: true });
  fill(main, element("div.top", {}, element("h1", {}, "Routes"), searchField), view, dnsSection);
  const stopDns = may("readDns") ? watchDns(dnsSection) : undefined;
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
    list(body, found.entries(), ([at]) => String(at), ([, route]) => JSON.stringify([route, traffic(route), swarm.services.get(route.ServiceID), minute]), ([, route]) =>
      row(
        [element("strong", {}, route.Name), route.Rule !== route.Name && element("div.mono.quiet", {}, route.Rule),
          ...route.Problems.map((problem) => element("div.bad", {}, withCode(problem)))],
        [element("a", { href: `#/service/${route.ServiceID}` }, route.ServiceName), route.Port && element("div.quiet", {}, `port ${route.Port}`)],
        route.Protocol === "tcp" ? "tcp" : route.EntryPoints.join(", "),
        backendCell(route),
        route.Certificates.length ? certificateCell(route.Certificates) : "–",
        trafficCell(traffic(route)) ?? "–",
      ), all.length ? "No matching routes." : emptyText);
  }
  draw();
  const unsubscribe = swarm.subscribe(draw);
  const stopRoutes = api.poll("/swarmlite/routes?stale=1", INTERVAL_MS, (found) => {
    [all, emptyText] = [found, "No routes yet. Use `swarmlite service create --route HOST`, or Traefik labels."];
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
    unsubscribe();
    stopRoutes();
    stopStats();
    stopDns?.();
  };
}

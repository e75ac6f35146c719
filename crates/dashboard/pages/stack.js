// @ts-check
// The stack list, and the page of a stack: its services, versions, networks, secrets and configs.

import { may, mayPlanStack } from "./access.js";
import * as api from "./api.js";
import { deployStack } from "./deploy.js";
import { element, fill, list, row, search, table } from "./dom.js";
import { redrawOnChange } from "./others.js";
import { serviceTable } from "./services.js";
import { NO_STATS, watchStats } from "./stats.js";
import * as swarm from "./swarm.js";
import { versionsSection } from "./versions.js";
import { plural, compareNames, formatShortTime } from "./words.js";

/** @typedef {{Name: string, DataFrom: string, Drill?: boolean, Phase: string, ExpiresAt: string | null}} StackCopy */

/** The watch stream omits stack copies. */
const COPY_INTERVAL_MS = 10_000;

/** @param {StackCopy} copy */
function describeCopy({ DataFrom: source, Drill: isDrill, Phase: phase, ExpiresAt: expiry }) {
  const kind = isDrill ? "Restore drill" : source ? `Copy of ${source}` : "Temporary stack";
  return phase === "removing" ? `${kind} · being removed` : expiry ? `${kind} · expires ${formatShortTime(expiry)}` : kind;
}

/**
 * Returns a stack's status label, and the label's CSS class.
 * @param {swarm.Service[]} services
 * @param {Map<string, swarm.Task[]>} [tasksByService]
 * @returns {{label: string, tone: string}}
 */
function stackStatus(services, tasksByService) {
  const stopped = services.filter((service) => service.Stopped).length;
  if (stopped && stopped === services.length) return { label: "stopped", tone: "quiet" };
  const isInactive = services.length > 0 && services.every((service) => swarm.isInactive(service.ID));
  if (isInactive) return { label: [...new Set(services.map((service) => service.Reason ?? "inactive"))].join(", "), tone: "quiet" };
  const unhealthy = swarm.unhealthyCounts(services);
  const { running, desired } = swarm.taskCounts(services, tasksByService);
  const label = `${running} of ${plural(desired, "task")} running${stopped ? `, ${plural(stopped, "service")} stopped` : ""}`;
  if (unhealthy.length) return { label: [...unhealthy.map((count) => count.label), label].join(", "), tone: unhealthy[0].tone };
  return { label, tone: running < desired && !services[0].Health ? "bad" : "good" };
}

/** @param {HTMLElement} main */
export function stacks(main) {
  const searchField = search("Search stacks", draw);
  const [view, body] = table("Stacks", "Stack", "Services", "Tasks", "Routes and ports");
  const deploy = may("plan") && element("button.main", { click: () => deployStack() }, "Deploy a stack");
  fill(main, element("div.top", {}, element("h1", {}, "Stacks"), searchField, deploy), view);

  function draw() {
    const query = searchField.value.trim().toLowerCase();
    /** @type {Map<string, swarm.Service[]>} */
    const byStack = new Map();
    for (const service of swarm.services.values()) {
      const name = service.Stack;
      if (name && name.toLowerCase().includes(query)) byStack.set(name, [...(byStack.get(name) ?? []), service]);
    }
    const tasksByService = swarm.tasksBy("Service");
    const found = [...byStack].sort(([a], [b]) => compareNames(a, b)).map(([name, services]) => {
      const endpoints = new Set(services.flatMap((service) => [...(service.Routes ?? []), ...(service.Ports ?? [])]));
      return { name, count: services.length, endpoints: [...endpoints].sort(compareNames), ...stackStatus(services, tasksByService) };
    });
    list(body, found, ({ name }) => name, (summary) => JSON.stringify(summary), ({ name, count, endpoints, label, tone }) =>
      row(
        element("a", { href: `#/stack/${encodeURIComponent(name)}` }, name),
        count,
        element(`span.badge.${tone}`, {}, label),
        endpoints.map((endpoint) => element("div", {}, endpoint)),
      ), !swarm.status.lastUpdate ? "…" : query ? "No matching stacks." : "No stacks yet.");
  }
  draw();
  return swarm.subscribe(draw);
}

/**
 * @param {HTMLElement} main
 * @param {string} name
 */
export function stack(main, name) {
  const [view, drawRows] = serviceTable(false);
  const [state, copyNote, panel] = [element("p"), element("p.quiet", { hidden: true }), element("div.panel")];
  const deploy = mayPlanStack(name) && element("button.main", { click: () => deployStack(name) }, "Deploy a new version");
  const versions = mayPlanStack(name) ? versionsSection(name) : undefined;
  let stats = NO_STATS;
  fill(main, element("div.top", {}, element("div", {}, element("h1", {}, name), state, copyNote), deploy), view, versions?.view,
    element("h2", {}, "Other resources"), panel);

  function draw() {
    const stackServices = [...swarm.services.values()].filter((service) => service.Stack === name).sort((a, b) => compareNames(a.Name, b.Name));
    const { label, tone } = stackStatus(stackServices);
    fill(state, `Stack of ${plural(stackServices.length, "service")} · `, element(`span.${tone}`, {}, label));
    drawRows(stackServices, stats, swarm.status.lastUpdate ? "This stack has no services." : "…");
  }
  draw();
  const unsubscribe = swarm.subscribe(draw);
  const stopStats = watchStats((found) => {
    stats = found;
    draw();
  });
  const stopCopies = api.poll("/swarmlite/stack-copies", COPY_INTERVAL_MS, (/** @type {StackCopy[]} */ copies) => {
    const copy = copies.find(({ Name }) => Name === name);
    copyNote.textContent = copy ? describeCopy(copy) : "";
    copyNote.hidden = !copy;
  });
  const stopRedrawing = redrawOnChange(["network", "secret", "config"], panel, async () => {
    const label = [`${api.STACK_LABEL}=${name}`];
    const filter = api.filterQuery({ label });
    const inSwarm = api.filterQuery({ label, scope: ["swarm"] });
    const [networks, secrets, configs] = await Promise.all([
      api.get(`/networks?${inSwarm}`), api.get(`/secrets?${filter}`), may("readConfigs") ? api.get(`/configs?${filter}`) : [],
    ]);
    /** @type {[string, string, any[]][]} */
    const kinds = [["Networks", "networks", networks], ["Secrets", "secrets", secrets], ["Configs", "secrets", configs]];
    fill(panel, element("dl", {}, kinds.flatMap(([kind, page, all]) => [
      element("dt", {}, element("a", { href: `#/${page}` }, kind)),
      element("dd", {}, all.map((item) => item.Name ?? item.Spec.Name).sort(compareNames).join(", ") || "none"),
    ])));
  });
  return () => {
    unsubscribe();
    stopStats();
    stopCopies();
    versions?.stop();
    stopRedrawing();
  };
}

// @ts-check
// The service list, sorted by stack.

import { may } from "./access.js";
import { deployStack } from "./deploy.js";
import { element, fill, list, row, search, table } from "./dom.js";
import { pin } from "./pin.js";
import { showForm, previewChange } from "./plan.js";
import { NO_STATS, trafficCell, usageCells, watchStats } from "./stats.js";
import * as swarm from "./swarm.js";
import { withoutDigest, compareNames, updateLabel, updateTone } from "./words.js";

/** The short syntax of `docker service create --publish`, which publishes a port on every node. */
const PORT_PATTERN = "(\\d+)(?::(\\d+))?(?:/(tcp|udp))?";

/**
 * Creates a table of services.
 * @param {boolean} withStacks
 * @returns {[HTMLElement, (found: swarm.Service[], stats: import("./stats.js").Stats, emptyText: string) => void]} the table, and a function that fills it
 */
export function serviceTable(withStacks) {
  const [view, body] = table("Services", "Service", ...(withStacks ? ["Stack"] : []), "Tasks", "CPU", "Memory", "Requests", "Routes and ports", "Last update");
  return [view, (found, stats, emptyText) => {
    list(body, found, (service) => service.ID, (service) => JSON.stringify([service, stats.services.get(service.ID)]), (service) => {
      const { label, tone } = swarm.serviceStatus(service);
      const load = stats.services.get(service.ID);
      const stack = service.Stack && element("a", { href: `#/stack/${encodeURIComponent(service.Stack)}` }, service.Stack);
      return row(
        [element("a", { href: `#/service/${service.ID}` }, service.Name), element("div.mono.quiet", {}, withoutDigest(service.Image))],
        ...(withStacks ? [stack] : []),
        element(`span.badge.${tone}`, { title: service.Problem ?? "" }, label),
        ...usageCells(load?.Usage),
        trafficCell(load?.Traffic),
        [...(service.Routes ?? []), ...(service.Ports ?? [])].map((endpoint) => element("div", {}, endpoint)),
        !service.Stopped && service.Update && element(`span.${updateTone(service.Update)}`, {}, updateLabel(service.Update)),
      );
    }, emptyText);
  }];
}

/** @param {HTMLElement} main */
export function services(main) {
  const searchField = search("Search services", () => draw());
  const [view, drawRows] = serviceTable(true);
  // The form creates a service outside any stack, which only an administrator may do.
  const create = element("div.actions", {}, may("administer") && element("button", { click: createService }, "New service"),
    element("button.main", { click: () => deployStack() }, "Deploy a stack"));
  let stats = NO_STATS;
  fill(main, element("div.top", {}, element("h1", {}, "Services"), searchField, may("plan") && create), view);

  function draw() {
    const query = searchField.value.trim().toLowerCase();
    const found = [...swarm.services.values()]
      .filter((service) => `${service.Name} ${service.Image} ${service.Stack ?? ""}`.toLowerCase().includes(query))
      .sort((a, b) => compareNames(a.Stack ?? "", b.Stack ?? "") || compareNames(a.Name, b.Name));
    drawRows(found, stats, !swarm.status.lastUpdate ? "…" : query ? "No matching services." : "No services yet.");
  }
  draw();
  const unsubscribe = swarm.subscribe(draw);
  const stopStats = watchStats((found) => {
    stats = found;
    draw();
  });
  return () => {
    unsubscribe();
    stopStats();
  };
}

/** Shows a form that creates a service from the most common settings. */
function createService() {
  const fields = [
    { name: "name", label: "Name" },
    { name: "image", label: "Image" },
    { name: "replicas", label: "Replicas", type: "number", value: "1", min: 0 },
    { name: "publish", label: "Published port, such as 8080:80 or 5353:53/udp (optional)", optional: true, pattern: PORT_PATTERN },
    { name: "route", label: "Hostname for an HTTP route (optional)", optional: true },
  ];
  showForm("New service", fields, ({ name, image, replicas, publish, route }, back) => {
    const [, published, containerPort, protocol = "tcp"] = new RegExp(`^${PORT_PATTERN}$`).exec(publish) ?? [];
    const target = containerPort ?? published;
    const ports = published ? [{ PublishedPort: Number(published), TargetPort: Number(target), Protocol: protocol }] : [];
    const body = {
      Name: name,
      Labels: route ? { "swarmlite.route": route } : {},
      TaskTemplate: { ContainerSpec: { Image: "" } },
      Mode: { Replicated: { Replicas: Number(replicas) } },
      EndpointSpec: { Ports: ports },
    };
    const portNotes = published ? [`Port ${published} on every node forwards to container port ${target}/${protocol}.`] : [];
    const createRequest = async () => {
      const notes = [...portNotes, ...(await pin(body.TaskTemplate, image))];
      return { method: "POST", path: "/services/create", body, notes };
    };
    previewChange(`Create ${name}`, createRequest(), { back });
  });
}

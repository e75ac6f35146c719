// @ts-check
// One service: its tasks as they come and go, what is wrong, and what can be done.

import * as api from "./api.js";
import { detail } from "./detail.js";
import { element, fill, list, row, table } from "./dom.js";
import { pin } from "./pin.js";
import { ask, propose } from "./plan.js";
import * as swarm from "./swarm.js";
import { image, order, time, tone, update, updateTone, when } from "./words.js";

/** What the manager is asked for more than once, no more often than this. */
const PACE = 2000;
/** Tasks of a slot that have ended. */
const HISTORY = 4;

/**
 * @param {HTMLElement} main
 * @param {string} id
 */
export function service(main, id) {
  const [slots, body] = table("Tasks", "Task", "Now", "Node", "Since", "Image", "Before");
  const page = detail(main, slots);
  /** @type {any} */
  let spec;
  let [asked, planned, ended] = [0, 0, false];

  function draw() {
    const known = swarm.services.get(id);
    if (!known) return page.gone("service");
    const { words, tone } = swarm.state(known, [...swarm.tasks.values()].filter((task) => task.Service === id));
    const how = [element(`span.${tone}`, {}, words), known.Update && element(`span.${updateTone(known.Update)}`, {}, ` · ${update(known.Update)}`)];
    page.head(known.Name, how, known.Mode, () => [element("a.button", { href: `#/output/${id}` }, "Logs"), ...actions(known)]);
    more();
  }

  /** Asks for what the short picture does not have, when something has changed. */
  function more() {
    if (planned) return;
    planned = window.setTimeout(async () => {
      [planned, asked] = [0, Date.now()];
      try {
        const [found, tasks, reasons] = await Promise.all([
          api.get(`/services/${id}`),
          api.get(`/tasks?${api.filtered({ service: [id] })}`),
          api.get(`/swarmlite/services/${id}/why`),
        ]);
        if (ended) return;
        spec = found;
        drawTasks(tasks);
        drawWhy(reasons);
        drawFacts(found);
      } catch (error) {
        if (!ended && swarm.services.has(id)) fill(page.notice, element("p.bad", {}, String(/** @type {Error} */ (error).message)));
      }
    }, Math.max(0, asked + PACE - Date.now()));
  }

  /** @param {any[]} all */
  function drawTasks(all) {
    /** @type {Map<string, any[]>} */
    const places = new Map();
    for (const task of all.sort((a, b) => Date.parse(b.CreatedAt) - Date.parse(a.CreatedAt))) {
      const place = task.Slot ? String(task.Slot).padStart(9, "0") : (task.NodeID ?? "");
      places.set(place, [...(places.get(place) ?? []), task]);
    }
    const found = [...places].sort(([a], [b]) => order(a, b));
    list(body, found, ([place]) => place, ([, tasks]) => JSON.stringify(tasks.slice(0, HISTORY + 1).map((task) => [task.ID, task.Status.State, task.NodeID])), ([, tasks]) => {
      // While one comes in the place of another, both are there.
      const [task, ...before] = tasks;
      const node = swarm.nodes.get(task.NodeID);
      const now = [element(`span.${tone(task.Status.State)}`, {}, task.Status.State), task.Status.Err && element("div.bad", {}, task.Status.Err)];
      const container = task.Status.ContainerStatus?.ContainerID;
      return row(
        [task.Slot ? `${spec.Spec.Name}.${task.Slot}` : spec.Spec.Name,
          container && task.Status.State === "running" && !api.isViewer() && element("div", {}, element("a", { href: `#/output/${id}/${task.ID}` }, "shell"))],
        now,
        node && element("a", { href: `#/node/${node.ID}` }, node.Name),
        when(task.Status.Timestamp),
        element("span.mono", {}, image(task.Spec.ContainerSpec?.Image ?? "")),
        before.slice(0, HISTORY).map((old) => {
          const code = old.Status.ContainerStatus?.ExitCode;
          return element("div.quiet", { title: `${time(old.Status.Timestamp)} ${old.Status.Err ?? ""}` },
            `${old.Status.State}${code ? ` (exit code ${code})` : ""}, ${when(old.Status.Timestamp)}`);
        }),
      );
    });
  }

  /** @param {any} reasons */
  function drawWhy(reasons) {
    const isMoving = /updating|started/.test(swarm.services.get(id)?.Update ?? "");
    // What holds for many is said once.
    /** @type {Map<string, {name: string, more: number, line: string, rejected: any[]}>} */
    const groups = new Map();
    for (const { Name: name, Line: line, Rejected: rejected } of reasons.Tasks) {
      const key = JSON.stringify([line, rejected]);
      const known = groups.get(key);
      if (known) known.more += 1;
      else groups.set(key, { name, more: 0, line, rejected });
    }
    const tasks = [...groups.values()].slice(0, isMoving ? 3 : 12);
    // The first says how it is as a whole, which is news only where it is not well.
    const lines = reasons.Lines.slice(tasks.length ? 0 : 1);
    if (!lines.length && !tasks.length) return fill(page.notice);
    const isUnwell = tasks.length > 0 || Boolean(reasons.RouteFaults);
    const title = isMoving ? "What happens now" : isUnwell ? "Why it is not as it should be" : "Worth knowing";
    const about = element(`div.notice${isUnwell && !isMoving ? "" : ".mild"}`, {}, element("strong", {}, title), element("ul", {},
      lines.map((/** @type {string} */ line) => element("li", {}, line)),
      tasks.map(({ name, more, line, rejected }) => element("li", {}, `${name}${more ? ` and ${more} more` : ""}: ${line}`,
        rejected.length > 0 && element("ul", {}, rejected.slice(0, 12).map((node) => element("li", {}, `${node.Hostname}: ${node.Reason}`)))))));
    if (page.notice.textContent !== about.textContent) fill(page.notice, about);
  }

  /** @param {any} found */
  function drawFacts(found) {
    const { Spec } = found;
    const container = Spec.TaskTemplate.ContainerSpec ?? {};
    /**
     * @param {any[] | undefined} all
     * @param {string} key
     */
    const names = (all, key) => (all ?? []).map((one) => one[key]).join(", ");
    page.facts([
      ["Image", element("span.mono", {}, container.Image)],
      ["Made", time(found.CreatedAt)],
      ["Changed", time(found.UpdatedAt)],
      ["Routes", Spec.Labels?.["swarmlite.route"]],
      ["Ports", (found.Endpoint.Ports ?? []).map((/** @type {any} */ port) => `${port.PublishedPort} → ${port.TargetPort}/${port.Protocol}`).join(", ")],
      ["Networks", (found.Endpoint.VirtualIPs ?? []).map((/** @type {any} */ ip) => ip.Addr).join(", ")],
      ["Only on nodes", (Spec.TaskTemplate.Placement?.Constraints ?? []).join(", ")],
      ["Secrets", names(container.Secrets, "SecretName")],
      ["Configs", names(container.Configs, "ConfigName")],
      ["Volumes", (container.Mounts ?? []).map((/** @type {any} */ mount) => `${mount.Source ?? ""} → ${mount.Target}`).join(", ")],
    ]);
  }

  draw();
  const unfollow = swarm.follow(draw);
  return () => {
    ended = true;
    clearTimeout(planned);
    unfollow();
  };
}

/** @param {swarm.Service} service */
function actions(service) {
  /**
   * A change of the service as it is now.
   * @param {(spec: any) => void} change
   * @param {string} [more]
   */
  const changed = async (change, more = "") => {
    const found = await api.get(`/services/${service.ID}`);
    change(found.Spec);
    return { method: "POST", path: `/services/${service.ID}/update?version=${found.Version.Index}${more}`, body: found.Spec };
  };
  const { Name: name } = service;
  const now = () => swarm.services.get(service.ID) ?? service;
  const scale = () => {
    const field = { name: "replicas", label: "Tasks", type: "number", value: String(now().Replicas), min: 0 };
    ask(`Scale ${name}`, [field], ({ replicas }, back) => {
      const wanted = changed((spec) => (spec.Mode.Replicated.Replicas = Number(replicas)));
      propose(`Scale ${name} to ${replicas}`, wanted, { back });
    });
  };
  /** @param {string} image */
  const renewed = async (image) => {
    const change = await changed(() => {});
    return { ...change, notes: await pin(change.body.TaskTemplate, image) };
  };
  const renew = () =>
    ask(`Update ${name}`, [{ name: "image", label: "Image", value: image(now().Image) }], ({ image }, back) =>
      propose(`Update ${name} to ${image}`, renewed(image), { back }));
  const restart = () => propose(`Restart ${name}`, changed((spec) => (spec.TaskTemplate.ForceUpdate = (spec.TaskTemplate.ForceUpdate ?? 0) + 1)));
  const back = () => propose(`Roll ${name} back`, changed(() => {}, "&rollback=previous"));
  const remove = () => propose(`Remove ${name}`, { method: "DELETE", path: `/services/${service.ID}` }, { done: () => (location.hash = "#/services") });
  return [
    service.Mode === "replicated" && element("button", { click: scale }, "Scale"),
    element("button", { click: renew }, "Update"),
    element("button", { click: restart }, "Restart"),
    element("button", { click: back }, "Roll back"),
    element("button", { click: remove }, "Remove"),
  ];
}

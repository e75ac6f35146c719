// @ts-check
// The service page: tasks, problems, details and actions.

import { may } from "./access.js";
import * as api from "./api.js";
import { AUTOSCALE_LABEL, editBounds } from "./autoscale.js";
import { canarySection } from "./canary.js";
import { hasSafeDefaults, planStackOperation, previewServiceUpdate } from "./deploy.js";
import { detailPage } from "./detail.js";
import { element, fill, list, patch, row, table, withCode } from "./dom.js";
import { editService } from "./edit.js";
import { historySection } from "./history.js";
import { pin } from "./pin.js";
import { confirmPlan, planChange, showForm, previewChange } from "./plan.js";
import { usageCells, watchStats } from "./stats.js";
import * as swarm from "./swarm.js";
import { logExcerpt, rollBackService } from "./versions.js";
import { withoutDigest, compareNames, formatTime, taskTone, updateLabel, updateTone, formatShortTime, sentence } from "./words.js";

/** The minimum interval between requests for the service's details. */
const REFRESH_INTERVAL_MS = 2000;
/** The number of previous tasks shown per slot. */
const MAX_HISTORY = 4;

/**
 * @param {HTMLElement} main
 * @param {string} id
 */
export function service(main, id) {
  const [slots, body] = table("Tasks", "Task", "State", "Node", "CPU", "Memory", "Since", "Image", "History");
  /** @type {any[]} */
  let allTasks = [];
  /** @type {Set<string>} */
  let canaries = new Set();
  /** @type {Map<string, import("./stats.js").Usage | undefined>} */
  let taskUsage = new Map();
  const canary = canarySection(id, (tasks) => {
    canaries = new Set(tasks);
    drawTasks();
  });
  const autoscaling = element("section.panel", { hidden: true });
  const history = historySection([element("h2", {}, "Tasks"), slots], "service", id);
  const failure = element("section.panel.failed-release", { hidden: true });
  const page = detailPage(main, failure, canary.view, autoscaling, history.view);
  const stopStats = watchStats((stats) => {
    const load = stats.services.get(id);
    page.usage(load);
    taskUsage = new Map(load?.Tasks.map((task) => [task.ID, task.Usage]));
    drawTasks();
  }, id);
  /** @type {any} */
  let spec;
  let [lastFetch, timer, isClosed] = [0, 0, false];

  function draw() {
    const summary = swarm.services.get(id);
    if (!summary) return page.notFound("service", id);
    const { label, tone } = swarm.serviceStatus(summary);
    const status = [element(`span.badge.${tone}`, {}, label), " ", !summary.Stopped && summary.Update && element(`span.badge.${updateTone(summary.Update)}`, {}, updateLabel(summary.Update))];
    page.head(summary.Name, status, `${summary.Mode} ${summary.Stopped}`, () => [
      may("readLogs") && element("a.button", { href: `#/output/${id}` }, "Logs"),
      ...(may("plan") ? actions(summary, () => Boolean(spec?.Spec.Labels?.[AUTOSCALE_LABEL])) : []),
    ]);
    scheduleRefresh();
  }

  /** Schedules a request for the details that the watch stream does not include. */
  function scheduleRefresh() {
    if (timer) return;
    timer = window.setTimeout(async () => {
      [timer, lastFetch] = [0, Date.now()];
      try {
        // `stale=1` reads the manager's local state. Without quorum, ordinary reads would wait for a leader and occupy
        // all of the browser's connections.
        const [found, tasks, reasons] = await Promise.all([
          api.get(`/services/${id}?stale=1`),
          api.get(`/tasks?stale=1&${api.filterQuery({ service: [id] })}`),
          api.get(`/swarmlite/services/${id}/why?stale=1&logs=1`),
        ]);
        if (isClosed) return;
        [spec, allTasks] = [found, tasks];
        drawTasks();
        const lines = splitDiagnosis(reasons, found.UpdateStatus);
        drawAutoscaling(lines.autoscaling);
        drawDiagnosis({ ...reasons, Lines: lines.general });
        drawFailure(reasons, found.UpdateStatus?.State);
        drawDetails(found);
      } catch (error) {
        if (!isClosed && swarm.services.has(id)) fill(page.notice, element("p.bad", {}, withCode(String(/** @type {Error} */ (error).message))));
      }
    }, Math.max(0, lastFetch + REFRESH_INTERVAL_MS - Date.now()));
  }

  /** @param {string[]} lines */
  function drawAutoscaling(lines) {
    autoscaling.hidden = !lines.length;
    patch(autoscaling, element("div.heading", {}, element("h2", {}, "Autoscaling"), element("code", {}, spec.Spec.Labels?.[AUTOSCALE_LABEL]),
      may("plan") && element("button", { click: () => editBounds(id, spec.Spec.Name) }, "Edit bounds")),
      ...lines.map((line) => element("p", {}, withCode(sentence(line.replace(/^autoscaling: /, ""))))));
  }

  function drawTasks() {
    /** @param {any} task */
    const isRetired = (task) => Number(["shutdown", "remove"].includes(task.DesiredState));
    /** @type {Map<string, any[]>} */
    const bySlot = new Map();
    for (const task of allTasks.sort((a, b) => isRetired(a) - isRetired(b) || Date.parse(b.CreatedAt) - Date.parse(a.CreatedAt))) {
      // The table has one row per slot. A canary runs alongside the old task of its slot, so give it a separate row.
      const slot = `${task.Slot ?? task.NodeID ?? ""}${canaries.has(task.ID) ? " canary" : ""}`;
      bySlot.set(slot, [...(bySlot.get(slot) ?? []), task]);
    }
    const found = [...bySlot].sort(([a], [b]) => compareNames(a, b));
    list(body, found, ([slot]) => slot, ([, tasks]) => JSON.stringify(tasks.slice(0, MAX_HISTORY + 1).map((task) => [task.ID, swarm.stateInService(id, task.Status.State), task.NodeID, taskUsage.get(task.ID)])), ([, tasks]) => {
      // The sort above puts the current task first, even if the slot has a newer task, such as a canary that was rolled
      // back.
      const [task, ...before] = tasks;
      const node = swarm.nodes.get(task.NodeID);
      const label = swarm.stateInService(id, task.Status.State);
      const state = [element(`span.badge.${taskTone(label)}`, {}, label),
        task.Status.Err && element(label === "stopped" ? "div.quiet" : "div.bad", {}, withCode(task.Status.Err))];
      const container = task.Status.ContainerStatus?.ContainerID;
      return row(
        [task.Slot ? `${spec.Spec.Name}.${task.Slot}` : spec.Spec.Name,
          canaries.has(task.ID) && element("span.badge.busy", {}, "canary"),
          container && task.Status.State === "running" && may("exec") && element("a.badge", { href: `#/output/${id}/${task.ID}` }, "shell")],
        state,
        node && element("a", { href: `#/node/${node.ID}` }, node.Name),
        ...usageCells(taskUsage.get(task.ID)),
        element("span.number", {}, formatShortTime(task.Status.Timestamp)),
        element("span.mono", {}, withoutDigest(task.Spec.ContainerSpec?.Image ?? "")),
        before.slice(0, MAX_HISTORY).map((old) => {
          const code = old.Status.ContainerStatus?.ExitCode;
          return element("div.quiet", { title: `${formatTime(old.Status.Timestamp)} ${withCode(old.Status.Err ?? "").textContent}` },
            `${old.Status.State}${code ? ` (exit code ${code})` : ""}, ${formatShortTime(old.Status.Timestamp)}`);
        }),
      );
    });
  }

  /** @param {any} reasons */
  function drawDiagnosis(reasons) {
    const isUpdating = !swarm.isStopped(id) && /updating|started/.test(swarm.services.get(id)?.Update ?? "");
    // Group tasks that have the same explanation.
    /** @type {Map<string, {name: string, more: number, line: string, rejected: any[]}>} */
    const groups = new Map();
    for (const { Name: name, Line: line, Rejected: rejected } of reasons.Tasks) {
      const key = JSON.stringify([line, rejected]);
      const group = groups.get(key);
      if (group) group.more += 1;
      else groups.set(key, { name, more: 0, line, rejected });
    }
    const tasks = [...groups.values()].slice(0, isUpdating ? 3 : 12);
    // The first line is the overall status, which is worth showing only if some task has a problem.
    const lines = reasons.Lines.slice(tasks.length ? 0 : 1);
    const { Problem: problem, Health: health } = swarm.services.get(id) ?? {};
    if (problem && !tasks.length && !lines.includes(problem)) lines.unshift(problem);
    if (!lines.length && !tasks.length) return fill(page.notice);
    const hasProblems = !swarm.isInactive(id) && (tasks.length > 0 || Boolean(reasons.RouteFaults || (problem && health !== "healthy")));
    const title = isUpdating ? "Update in progress" : hasProblems ? "Problems" : "Notes";
    const notice = element(`div.notice${hasProblems && !isUpdating ? "" : ".mild"}`, {}, element("strong", {}, title), element("ul", {},
      lines.map((/** @type {string} */ line) => element("li", {}, withCode(line))),
      tasks.map(({ name, more, line, rejected }) => element("li", {}, `${name}${more ? ` and ${more} more` : ""}: `, withCode(line),
        rejected.length > 0 && element("ul", {}, rejected.slice(0, 12).map((node) => element("li", {}, `${node.Hostname}: `, withCode(node.Reason))))))));
    if (page.notice.textContent !== notice.textContent) fill(page.notice, notice);
  }

  /**
   * Shows the task that failed last, while a task has a problem or after an update that did not complete.
   * @param {{Tasks: unknown[], LastFailure?: {TaskID: string, Lines: string[]}}} reasons
   * @param {string} [update] the state of the last update
   */
  function drawFailure({ Tasks: problems, LastFailure: output }, update = "") {
    const [task] = allTasks.filter(({ Status }) => ["failed", "rejected"].includes(Status.State))
      .sort((a, b) => Date.parse(b.Status.Timestamp) - Date.parse(a.Status.Timestamp));
    failure.hidden = !task || !(problems.length || /rollback|paused/.test(update));
    if (failure.hidden) return;
    patch(failure, element("div.heading", {}, element("h2", {}, "Last failed task")),
      element("p", {}, `${formatShortTime(task.Status.Timestamp)}, ${withoutDigest(task.Spec.ContainerSpec?.Image ?? "")}: `, element("span.bad", {}, withCode(task.Status.Err ?? task.Status.State))),
      logExcerpt(spec.Spec.Name, output?.TaskID === task.ID ? output?.Lines : []));
  }

  /** @param {any} found */
  function drawDetails(found) {
    const { Spec } = found;
    const container = Spec.TaskTemplate.ContainerSpec ?? {};
    /**
     * @param {any[] | undefined} all
     * @param {string} key
     */
    const names = (all, key) => (all ?? []).map((item) => item[key]).join(", ");
    page.details([
      ["Image", element("span.mono", {}, container.Image)],
      ["Created", formatTime(found.CreatedAt)],
      ["Updated", formatTime(found.UpdatedAt)],
      ["Routes", Spec.Labels?.["swarmlite.route"]],
      ["Ports", (found.Endpoint.Ports ?? []).map((/** @type {any} */ port) => `${port.PublishedPort} → ${port.TargetPort}/${port.Protocol}`).join(", ")],
      ["Networks", (found.Endpoint.VirtualIPs ?? []).map((/** @type {any} */ ip) => ip.Addr).join(", ")],
      ["Constraints", (Spec.TaskTemplate.Placement?.Constraints ?? []).join(", ")],
      ["Secrets", names(container.Secrets, "SecretName")],
      ["Configs", names(container.Configs, "ConfigName")],
      ["Volumes", (container.Mounts ?? []).map((/** @type {any} */ mount) => `${mount.Source ?? ""} → ${mount.Target}`).join(", ")],
    ]);
  }

  draw();
  const unsubscribe = swarm.subscribe(draw);
  return () => {
    isClosed = true;
    clearTimeout(timer);
    canary.stop();
    history.stop();
    stopStats();
    unsubscribe();
  };
}

/**
 * Splits the output of `service why` into general lines and autoscaling lines. In the input, the autoscaling lines
 * follow the general ones. Lines about canaries are dropped, because canaries have their own section.
 * @param {{Lines: string[], CanaryAnalysis?: string}} reasons
 * @param {{Message: string, CanaryPhase?: string}} [status] the service's update status
 */
function splitDiagnosis({ Lines: lines, CanaryAnalysis: analysis }, status) {
  const isAboutCanary = (/** @type {string} */ line) => !!status?.CanaryPhase
    && ((status.CanaryPhase !== "paused" && line.startsWith(status.Message)) || (analysis !== undefined && line.endsWith(analysis)));
  const first = lines.findIndex((line) => line.startsWith("autoscaling: "));
  const autoscaling = first < 0 ? [] : lines.slice(first).filter((line) => !isAboutCanary(line) && !/^and \d+ more task/.test(line));
  // The first line is always the overall status.
  const general = lines.filter((line, at) => at === 0 || !(autoscaling.includes(line) || isAboutCanary(line)));
  return { general, autoscaling };
}

/**
 * @param {swarm.Service} service
 * @param {() => boolean} isAutoscaled
 */
function actions(service, isAutoscaled) {
  /**
   * Builds an update request by applying `change` to the service's current spec.
   * @param {(spec: any) => void} change
   * @param {string} [query]
   */
  const updateRequest = async (change, query = "") => {
    const found = await api.get(`/services/${service.ID}`);
    change(found.Spec);
    return { method: "POST", path: `/services/${service.ID}/update?version=${found.Version.Index}${query}`, body: found.Spec };
  };
  const { Name: name } = service;
  const current = () => swarm.services.get(service.ID) ?? service;
  const scale = () => {
    const field = { name: "replicas", label: "Replicas", type: "number", value: String(current().Replicas), min: 0 };
    showForm(`Scale ${name}`, [field], ({ replicas }, back) => {
      const request = updateRequest((spec) => {
        if (spec.Labels?.[AUTOSCALE_LABEL]) throw new Error(`Cannot scale ${name}: it is autoscaled. Select Edit bounds instead.`);
        spec.Mode.Replicated.Replicas = Number(replicas);
      });
      previewChange(`Scale ${name} to ${replicas}`, request, { back });
    });
  };
  /** @param {string} image */
  const imageUpdateRequest = async (image) => {
    const change = await updateRequest(() => {});
    return { ...change, notes: await pin(change.body.TaskTemplate, image) };
  };
  const updateImage = () =>
    showForm(`Update ${name}`, [{ name: "image", label: "Image", value: withoutDigest(current().Image) }], ({ image }, back) =>
      previewServiceUpdate(`Update ${name} to ${image}`, imageUpdateRequest(image), { back }));
  const restart = () => confirmPlan(`Restart ${name}`, async () => ((await hasSafeDefaults(service.Stack))
    ? planStackOperation(service.Stack ?? "", "deploy", { Restart: [name] })
    : planChange(await updateRequest((spec) => (spec.TaskTemplate.ForceUpdate = (spec.TaskTemplate.ForceUpdate ?? 0) + 1)))));
  const start = () => previewChange(`Start ${name}`, { method: "POST", path: `/swarmlite/services/${service.ID}/start` });
  const rollBack = () => rollBackService(service.Stack, `Roll back ${name}`, () => updateRequest(() => {}, "&rollback=previous"));
  const remove = () => previewChange(`Remove ${name}`, { method: "DELETE", path: `/services/${service.ID}` }, { done: () => (location.hash = "#/services") });
  return [
    service.Mode === "replicated" && element("button", { click: () => (isAutoscaled() ? editBounds(service.ID, name) : scale()) }, "Scale"),
    element("button", { click: updateImage }, "Update"),
    element("button", { click: () => editService(service) }, "Edit"),
    service.Stopped ? element("button", { click: start }, "Start") : element("button", { click: restart }, "Restart"),
    element("button", { click: rollBack }, "Roll back"),
    element("button.danger", { click: remove }, "Remove"),
  ];
}

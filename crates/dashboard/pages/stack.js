// @ts-check
// The home page, which lists the stacks, and the page of a stack: its release, services, versions and other resources.

import { may, mayPlanStack } from "./access.js";
import * as api from "./api.js";
import { backupsSection } from "./backups.js";
import { healthSummary } from "./board.js";
import { deployStack } from "./deploy.js";
import { element, fill, list, patch, row, search, table, withCode } from "./dom.js";
import { redrawOnChange } from "./others.js";
import { serviceTable } from "./services.js";
import { NO_STATS, watchStats } from "./stats.js";
import * as swarm from "./swarm.js";
import { failureNotice, outcomeBadge, shortCommit, versionsSection } from "./versions.js";
import { plural, compareNames, formatDuration, formatShortTime, sentence } from "./words.js";

/** @typedef {{Name: string, DataFrom: string, Drill?: boolean, Phase: string, ExpiresAt: string | null}} StackCopy */
/** @typedef {{Name: string, URLs: string[], Ports: string[]}} ServiceReport */
/** @typedef {{Name: string, BackupHealth: string, BackedUpAt: string | null}} VolumeReport */
/** @typedef {{Source: string, Omission?: string, Reason?: string}} MountReport */
/** @typedef {{Name: string, Version: number | null, Outcome: string, Commit: string, DeployedAt: string | null, Services: ServiceReport[], Certificates: import("./routes.js").Certificate[], Volumes: VolumeReport[], Mounts?: MountReport[], NodeLosses?: {Node: string, Cost: string, Remedy?: string, StandbyNode?: string, StandbyAt?: string}[]}} StackReport */
/** @typedef {{Stacks: StackReport[], Problems: string[], Warnings?: string[]}} StatusReport */

/** The watch stream omits versions, certificates and backups. */
const STATUS_INTERVAL_MS = 5000;
/** @type {StatusReport} */
const NO_STATUS = { Stacks: [], Problems: [] };
/** The number of links, and of volumes, in a row of the stack list. The stack's page shows all. */
const MAX_IN_ROW = 4;
/** @type {Record<string, string>} the CSS class for each health of a volume's backups */
const BACKUP_TONES = { ok: "good", overdue: "bad", failed: "bad" };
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
 * @returns {{label: string, tone: string}}
 */
function stackStatus(services) {
  const stopped = services.filter((service) => service.Stopped).length;
  if (stopped && stopped === services.length) return { label: "stopped", tone: "quiet" };
  const isInactive = services.length > 0 && services.every((service) => swarm.isInactive(service.ID));
  if (isInactive) return { label: [...new Set(services.map((service) => service.Reason ?? "inactive"))].join(", "), tone: "quiet" };
  const unhealthy = swarm.unhealthyCounts(services);
  const { running, desired } = swarm.taskCounts(services);
  const label = `${swarm.describeCounts({ running, desired })}${stopped ? `, ${plural(stopped, "service")} stopped` : ""}`;
  if (unhealthy.length) return { label: [...unhealthy.map((count) => count.label), label].join(", "), tone: unhealthy[0].tone };
  return { label, tone: swarm.lacksQuorum() ? "busy" : running < desired && !services[0].Health ? "bad" : "good" };
}

/**
 * Keeps the manager's status report up to date. Returns a function that stops the updates.
 * @param {string} stack empty for all stacks that the user may see
 * @param {(report: StatusReport) => void} onReport after a failure, the report has only that as its problem
 */
function watchStatus(stack, onReport) {
  return api.poll(`/swarmlite/status?stale=1${stack && `&stack=${encodeURIComponent(stack)}`}`, STATUS_INTERVAL_MS, onReport, (error) => {
    onReport({ Stacks: [], Problems:  [`Failed to load the versions, links and backups: ${error.message}`] });
  });
}

/** Creates the views of a report's problems and warnings, and a function that fills them. */
function statusNotes() {
  const [problemLines, warningLines, caption] = [element("ul"), element("ul"), element("summary")];
  const problems = element("div.notice.status", { hidden: true }, problemLines);
  const warnings = element("details.warnings.status", { hidden: true }, caption, warningLines);
  /** @param {string} line */
  const item = (line) => element("li", {}, withCode(line));
  /** @param {StatusReport} report */
  const draw = ({ Problems: problemTexts, Warnings: warningTexts = [] }) => {
    [problems.hidden, warnings.hidden] = [!problemTexts.length, !warningTexts.length];
    caption.textContent = plural(warningTexts.length, "warning");
    patch(problemLines, ...problemTexts.map(item));
    patch(warningLines, ...warningTexts.map(item));
  };
  return { problems, warnings, draw };
}

/** @param {string} time */
const ago = (time) => `${formatDuration(Date.parse(time), Date.now())} ago`;

/**
 * Renders the version that runs.
 * @param {StackReport | undefined} report
 * @returns {HTMLElement[]}
 */
function versionLines(report) {
  if (!report) return [];
  const { Version: version, Outcome: outcome, Commit: commit, DeployedAt: time } = report;
  if (version === null) return [element("div.quiet", {}, "not recorded")];
  return [
    element("div", {}, `Version ${version} `, outcome !== "succeeded" && outcomeBadge(outcome)),
    ...[time && `deployed ${ago(time)}`, commit && `commit ${shortCommit(commit)}`].filter(Boolean).map((text) => element("div.quiet.number", {}, text)),
  ];
}

/**
 * Renders a route's URL, with a warning if a browser would reject it for its certificate.
 * @param {string} url
 * @param {StackReport["Certificates"]} certificates
 */
function urlLine(url, certificates) {
  const [, scheme, host] = /^(https?):\/\/([^/]+)/.exec(url) ?? [];
  const expiry = certificates.find(({ Host }) => Host === host)?.ExpiresAt;
  const fault = scheme === "https" && (!expiry ? "no certificate" : Date.parse(expiry) < Date.now() && "certificate expired");
  // A wildcard is no address to open.
  const link = host && !host.includes("*") ? element("a", { href: url, target: "_blank", rel: "noopener noreferrer" }, url) : url;
  return element("div.links", {}, link, fault && " ", fault && element("span.bad.number", {}, `(${fault})`));
}

/**
 * Renders a stack's URLs, and then its other routes and its ports as text.
 * @param {StackReport | undefined} report
 * @param {swarm.Service[]} services
 */
function linkLines(report, services) {
  const reports = new Map(report?.Services.map((service) => [service.Name, service]));
  const urls = new Set(report?.Services.flatMap((service) => service.URLs));
  const others = new Set(services.flatMap(({ Name: name, Routes: routes = [], Ports: ports = [] }) => {
    const found = reports.get(name);
    return [...(found?.URLs.length ? [] : routes), ...(found?.Ports ?? ports)];
  }));
  return [
    ...[...urls].map((url) => urlLine(url, report?.Certificates ?? [])),
    ...[...others].sort(compareNames).map((text) => element("div.links", {}, text)),
  ];
}

/**
 * Renders the backups of a stack's volumes, the failing ones first, and the other data that backups omit.
 * @param {StackReport | undefined} report
 */
function backupLines(report) {
  const [volumes, mounts] = [report?.Volumes ?? [], report?.Mounts ?? []];
  const omitted = new Map(mounts.filter((mount) => mount.Omission).map((mount) => [mount.Source, mount.Reason]));
  const lines = volumes.map(({ Name: name, BackupHealth: health, BackedUpAt: time }) => {
    const state = omitted.get(name) ?? (health === "ok" ? "" : `backup ${health.replace("-", " ")}`);
    omitted.delete(name);
    return { name, tone: BACKUP_TONES[health] ?? "quiet", text: [state, time && `backed up ${ago(time)}`].filter(Boolean).join(", ") };
  });
  for (const [name, reason = "not backed up"] of omitted) lines.push({ name, tone: "quiet", text: reason });
  return lines.sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"))
    .map(({ name, tone, text }) => element("div.backups", {}, `${name}: `, element(`span.${tone}`, {}, withCode(text))));
}

/**
 * Renders what the loss of each node with the stack's data would cost.
 * @param {StackReport | undefined} report
 */
function lossLines(report) {
  return (report?.NodeLosses ?? []).map(({ Node: node, Cost: cost, Remedy: remedy }) =>
    element("div", {}, withCode(`If node ${node} is lost: ${[cost, remedy].filter(Boolean).join("; ")}`)));
}

/**
 * Renders the node and the age of each standby of a stack's data.
 * @param {StackReport | undefined} report
 */
const standbyLines = (report) => (report?.NodeLosses ?? []).flatMap(({ StandbyNode: node, StandbyAt: time }) =>
  (time ? [element("div.backups", {}, `standby on ${node}: ${formatDuration(Date.parse(time), Date.now())} old`)] : []));

/**
 * Shortens lines for a cell of the stack list.
 * @param {HTMLElement[]} lines
 */
function cell(lines) {
  if (lines.length <= MAX_IN_ROW) return lines.length ? lines : "–";
  return [...lines.slice(0, MAX_IN_ROW - 1), element("div.quiet", {}, `and ${lines.length - MAX_IN_ROW + 1} more`)];
}

/** @param {HTMLElement} main */
export function stacks(main) {
  const searchField = search("Search stacks", draw);
  const [view, body] = table("Stacks", "Stack", "Version", "Health", "Links", "Backups");
  const deploy = may("plan") && element("button.main", { click: () => deployStack() }, "Deploy a stack");
  const [summary, loose, notes] = [element("p"), element("p.warnings", { hidden: true }), statusNotes()];
  fill(main, element("div.top", {}, element("div", {}, element("h1", {}, "Stacks"), summary), searchField, deploy), notes.problems, view, loose, notes.warnings);
  let [status, reportCount] = [NO_STATUS, 0];

  function draw() {
    patch(summary, ...healthSummary());
    const query = searchField.value.trim().toLowerCase();
    /** @type {Map<string, swarm.Service[]>} */
    const byStack = new Map();
    let looseCount = 0;
    for (const service of swarm.services.values()) {
      const name = service.Stack;
      if (!name) looseCount += 1;
      else if (name.toLowerCase().includes(query)) byStack.set(name, [...(byStack.get(name) ?? []), service]);
    }
    loose.hidden = !looseCount;
    patch(loose, element("a", { href: "#/services" }, `${plural(looseCount, "service is", "services are")} in no stack`));
    const reports = new Map(status.Stacks.map((report) => [report.Name, report]));
    const found = [...byStack].sort(([a], [b]) => compareNames(a, b)).map(([name, services]) => ({ name, services, ...stackStatus(services) }));
    // Every report redraws the rows, even an unchanged one, because they show ages.
    list(body, found, ({ name }) => name, (stack) => JSON.stringify([stack, reportCount]), ({ name, services, label, tone }) =>
      row(
        [element("a", { href: `#/stack/${encodeURIComponent(name)}` }, name), element("div.quiet.number", {}, plural(services.length, "service"))],
        cell(versionLines(reports.get(name))),
        element(`span.badge.${tone}`, {}, label),
        cell(linkLines(reports.get(name), services)),
        [cell(backupLines(reports.get(name))), standbyLines(reports.get(name))].flat(),
      ), !swarm.status.lastUpdate ? "…" : query ? "No matching stacks." : "No stacks yet. Run `swarmlite deploy` in the directory of a Compose file.");
  }
  draw();
  const unsubscribe = swarm.subscribe(draw);
  const stopStatus = watchStatus("", (report) => {
    [status, reportCount] = [report, reportCount + 1];
    notes.draw(report);
    draw();
  });
  return () => {
    unsubscribe();
    stopStatus();
  };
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
  const [facts, notes, failure, backups] = [element("dl"), statusNotes(), failureNotice(name), backupsSection(name)];
  const release = element("div.panel.release", { hidden: true }, facts);
  let stats = NO_STATS;
  fill(main, element("div.top", {}, element("div", {}, element("h1", {}, name), state, copyNote), versions?.rollBackButton, deploy),
    notes.problems, failure.view, release, view, notes.warnings, backups.view, versions?.view, element("h2", {}, "Other resources"), panel);

  const ownServices = () => [...swarm.services.values()].filter((service) => service.Stack === name).sort((a, b) => compareNames(a.Name, b.Name));

  function draw() {
    const stackServices = ownServices();
    const { label, tone } = stackStatus(stackServices);
    fill(state, `Stack of ${plural(stackServices.length, "service")}`, ...(stackServices.length ? [" · ", element(`span.${tone}`, {}, label)] : []));
    drawRows(stackServices, stats, swarm.status.lastUpdate ? "This stack has no services." : "…");
  }
  draw();
  const unsubscribe = swarm.subscribe(draw);
  const stopStatus = watchStatus(name, (status) => {
    const report = status.Stacks.find(({ Name }) => Name === name);
    const rows = Object.entries({ running: versionLines(report), links: linkLines(report, ownServices()), backups: backupLines(report), "node loss": lossLines(report) });
    release.hidden = !report;
    patch(facts, ...rows.flatMap(([label, lines]) => (lines.length ? [element("dt", {}, sentence(label)), element("dd", {}, lines)] : [])));
    notes.draw(status);
    backups.setHasData(backupLines(report).length > 0);
    versions?.setRunning(report?.Version ?? null);
  });
  const stopStats = watchStats((found) => {
    stats = found;
    draw();
  });
  const stopCopies = api.poll("/swarmlite/stack-copies?stale=1", COPY_INTERVAL_MS, (/** @type {StackCopy[]} */ copies) => {
    const copy = copies.find(({ Name }) => Name === name);
    copyNote.textContent = copy ? describeCopy(copy) : "";
    copyNote.hidden = !copy;
  });
  const stopRedrawing = redrawOnChange(["network", "secret", "config"], panel, async () => {
    const label = [`${api.STACK_LABEL}=${name}`];
    const filter = api.filterQuery({ label });
    const inSwarm = api.filterQuery({ label, scope: ["swarm"] });
    const [networks, secrets, configs] = await Promise.all([
      api.get(`/networks?stale=1&${inSwarm}`), api.get(`/secrets?stale=1&${filter}`), may("readConfigs") ? api.get(`/configs?stale=1&${filter}`) : [],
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
    stopStatus();
    failure.stop();
    backups.stop();
    stopCopies();
    versions?.stop();
    stopRedrawing();
  };
}

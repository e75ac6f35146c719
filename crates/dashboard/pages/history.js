// @ts-check
// The History section: usage and traffic charts for the swarm, a node or a service, with a time range selector.

import * as api from "./api.js";
import { chart, describeDeployment } from "./chart.js";
import { element, fill, patch, withCode } from "./dom.js";
import { errorShare } from "./stats.js";
import { formatBytes, formatCores, formatLatency, formatNumber, formatPercent, formatShortTime } from "./words.js";

const INTERVAL_MS = 10_000;
const RANGE_HOURS = [1, 6, 24];
const MAX_LISTED_DEPLOYMENTS = 3;
/** The width at which the style sheet switches to the layout for phones. */
const PHONE = matchMedia("(max-width: 700px)");

/** @param {number} bytes */
const formatRate = (bytes) => `${formatBytes(bytes)}/s`;

/** @type {Record<string, import("./chart.js").ChartSpec>} */
const CHARTS = {
  cpu: { title: "CPU", format: formatCores, minTop: 1e8, series: [
    { name: "Used", style: "primary", value: (point) => point.Usage?.NanoCPUs },
    { name: "Reserved", style: "reference", value: (point) => point.Reserved.NanoCPUs },
  ] },
  memory: { title: "Memory", format: formatBytes, minTop: 2 ** 20, isBinary: true, series: [
    { name: "Used", style: "primary", value: (point) => point.Usage?.MemoryBytes },
    { name: "Reserved", style: "reference", value: (point) => point.Reserved.MemoryBytes },
  ] },
  tasks: { title: "Tasks", format: formatNumber, minTop: 2, series: [{ name: "Running", style: "primary", value: (point) => point.Tasks }] },
  requests: { title: "Requests", format: (rate) => `${formatNumber(rate)}/s`, minTop: 1, series: [
    { name: "Rate", style: "secondary", value: (point) => point.Traffic?.RequestRate },
  ] },
  errors: { title: "Errors", format: formatPercent, minTop: 0.01, series: [{ name: "5xx", style: "failure", value: (point) => errorShare(point.Traffic) }] },
  latency: { title: "Latency", format: formatLatency, minTop: 10, series: [
    { name: "p50", style: "secondary", value: (point) => point.Traffic?.P50 },
    { name: "p95", style: "tertiary", value: (point) => point.Traffic?.P95 },
    { name: "p99", style: "reference", value: (point) => point.Traffic?.P99 },
  ] },
  network: { title: "Network", format: formatRate, minTop: 2048, isBinary: true, series: [
    { name: "In", style: "primary", value: (point) => point.Usage?.ReceiveRate },
    { name: "Out", style: "tertiary", value: (point) => point.Usage?.TransmitRate },
  ] },
  disk: { title: "Disk I/O", format: formatRate, minTop: 2048, isBinary: true, series: [
    { name: "Read", style: "primary", value: (point) => point.Usage?.ReadRate },
    { name: "Write", style: "tertiary", value: (point) => point.Usage?.WriteRate },
  ] },
};

/** The selected range, which all pages share. */
let rangeHours = RANGE_HOURS[0];

/**
 * Creates a section of charts that refresh until `stop` is called, together with the page's tasks.
 * @param {HTMLElement[]} taskViews shown after the charts, or before them for a service or on a phone
 * @param {"node" | "service"} [kind] without it, the charts show the whole swarm
 * @param {string} [id]
 */
export function historySection(taskViews, kind, id = "") {
  const { cpu, memory, tasks, requests, errors, latency, network, disk } = CHARTS;
  const charts = [requests, errors, latency, cpu, memory, tasks, ...(kind ? [network, disk] : [])].map(chart);
  const message = element("p.panel.empty", {}, "Loading…");
  const deployments = element("ul.deployments", { "aria-label": "Latest deployments" });
  const buttons = RANGE_HOURS.map((hours) => element("button", { click: () => selectRange(hours) }, `${hours} h`));
  const section = element("section", {},
    element("div.heading", {}, element("h2", {}, "History"), element("div.segments", { role: "group", "aria-label": "Time range" }, buttons)),
    message, element("div.charts", {}, charts.map((one) => one.view)), deployments);
  const view = element("div", {}, taskViews);
  // Move the element instead of using CSS `order`, so that screen readers and the Tab key follow the same order.
  const placeCharts = () => (kind === "service" || PHONE.matches ? view.append(section) : view.prepend(section));
  placeCharts();
  PHONE.addEventListener("change", placeCharts);
  let stopPolling = () => {};

  /**
   * @param {import("./stats.js").History} history
   * @param {string} [emptyText]
   */
  function draw(history, emptyText = "No samples in this range yet.") {
    // Count back from the latest point, because the browser's clock may differ from the manager's.
    const start = (history.Points.at(-1)?.Time ?? 0) - rangeHours * 3600;
    /** @param {{Time: number}} item */
    const isInRange = (item) => item.Time >= start;
    const visible = { Step: history.Step, Points: history.Points.filter(isInRange), Deployments: history.Deployments.filter(isInRange) };
    message.hidden = visible.Points.length > 0;
    fill(message, withCode(emptyText));
    for (const one of charts) one.draw(visible);
    patch(deployments, ...visible.Deployments.slice(-MAX_LISTED_DEPLOYMENTS).map((deployment) =>
      element(`li.marker${deployment.Rollback ? ".rollback" : ""}`, {}, `${formatShortTime(deployment.Time * 1000)} ${describeDeployment(deployment)}`)));
  }

  /** @param {number} hours */
  function selectRange(hours) {
    rangeHours = hours;
    buttons.forEach((button, at) => button.setAttribute("aria-pressed", String(RANGE_HOURS[at] === hours)));
    stopPolling();
    const path = `/swarmlite/stats/history?range=${hours > 1 ? 24 : 1}h&stale=1${kind ? `&${kind}=${encodeURIComponent(id)}` : ""}`;
    stopPolling = api.poll(path, INTERVAL_MS, draw, (error) => draw({ Step: 1, Points: [], Deployments: [] }, `Failed to load the history: ${error.message}`));
  }
  selectRange(rangeHours);
  const stop = () => {
    stopPolling();
    PHONE.removeEventListener("change", placeCharts);
  };
  return { view, stop };
}

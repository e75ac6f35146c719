// @ts-check
// A time-series chart with deployment markers. The pointer or the arrow keys select the point that its legend shows.

import { element, fill, svg } from "./dom.js";
import { formatShortTime, withoutDigest } from "./words.js";

/** @typedef {import("./stats.js").Point} Point */
/** @typedef {import("./stats.js").Deployment} Deployment */
/** @typedef {{name: string, style: string, value: (point: Point) => number | undefined}} Series `style` is a CSS class */
/**
 * @typedef {object} ChartSpec
 * @property {string} title
 * @property {Series[]} series
 * @property {(value: number) => string} format
 * @property {number} minTop the y-axis extends to at least this value, so that noise does not fill the chart
 * @property {boolean} [isBinary] whether the axis ends at a power of two
 */

/** The line has a gap where two points are more than this many sampling intervals (`Step`) apart. */
const GAP_STEPS = 2.5;
const MIN_SPAN_SECONDS = 240;
const MAX_NAMED_DEPLOYMENTS = 3;

/**
 * Returns a round number that is at least `value`.
 * @param {number} value
 * @param {boolean} [isBinary]
 */
function roundUp(value, isBinary) {
  if (isBinary) return 2 ** Math.ceil(Math.log2(value));
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return magnitude * ([1, 2, 4, 6, 8].find((factor) => factor * magnitude >= value) ?? 10);
}

/**
 * Splits a series into runs of consecutive samples, so that a missing sample is not drawn as a value.
 * @param {import("./stats.js").History} history
 * @param {Series} series
 */
function runs({ Points: points, Step: step }, series) {
  /** @type {{time: number, value: number}[][]} */
  const found = [];
  let previous = -Infinity;
  for (const point of points) {
    const value = series.value(point);
    if (value !== undefined) {
      if (point.Time - previous > step * GAP_STEPS) found.push([]);
      found[found.length - 1].push({ time: point.Time, value });
    }
    previous = value === undefined ? -Infinity : point.Time;
  }
  return found;
}

/** @param {Deployment} deployment */
export const describeDeployment = ({ Service: service, Image: image, Rollback: isRollback }) =>
  `${service}: ${isRollback ? "rolled back to" : "deployed"} ${withoutDigest(image)}`;

/** @param {ChartSpec} spec */
export function chart({ title, series, format, minTop, isBinary }) {
  const drawing = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" });
  const [cursor, tooltip] = [element("div.cursor"), element("div.tooltip")];
  const [yAxis, xAxis] = ["y", "x"].map((axis) => element(`div.${axis}-axis`, { "aria-hidden": "true" }));
  const legend = element("div.legend");
  const plot = element("div.plot", { tabindex: 0, role: "slider", "aria-label": `${title} over time`, "aria-valuemin": 0 }, drawing, cursor, tooltip);
  const view = element("figure.panel.chart", { hidden: true }, element("figcaption", {}, element("h3", {}, title), legend), yAxis, plot, xAxis);
  /** @type {import("./stats.js").History} */
  let history = { Step: 1, Points: [], Deployments: [] };
  let [start, end] = [0, 1];
  /** @type {number | undefined} */
  let selectedTime;

  /** @param {number} time */
  const x = (time) => (100 * (time - start)) / (end - start);
  /** @param {number} time */
  const nearestIndex = (time) =>
    history.Points.reduce((best, point, at, all) => (Math.abs(point.Time - time) < Math.abs(all[best].Time - time) ? at : best), 0);

  /** @param {number} [time] without it, the legend shows the latest point */
  function select(time) {
    selectedTime = time;
    const index = nearestIndex(time ?? end);
    const point = history.Points[index];
    if (!point) return;
    const values = series.map(({ value }) => value(point)).map((value) => (value === undefined ? "–" : format(value)));
    fill(legend, ...series.map(({ name, style }, at) => element(`span.${style}`, {}, `${name} `, element("strong", {}, values[at]))));
    const deployments = history.Deployments.filter(({ Time }) => Math.abs(Time - point.Time) <= history.Step);
    const lines = [formatShortTime(point.Time * 1000), ...deployments.slice(-MAX_NAMED_DEPLOYMENTS).map(describeDeployment)];
    fill(tooltip, ...lines.map((line) => element("div", {}, line)));
    cursor.hidden = tooltip.hidden = time === undefined;
    cursor.style.left = `${x(point.Time)}%`;
    tooltip.classList.toggle("right", x(point.Time) > 50);
    plot.setAttribute("aria-valuemax", String(history.Points.length - 1));
    plot.setAttribute("aria-valuenow", String(index));
    plot.setAttribute("aria-valuetext", [...lines, ...series.map(({ name }, at) => `${name} ${values[at]}`)].join(", "));
  }

  /** @param {PointerEvent} event */
  function onPointer(event) {
    const { left, width } = plot.getBoundingClientRect();
    select(start + ((event.clientX - left) / width) * (end - start));
  }
  plot.addEventListener("pointermove", onPointer);
  plot.addEventListener("pointerdown", onPointer);
  plot.addEventListener("pointerleave", (event) => event.pointerType === "touch" || select());
  plot.addEventListener("blur", () => select());
  plot.addEventListener("keydown", (event) => {
    const index = nearestIndex(selectedTime ?? end);
    const target = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: history.Points.length - 1 }[event.key];
    if (target === undefined) return;
    event.preventDefault();
    select((history.Points[target] ?? history.Points[index]).Time);
  });

  /**
   * Draws a history, or hides the chart if its first series has no sample.
   * @param {import("./stats.js").History} latest
   */
  function draw(latest) {
    history = latest;
    const lines = series.map((one) => runs(history, one));
    view.hidden = !lines[0].length;
    if (view.hidden) return;
    const times = [...history.Points, ...history.Deployments].map(({ Time }) => Time);
    end = Math.max(...times);
    start = Math.min(...times, end - MIN_SPAN_SECONDS);
    const top = roundUp(Math.max(minTop, ...lines.flat(2).map(({ value }) => value * 1.05)), isBinary);
    const paths = series.flatMap(({ style }, at) => lines[at].map((run) => {
      // `h0` makes a single sample visible as a dot.
      const line = `M${run.map(({ time, value }) => `${x(time)},${100 - (100 * value) / top}`).join("L")}h0`;
      const area = at === 0 ? [svg("path", { class: "area", d: `${line}V100H${x(run[0].time)}Z` })] : [];
      return svg("g", { class: style }, ...area, svg("path", { class: "series", d: line }));
    }));
    const markers = history.Deployments.map(({ Time, Rollback }) => svg("g", { class: `marker${Rollback ? " rollback" : ""}` },
      svg("path", { d: `M${x(Time)},0V100` }), svg("path", { class: "dot", d: `M${x(Time)},0h0` })));
    fill(drawing, svg("path", { class: "grid", d: "M0,0H100M0,50H100M0,100H100" }), ...markers, ...paths.reverse());
    fill(yAxis, ...[top, top / 2, 0].map((value) => element("span", {}, format(value))));
    fill(xAxis, ...[start, (start + end) / 2, end].map((time) =>
      element("span", {}, new Date(time * 1000).toLocaleTimeString(undefined, { timeStyle: "short" }))));
    select(selectedTime);
  }
  return { view, draw };
}

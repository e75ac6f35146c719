// @ts-check
// The audit page: who changed which object, when, from where and with what result.

import * as api from "./api.js";
import { VERBATIM, element, fill, labeled, list, row, search, table, withCode } from "./dom.js";
import { formatTime, plural } from "./words.js";

/** @typedef {{Time: string, User: string, From: string, Node: string, Action: string, Object: string, Stack: string, Result: string, Detail: string, Omitted?: number}} AuditRecord */

/** The maximum number of entries requested and shown. */
const MAX_ENTRIES = 500;
const INTERVAL_MS = 10_000;
/** @type {[string, number][]} the label and the hours of each period; 0 selects the whole log */
const PERIODS = [["1 h", 1], ["24 h", 24], ["7 days", 7 * 24], ["30 days", 30 * 24], ["All", 0]];

/** The actions whose work continues after the request. If it fails, the swarm adds an entry. */
const LASTING = /^(service|stack|volume) (create|update|deploy|rollback|backup|restore|move)/;

/** @param {AuditRecord} entry */
function resultBadge({ Result: result, Action: action }) {
  if (result === "ok" && LASTING.test(action)) return element("span.badge.quiet", {}, "accepted");
  return element(`span.badge.${result === "ok" ? "good" : result === "unknown" ? "busy" : "bad"}`, {}, result);
}

/** @param {AuditRecord} entry */
const entryRow = (entry) => row(
  element("span.number", {}, formatTime(entry.Time)),
  [entry.User || element("span.quiet", {}, "unknown"), element("div.quiet", {}, entry.From), entry.Node && element("div.quiet", {}, `through ${entry.Node}`)],
  entry.Action,
  [entry.Object, entry.Stack && element("div.quiet", {}, `stack ${entry.Stack}`)],
  resultBadge(entry),
  [entry.Result === "ok" ? entry.Detail : withCode(entry.Detail ?? ""), entry.Omitted ? element("div.quiet", {}, `The rate limit left out ${plural(entry.Omitted, "earlier rejection")}.`) : null],
);

/** @param {HTMLElement} main */
export function audit(main) {
  const [view, body] = table("Audit log", "Time", "User", "Action", "Object", "Result", "Detail");
  view.classList.add("audit");
  const saved = new URLSearchParams(location.hash.split("?")[1]);
  const searchField = search("Search these entries", () => {
    saveFilters();
    draw(loaded);
  });
  searchField.value = saved.get("search") ?? "";
  /** @type {AuditRecord[]} */
  let loaded = [];
  const inputs = ["user", "stack"].map((name) =>
    /** @type {HTMLInputElement} */ (element("input", { ...VERBATIM, name, placeholder: "all", value: saved.get(name) })));
  const buttons = PERIODS.map(([label, hours]) => element("button", { type: "button", click: () => load(hours) }, label));
  const limit = element("p.quiet", { hidden: true }, `Only the latest ${MAX_ENTRIES} matching entries are shown and searched. To see more, use the filters or `,
    element("code", {}, "swarmlite audit"), ".");
  let [periodHours, stopPolling] = [PERIODS.find(([, hours]) => String(hours) === saved.get("hours"))?.[1] ?? 0, () => {}];
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    load(periodHours);
  };
  fill(main, element("div.top", {}, element("h1", {}, "Audit log"), searchField),
    element("form.filters", { submit }, labeled("User", inputs[0]), labeled("Stack", inputs[1]), element("button", {}, "Filter"),
      element("div.segments", { role: "group", "aria-label": "Period" }, buttons)),
    limit, view);

  /**
   * @param {AuditRecord[]} entries oldest first
   * @param {string} [emptyText]
   */
  function draw(entries, emptyText = "No matching entries.") {
    loaded = entries;
    limit.hidden = entries.length < MAX_ENTRIES;
    const query = searchField.value.trim().toLowerCase();
    const found = entries.filter((entry) => [entry.User, entry.Action, entry.Object, entry.Stack, entry.Detail].join("\n").toLowerCase().includes(query));
    list(body, found.reverse().entries(), ([at]) => String(at), ([, entry]) => JSON.stringify(entry), ([, entry]) => entryRow(entry), emptyText);
  }

  /** Keeps the filters in the URL, for a reload or a link. */
  function saveFilters() {
    const filters = [...inputs.map(({ name, value }) => [name, value]), ["search", searchField.value], ["hours", periodHours ? String(periodHours) : ""]];
    const query = String(new URLSearchParams(filters.filter(([, value]) => value)));
    history.replaceState(null, "", `#/audit${query && `?${query}`}`);
  }

  /** @param {number} hours */
  function load(hours) {
    periodHours = hours;
    saveFilters();
    buttons.forEach((button, at) => button.setAttribute("aria-pressed", String(PERIODS[at][1] === hours)));
    const query = new URLSearchParams({ stale: "1", tail: String(MAX_ENTRIES) });
    for (const { name, value } of inputs) if (value.trim()) query.set(name, value.trim());
    if (hours) query.set("since", String(Math.floor(Date.now() / 1000) - hours * 3600));
    stopPolling();
    draw([], "Loading…");
    stopPolling = api.poll(`/swarmlite/audit?${query}`, INTERVAL_MS, draw, (error) => {
      draw([], `Failed to load the audit log: ${error.message}`);
    });
  }
  load(periodHours);
  return () => stopPolling();
}

// @ts-check
// The events page: recent changes and who made them.

import * as api from "./api.js";
import { element, fill, row, lineFilter, table, withCode } from "./dom.js";
import { formatTime } from "./words.js";

/** The maximum number of events shown. */
const MAX_EVENTS = 500;

/**
 * Display names for event attributes.
 * @type {Record<string, string>}
 */
const ATTRIBUTE_LABELS = { updatestate: "update" };

/**
 * Describes an event. Returns an empty string if the event should be hidden.
 * @param {any} event
 */
function describe(event) {
  const { by, name, "autoscale.reason": reason, ...attributes } = event.Actor.Attributes;
  if (event.Action.startsWith("operation_")) {
    const { kind, outcome = "started", error } = attributes;
    return `${kind} of ${name ? `volume ${name}` : "the swarm"} ${outcome}${error ? `: ${error}` : ""}`;
  }
  const changes = Object.keys(attributes)
    .filter((key) => key.endsWith(".new"))
    .map((key) => key.slice(0, -4))
    .map((attribute) => `${ATTRIBUTE_LABELS[attribute] ?? attribute} ${attributes[`${attribute}.old`] || "none"} → ${attributes[`${attribute}.new`] || "none"}`);
  // Hide the swarm's internal updates to an object.
  if (!by && !changes.length && event.Action === "update") return "";
  const verb = { create: "was created", remove: "was removed", update: "was updated" }[/** @type {string} */ (event.Action)] ?? event.Action;
  return `${event.Type} ${name || event.Actor.ID} ${verb}${changes.length ? `: ${changes.join(", ")}` : ""}${reason ? `; ${reason}` : ""}`;
}

/** @param {HTMLElement} main */
export function events(main) {
  const controller = new AbortController();
  const [eventTable, body] = table("Events", "Time", "Event", "Actor");
  const [searchField, applyFilter] = lineFilter("Search events", body);
  const empty = element("p.empty", {}, "No matching events.");
  fill(main, element("div.top", {}, element("h1", {}, "Events"), searchField), eventTable, empty);
  const drawEmpty = () => (empty.hidden = Boolean(body.querySelector("tr:not([hidden])")));
  searchField.addEventListener("input", drawEmpty);
  let last = 0;
  api.reconnectLoop(controller.signal, async (signal) => {
    // After a reconnect, the server resends the events whose timestamp equals `since`. The loop skips these duplicates
    // by comparing with `before`. It cannot compare with `last`, which advances with each event: if two new events had
    // the same timestamp, the second would be skipped.
    const before = last;
    const since = before ? (before / 1e9).toFixed(9) : 1;
    for await (const event of api.jsonLines(`/events?since=${since}&${api.filterQuery({ scope: ["swarm"] })}`, signal)) {
      const description = describe(event);
      if (event.timeNano <= before || !description) continue;
      last = event.timeNano;
      const { by: author, "by.user": user } = event.Actor.Attributes;
      const by = user ? `${author} (user ${user})` : (author ?? element("span.quiet", {}, "system"));
      const line = row(element("span.number", {}, formatTime(event.timeNano / 1e6)), description, by);
      applyFilter(line);
      body.prepend(line);
      while (body.childElementCount > MAX_EVENTS) body.lastElementChild?.remove();
      drawEmpty();
    }
  }).catch((error) => eventTable.before(element("p.notice", { role: "alert" }, withCode(error.message))));
  return () => controller.abort();
}

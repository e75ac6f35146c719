// @ts-check
// Nothing is changed here before it was shown what would come of it.

import * as api from "./api.js";
import { element, fill, heard } from "./dom.js";
import * as swarm from "./swarm.js";
import { ago, count, hue, order } from "./words.js";

/** What is said when a connection has broken after the button was pressed. */
const UNKNOWN = "The connection has broken, and this may or may not have been done: look before you try again.";

/** @typedef {{method: string, path: string, body?: unknown, notes?: string[]}} Change and what is to be said of it */
/** @typedef {{done?: () => void, back?: () => void}} More what follows, and the way back to what was typed */

/** @param {HTMLDialogElement} box */
function show(box) {
  document.body.append(box);
  box.showModal();
}

/**
 * @param {string} title
 * @param {...import("./dom.js").Child} children
 */
function dialog(title, ...children) {
  const box = /** @type {HTMLDialogElement} */ (element("dialog", { "aria-label": title, close: () => box.remove() }));
  fill(box, element("div.inner", {}, element("h2", {}, title), ...children));
  // A key that is held down would answer what nobody has read.
  box.addEventListener("keydown", (event) => event.repeat && event.key === "Enter" && event.preventDefault());
  show(box);
  return box;
}

/**
 * Asks for words first, such as a new image.
 * @param {string} title
 * @param {{name: string, label: string, value?: string, type?: string, optional?: boolean, min?: number, pattern?: string}[]} fields
 * @param {(values: Record<string, string>, back: () => void) => void} then `back` leads here again, with what was typed
 */
export function ask(title, fields, then) {
  const inputs = fields.map(({ name, value = "", type = "text", optional = false, min, pattern }) =>
    /** @type {HTMLInputElement} */ (element("input", { name, type, value, required: !optional, min, pattern, autocomplete: "off" })));
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    box.close();
    then(Object.fromEntries(inputs.map((input) => [input.name, input.value.trim()])), () => show(box));
  };
  const box = dialog(title, element("form", { submit }, fields.map((field, at) => element("label", {}, element("span", {}, field.label), inputs[at])),
    element("div.actions", {}, element("button", { type: "button", click: () => box.close() }, "Cancel"), element("button.main", {}, "Show what would happen"))));
  inputs[0]?.select();
}

/**
 * Shows what would come of a change, and makes it if that is wanted.
 * @param {string} title
 * @param {Change | Promise<Change>} wanted
 * @param {More} [more]
 */
export async function propose(title, wanted, more = {}) {
  const inner = element("div", { "aria-live": "polite" }, element("p.quiet", {}, "Working out what would happen …"));
  const make = /** @type {HTMLButtonElement} */ (element("button.main", { disabled: true }, title));
  const leave = element("button", { click: () => box.close() }, more.back ? "Back" : "Cancel");
  const box = dialog(title, inner, element("div.actions", {}, leave, make));
  let isAsked = false;
  box.addEventListener("close", () => isAsked || more.back?.());
  if (swarm.now.managersMayFail === null) {
    fill(inner, failed(new Error("Too few managers answer: nothing can be changed until more of them are back.")));
    return;
  }
  try {
    const change = await wanted;
    const plan = `${change.path}${change.path.includes("?") ? "&" : "?"}plan=1`;
    const forecast = await (await api.call(change.method, plan, change.body)).json();
    fill(inner, ...(change.notes ?? []).map((note) => element("p", {}, note)), ...told(forecast));
    make.disabled = !forecast.Changes;
    make.addEventListener("click", async () => {
      make.disabled = true;
      isAsked = true;
      try {
        await api.call(change.method, change.path, change.body);
        box.close();
        more.done?.();
      } catch (error) {
        const why = failed(error instanceof api.Refused ? error : new Error(UNKNOWN));
        // Who did not wait for it has to know, too.
        if (!box.open || !box.isConnected) return tellLater(title, why, more.back);
        isAsked = false;
        fill(inner, why);
      }
    });
  } catch (error) {
    fill(inner, failed(error));
  }
}

/**
 * Says why a change has failed whose dialog is gone: one that went with its page counts as open, and opens no more.
 * @param {string} title
 * @param {HTMLElement} why
 * @param {() => void} [back]
 */
function tellLater(title, why, back) {
  const leave = element("button.main", { click: () => box.close() }, back ? "Back" : "Close");
  const box = dialog(title, why, element("div.actions", {}, leave));
  if (back) box.addEventListener("close", back);
}

/**
 * What if a node were lost: nothing can be done about it but to know.
 * @param {swarm.SwarmNode} node
 */
export async function whatIfLost(node) {
  const title = `If ${node.Name} were lost`;
  const inner = element("div", { "aria-live": "polite" }, element("p.quiet", {}, "Working out what would happen …"));
  const box = dialog(title, inner, element("div.actions", {}, element("button.main", { click: () => box.close() }, "Close")));
  if (node.Role === "manager" && node.State !== "down" && !swarm.now.managersMayFail) {
    fill(inner, failed(new Error("Too few managers would be left: what runs elsewhere would go on, and nothing could be started or changed.")));
    return;
  }
  try {
    fill(inner, ...told(await (await api.call("POST", "/swarmlite/simulate", { Kill: [node.ID] })).json()));
  } catch (error) {
    fill(inner, failed(error));
  }
}

/** @param {unknown} error */
function failed(error) {
  return element("p.bad", { role: "alert" }, `${/** @type {Error} */ (error).message}`);
}

/**
 * A forecast, with a picture of before and after.
 * @param {any} forecast
 */
function told(forecast) {
  if (!forecast.Changes) return [element("p", {}, "Nothing would change.")];
  const places = picture(forecast);
  // Those that have no place now are no matter of this change.
  const now = new Set([...swarm.tasks.values()].filter((task) => !task.Node).map(swarm.taskName));
  const placeless = forecast.Unplaced.map((/** @type {any} */ task) => ({ ...task, name: `${task.Service}${task.Slot ? `.${task.Slot}` : ""}` }))
    .filter((/** @type {any} */ task) => !now.has(task.name));
  return [
    ...forecast.Objects.map((/** @type {string} */ text) => element("p", {}, text)),
    ...forecast.Services.map(outage),
    ...(forecast.Warnings ?? []).map((/** @type {string} */ text) => element("div.notice", {}, text)),
    placeless.length > 0 && element("div.notice", {}, element("p", {}, `${count(placeless.length, "task finds", "tasks find")} no place:`),
      element("ul", {}, placeless.slice(0, 8).map((/** @type {any} */ task) => element("li", {}, `${task.name}: ${task.Reason}`)))),
    places,
    forecast.Steps.length > 0 && element("details", {}, element("summary", {}, count(forecast.Steps.length, "step")), element("ol.steps", {}, forecast.Steps.slice(0, 200).map(step))),
    ...forecast.Notes.map((/** @type {string} */ text) => element("p.quiet", {}, text)),
  ];
}

/** @param {any} service */
function outage(service) {
  const { Service: name, WantedBefore: before, WantedAfter: after, LeastRunning: least, DipMs: dip } = service;
  const number = before === after ? "" : `${before} → ${count(after, "task")}. `;
  const full = Math.min(before, after);
  if (!number && !full) return null;
  const text = least >= full || !dip ? "All that are there go on meanwhile." : `For ${ago(0, dip)}, ${least} of ${full} run.`;
  return element(`p${!dip ? "" : least === 0 && full > 0 ? ".bad" : least < full ? ".busy" : ""}`, {}, element("strong", {}, name), `: ${number}${full ? text : ""}`);
}

/** @param {any} step */
function step(step) {
  const name = `${step.Service}${step.Slot ? `.${step.Slot}` : ""}`;
  const where = step.FromNode && step.ToNode ? `from ${step.FromNode} to ${step.ToNode}` : step.ToNode ? `on ${step.ToNode}` : step.FromNode ? `on ${step.FromNode}` : "";
  return element("li", {}, `${(step.AtMs / 1000).toFixed(1)} s: ${step.Action} ${name} ${where}${step.Why ? `, as ${step.Why}` : ""}`);
}

/**
 * Each node where something would be other than it is: what stays, leaves and comes.
 * @param {any} forecast
 */
function picture(forecast) {
  const concerned = new Set(forecast.Services.map((/** @type {any} */ service) => service.Service));
  /** @type {Map<string, {name: string, before: Map<string, number>, after: Map<string, number>}>} */
  const places = new Map();
  /**
   * @param {string} id
   * @param {string} name
   */
  const place = (id, name) => {
    const known = places.get(id) ?? { name, before: new Map(), after: new Map() };
    places.set(id, known);
    return known;
  };
  for (const task of swarm.tasks.values()) {
    const name = swarm.services.get(task.Service)?.Name ?? "";
    if (!task.Node || task.Desired !== "running" || !concerned.has(name)) continue;
    const { before } = place(task.Node, swarm.nodes.get(task.Node)?.Name ?? "");
    before.set(name, (before.get(name) ?? 0) + 1);
  }
  for (const landing of forecast.Landing) {
    const { after } = place(landing.Node, landing.Hostname);
    for (const [name, number] of Object.entries(landing.Tasks)) if (concerned.has(name)) after.set(name, Number(number));
  }
  const rows = [];
  for (const { name, before, after } of [...places.values()].sort((a, b) => order(a.name, b.name))) {
    const blocks = [];
    let isOther = false;
    for (const service of new Set([...before.keys(), ...after.keys()])) {
      const [was, will] = [before.get(service) ?? 0, after.get(service) ?? 0];
      isOther ||= was !== will;
      for (let at = 0; at < Math.max(was, will); at++) {
        const [kind, words] = at >= was ? [".comes", "comes"] : at >= will ? [".leaves", "leaves"] : ["", "stays"];
        blocks.push(element(`span.task${kind}`, { hue: hue(service), title: `${service} ${words}` }, at >= was ? `+ ${service}` : service, heard(` ${words}`)));
      }
    }
    if (isOther) rows.push(element("span", {}, name), element("div.tasks", {}, blocks.slice(0, 60)));
  }
  return rows.length > 0 && element("div.move", { role: "group", "aria-label": "Before and after, by node" }, rows.slice(0, 80));
}

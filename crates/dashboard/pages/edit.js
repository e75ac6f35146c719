// @ts-check
// The form that edits a service's environment, reservations and limits. Untouched fields keep their exact values.

import * as api from "./api.js";
import { element, labeled } from "./dom.js";
import { previewChange, showCustomForm, showError } from "./plan.js";

const RESOURCE_FIELDS = [
  { name: "reserve-cpu", label: "CPU reservation (cores)", group: "Reservations", key: "NanoCPUs", unit: 1e9 },
  { name: "limit-cpu", label: "CPU limit (cores)", group: "Limits", key: "NanoCPUs", unit: 1e9 },
  { name: "reserve-memory", label: "Memory reservation (MiB)", group: "Reservations", key: "MemoryBytes", unit: 2 ** 20 },
  { name: "limit-memory", label: "Memory limit (MiB)", group: "Limits", key: "MemoryBytes", unit: 2 ** 20 },
];

/** @param {string[]} entries each is `NAME=VALUE` or `NAME` */
function environmentEditor(entries) {
  const rows = element("div");
  /** @type {Map<HTMLElement, () => string>} */
  const readers = new Map();
  let nextNumber = 1;

  /** @param {string} entry */
  function addRow(entry) {
    const [key, ...rest] = entry.split("=");
    const number = nextNumber++;
    const common = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
    const name = /** @type {HTMLInputElement} */ (element("input.mono",
      { ...common, name: `name${number}`, "aria-label": `Name of variable ${number}`, placeholder: "NAME", value: key, required: true, pattern: "[^=]+" }));
    // Use a textarea, because an input element would drop the line breaks of a value.
    const value = /** @type {HTMLTextAreaElement} */ (element("textarea.mono",
      { ...common, name: `value${number}`, "aria-label": `Value of variable ${number}`, rows: Math.min(4, entry.split("\n").length) }, rest.join("=")));
    const remove = () => {
      readers.delete(line);
      line.remove();
      addButton.focus();
    };
    const line = element("div.variable", {}, name, value, element("button", { type: "button", "aria-label": `Remove variable ${number}`, click: remove }, "×"));
    const read = () => `${name.value.trim()}=${value.value}`;
    const initial = read();
    readers.set(line, () => (read() === initial ? entry : read()));
    rows.append(line);
    return name;
  }
  const addButton = element("button", { type: "button", click: () => addRow("").focus() }, "Add variable");
  entries.forEach(addRow);
  return { view: element("fieldset", {}, element("legend", {}, "Environment"), rows, addButton), read: () => [...readers.values()].map((read) => read()) };
}

/**
 * Lists the changed variables by name, because the server's plan for the update does not say which ones change.
 * @param {string[]} before
 * @param {string[]} after
 */
function environmentNotes(before, after) {
  const [old, edited] = [before, after].map((entries) => new Map(entries.map((entry) => [entry.split("=")[0], entry])));
  return [...new Set([...old.keys(), ...edited.keys()])]
    .filter((name) => old.get(name) !== edited.get(name))
    .map((name) => `Variable ${name}: ${!old.has(name) ? "added" : edited.has(name) ? "changed" : "removed"}`);
}

/** @param {any} template */
const editedParts = (template) => JSON.stringify([template.ContainerSpec.Env, template.Resources]);

/** @param {import("./swarm.js").Service} service */
export async function editService({ ID: id, Name: name }) {
  const title = `Edit ${name}`;
  const original = await api.get(`/services/${id}`).then((found) => found.Spec.TaskTemplate, (error) => showError(title, error));
  if (!original) return;
  const environment = environmentEditor(original.ContainerSpec.Env ?? []);
  const inputs = RESOURCE_FIELDS.map(({ name, group, key, unit }) => {
    const amount = original.Resources?.[group]?.[key];
    const value = amount ? Number((amount / unit).toFixed(3)) : "";
    return /** @type {HTMLInputElement} */ (element("input", { name, type: "number", min: 0, max: 1e9, step: "any", placeholder: "none", value }));
  });

  async function updateRequest() {
    // Read the service again to get its current version. Every scaling step changes the version, and the edit must not
    // be rejected just because the service was scaled.
    const { Spec: spec, Version: version } = await api.get(`/services/${id}`);
    const template = spec.TaskTemplate;
    if (editedParts(template) !== editedParts(original)) {
      throw new Error(`Another client changed the environment or the resources of ${name}. Cancel the form and open it again.`);
    }
    template.ContainerSpec.Env = environment.read();
    const notes = environmentNotes(original.ContainerSpec.Env ?? [], template.ContainerSpec.Env);
    RESOURCE_FIELDS.forEach(({ label, group, key, unit }, at) => {
      const { value, defaultValue } = inputs[at];
      if (value === defaultValue) return;
      notes.push(`${label}: ${defaultValue || "none"} → ${value || "none"}`);
      ((template.Resources ??= {})[group] ??= {})[key] = Math.round(Number(value) * unit);
    });
    return { method: "POST", path: `/services/${id}/update?version=${version.Index}`, body: spec, notes };
  }
  const resources = element("fieldset", {}, element("legend", {}, "Resources of each task"),
    element("div.columns", {}, RESOURCE_FIELDS.map(({ label }, at) => labeled(label, inputs[at]))));
  showCustomForm(title, [environment.view, resources], (back) => previewChange(`Update ${name}`, updateRequest(), { back }));
}

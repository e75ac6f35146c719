// @ts-check
// The form that edits a service's environment, reservations and limits. Untouched fields keep their exact values.

import * as api from "./api.js";
import { previewServiceUpdate } from "./deploy.js";
import { element, labeled } from "./dom.js";
import { pairEditor } from "./pairs.js";
import { showCustomForm, showError } from "./plan.js";

const RESOURCE_FIELDS = [
  { name: "reserve-cpu", label: "CPU reservation (cores)", group: "Reservations", key: "NanoCPUs", unit: 1e9 },
  { name: "limit-cpu", label: "CPU limit (cores)", group: "Limits", key: "NanoCPUs", unit: 1e9 },
  { name: "reserve-memory", label: "Memory reservation (MiB)", group: "Reservations", key: "MemoryBytes", unit: 2 ** 20 },
  { name: "limit-memory", label: "Memory limit (MiB)", group: "Limits", key: "MemoryBytes", unit: 2 ** 20 },
];

/**
 * @param {string} entry `NAME=VALUE` or `NAME`
 * @returns {import("./pairs.js").Pair}
 */
function parseVariable(entry) {
  const [name, ...value] = entry.split("=");
  return [name, value.length ? value.join("=") : undefined];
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
  const environment = pairEditor("Environment", "variable", (original.ContainerSpec.Env ?? []).map(parseVariable));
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
    template.ContainerSpec.Env = environment.read().map(([key, value]) => (value === undefined ? key : `${key}=${value}`));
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
  showCustomForm(title, [environment.view, resources], (back) => previewServiceUpdate(`Update ${name}`, updateRequest(), { back }));
}

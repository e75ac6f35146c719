// @ts-check
// The forms that create a secret or a config, or replace its value, from typed text or a file.

import { describeUser, may, mayPlanStack } from "./access.js";
import * as api from "./api.js";
import { STACK_NAME } from "./deploy.js";
import { VERBATIM, element, labeled } from "./dom.js";
import { previewChange, showCustomForm } from "./plan.js";
import { plural } from "./words.js";

/** @typedef {"secret" | "config"} Kind */

/** The size that the data must stay below (docs/reference/limits.md). */
const LIMIT_KIB = { secret: 500, config: 1000 };

/** @param {Uint8Array} bytes */
const toBase64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));

/**
 * Creates the fields for a value. Only their dialog holds it, and the page drops a dialog when it closes.
 * @param {Kind} kind
 */
function valueEditor(kind) {
  const text = /** @type {HTMLTextAreaElement} */ (element("textarea.mono", { ...VERBATIM, name: "text", rows: kind === "secret" ? 3 : 10, wrap: "off", required: true }));
  const file = /** @type {HTMLInputElement} */ (element("input", { name: "file", type: "file", required: true, disabled: true }));
  const [textField, fileField] = [labeled("Value, exactly as typed", text), labeled("File", file)];
  const selectSource = () => {
    textField.hidden = text.disabled = isFile.checked;
    fileField.hidden = file.disabled = !isFile.checked;
  };
  const isFile = /** @type {HTMLInputElement} */ (element("input", { name: "from-file", type: "checkbox", change: selectSource }));
  selectSource();

  /** Returns the value in Base64, with notes that describe it. */
  async function read() {
    const data = (isFile.checked && file.files?.[0]) || new Blob([text.value]);
    if (!data.size || data.size >= LIMIT_KIB[kind] * 1024) {
      throw new Error(`The value has ${plural(data.size, "byte")}. A ${kind} needs at least 1 byte and less than ${LIMIT_KIB[kind]} KiB.`);
    }
    const bytes = new Uint8Array(await data.arrayBuffer());
    return { data: toBase64(bytes), notes: [`The value has ${plural(bytes.length, "byte")}${bytes.at(-1) === 0x0a ? ", and ends with a line break" : ""}.`] };
  }
  const fields = [element("label.check", {}, isFile, "Read the value from a file"), textField, fileField];
  return { fields, read, clear: () => (text.value = file.value = "") };
}

/** @param {Kind} kind */
export function createSecretOrConfig(kind) {
  const isLimited = !may("administer");
  const name = /** @type {HTMLInputElement} */ (element("input", { ...VERBATIM, name: "name", required: true }));
  const stack = /** @type {HTMLInputElement} */ (element("input", { ...VERBATIM, ...STACK_NAME, name: "stack", required: isLimited }));
  const value = valueEditor(kind);

  /** @param {string} fullName */
  async function createRequest(fullName) {
    if (isLimited && !mayPlanStack(stack.value)) {
      throw new Error(`Cannot create ${fullName}: the stack ${stack.value} is not granted to ${describeUser()}. Enter one of your stacks.`);
    }
    const { data, notes } = await value.read();
    if (stack.value) notes.push(`Removing the stack ${stack.value} also removes this ${kind}.`);
    const body = { Name: fullName, Labels: stack.value ? { [api.STACK_LABEL]: stack.value } : {}, Data: data };
    return { method: "POST", path: `/${kind}s/create`, body, notes };
  }
  const fields = [
    labeled("Name", name),
    labeled(`Stack, which becomes the prefix of the name${isLimited ? "" : " (optional)"}`, stack),
    ...value.fields,
  ];
  showCustomForm(`New ${kind}`, fields, (back) => {
    const [prefix, typed] = [stack.value && `${stack.value}_`, name.value.trim()];
    const fullName = typed.startsWith(prefix) ? typed : prefix + typed;
    previewChange(`Create ${fullName}`, createRequest(fullName), { back, done: value.clear });
  });
}

/**
 * @param {Kind} kind
 * @param {string} id
 * @param {string} name
 */
export function replaceValue(kind, id, name) {
  const value = valueEditor(kind);
  async function updateRequest() {
    const [{ data, notes }, { Spec: spec, Version: version }] = await Promise.all([value.read(), api.get(`/${kind}s/${id}`)]);
    return { method: "POST", path: `/${kind}s/${id}/update?version=${version.Index}`, body: { ...spec, Data: data }, notes };
  }
  showCustomForm(`Replace the value of ${name}`, value.fields, (back) => previewChange(`Update ${name}`, updateRequest(), { back, done: value.clear }));
}

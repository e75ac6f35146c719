// @ts-check
// The editor for a list of names and values, such as environment variables or labels.

import { VERBATIM, element } from "./dom.js";

/** @typedef {[string, string | undefined]} Pair a name and its value, if it has one */

/**
 * Creates the editor. `read` returns untouched pairs with their exact values, and throws if a name is repeated.
 * @param {string} legend
 * @param {string} noun the word for one pair
 * @param {Pair[]} pairs
 */
export function pairEditor(legend, noun, pairs) {
  const rows = element("div");
  /** @type {Map<HTMLElement, () => Pair>} */
  const readers = new Map();
  let nextNumber = 1;

  /** @param {Pair} pair */
  function addRow([key, text]) {
    const number = nextNumber++;
    const name = /** @type {HTMLInputElement} */ (element("input.mono", {
      ...VERBATIM, name: `name${number}`, "aria-label": `Name of ${noun} ${number}`, placeholder: "name", value: key, required: true,
      pattern: !key.includes("=") && "\\s*[^=\\s][^=]*",
    }));
    // Use a textarea, because an input element would drop the line breaks of a value.
    const value = /** @type {HTMLTextAreaElement} */ (element("textarea.mono",
      { ...VERBATIM, name: `value${number}`, "aria-label": `Value of ${noun} ${number}`, rows: Math.min(4, (text ?? "").split("\n").length) }, text));
    const remove = () => {
      readers.delete(line);
      line.remove();
      addButton.focus();
    };
    const line = element("div.variable", {}, name, value, element("button", { type: "button", "aria-label": `Remove ${noun} ${number}`, click: remove }, "×"));
    const [initialName, initialValue] = [name.value, value.value];
    readers.set(line, () => [name.value === initialName ? key : name.value.trim(), value.value === initialValue ? text : value.value]);
    rows.append(line);
    return name;
  }
  const addButton = element("button", { type: "button", click: () => addRow(["", ""]).focus() }, `Add ${noun}`);
  pairs.forEach(addRow);
  function read() {
    const all = [...readers.values()].map((readRow) => readRow());
    const repeated = all.find(([key], at) => all.findIndex(([other]) => other === key) < at);
    if (repeated) throw new Error(`The ${noun} ${repeated[0]} is listed twice. Remove one.`);
    return all;
  }
  return { view: element("fieldset", {}, element("legend", {}, legend), rows, addButton), read };
}

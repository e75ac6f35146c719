// @ts-check
// DOM helpers. User input from names, labels and logs is always inserted as text, never as HTML.

/** @typedef {Node | string | number | null | undefined | false} Child */

/**
 * Creates an element. Function properties become event listeners; `undefined`, `null` and `false` are skipped.
 * @param {string} selector a tag with optional classes, such as `li.task`
 * @param {Record<string, unknown>} properties
 * @param {...(Child | Child[])} children
 * @returns {HTMLElement}
 */
export function element(selector, properties = {}, ...children) {
  const [tag, ...classes] = selector.split(".");
  const node = document.createElement(tag || "div");
  node.classList.add(...classes.filter(Boolean));
  for (const [name, value] of Object.entries(properties)) {
    if (value === undefined || value === null || value === false) continue;
    if (typeof value === "function") node.addEventListener(name, /** @type {EventListener} */ (value));
    else if (name === "hue") node.style.setProperty("--hue", String(value));
    else if (name === "width") node.style.width = String(value);
    else node.setAttribute(name, value === true ? "" : String(value));
  }
  node.append(...toNodes(children.flat()));
  return node;
}

/**
 * @param {Child[]} children
 * @returns {(Node | string)[]}
 */
function toNodes(children) {
  return children
    .filter((child) => child !== null && child !== undefined && child !== false)
    .map((child) => (child instanceof Node ? child : String(child)));
}

/**
 * Replaces the children of an element.
 * @param {Element} parent
 * @param {...Child} children
 */
export function fill(parent, ...children) {
  parent.replaceChildren(...toNodes(children));
}

/**
 * Like `fill`, but keeps the children that are unchanged, which preserves their focus and selected text.
 * @param {Element} parent
 * @param {...Child} children
 */
export function patch(parent, ...children) {
  const before = [...parent.childNodes];
  const after = toNodes(children);
  after.forEach((child, at) => {
    if (!before[at]) parent.append(child);
    else if (typeof child === "string" || !child.isEqualNode(before[at])) before[at].replaceWith(child);
  });
  for (const child of before.slice(after.length)) child.remove();
}

/**
 * Matches a quoted value, the arguments of a matcher in a Traefik rule, or a code span. Only a code span has groups:
 * what precedes it, and its text.
 */
const MESSAGE_PART = /"(?:[^"\\\n]|\\.)*"|\w\(\s*`[^`]*`(?:\s*,\s*`[^`]*`)*|((?:^|\s)\(?)`([^`\n]+)`(?=$|[\s.,:;!?)])/g;

/**
 * Renders a message of the manager or the dashboard, with text in backticks as code. Quoted values and Traefik rules
 * keep their backticks. Do not use it for names, labels or logs.
 * @param {string} message
 * @returns {DocumentFragment}
 */
export function withCode(message) {
  const fragment = document.createDocumentFragment();
  let end = 0;
  for (const { 0: part, 1: prefix, 2: code, index = 0 } of message.matchAll(MESSAGE_PART)) {
    if (!code) continue;
    fragment.append(message.slice(end, index) + prefix, element("code", {}, code));
    end = index + part.length;
  }
  if (end < message.length) fragment.append(message.slice(end));
  return fragment;
}

/**
 * Creates an SVG element.
 * @param {string} tag
 * @param {Record<string, string>} attributes
 * @param {...Node} children
 */
export function svg(tag, attributes, ...children) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children);
  return node;
}

/** The properties of a field whose text the browser must not correct, remember or send to a spell checker. */
export const VERBATIM = { autocomplete: "off", autocapitalize: "off", autocorrect: "off", spellcheck: "false" };

/**
 * Wraps a form field in its label.
 * @param {string} label
 * @param {HTMLElement} field
 */
export const labeled = (label, field) => element("label", {}, element("span", {}, label), field);

/** @type {WeakMap<Element, Map<string, {signature: string, node: Element}>>} */
const rendered = new WeakMap();

/**
 * Renders `items` in order as the children of `parent`. Unchanged items keep their elements, which preserves focus and
 * reading position.
 * @template T
 * @param {Element} parent
 * @param {Iterable<T>} items
 * @param {(item: T) => string} key
 * @param {(item: T) => string} signature the item's displayed state; the item is rendered again when this changes
 * @param {(item: T) => Element} render
 * @param {string} [emptyText] the text to show if there are no items
 */
export function list(parent, items, key, signature, render, emptyText) {
  const before = rendered.get(parent) ?? new Map();
  const current = new Map();
  const all = [...items];
  const ids = new Set(all.map((item) => key(item)));
  // Reinserting an element drops its focus. Remove stale elements first, so that the others need not move.
  for (const [id, { node }] of before) if (!ids.has(id)) node.remove();
  let next = parent.firstElementChild;
  for (const item of all) {
    const id = key(item);
    const previous = before.get(id);
    const itemSignature = signature(item);
    let node = previous?.signature === itemSignature ? previous.node : render(item);
    if (previous && previous.node !== node && node.matches("tr, li") && node.className === previous.node.className) {
      // CPU and memory figures change every few seconds. Replace only the changed parts of the row or card, so that a
      // focused link keeps its focus.
      patch(previous.node, ...node.childNodes);
      node = previous.node;
    }
    if (previous && previous.node !== node && previous.node.parentNode === parent) {
      if (next === previous.node) next = node;
      previous.node.replaceWith(node);
    }
    current.set(id, { signature: itemSignature, node });
    if (next && next.nextElementSibling === node) {
      // `next` now belongs further down the list. A later iteration inserts it again.
      next.remove();
      next = node;
    }
    if (node === next) next = node.nextElementSibling;
    else parent.insertBefore(node, next);
  }
  while (next) {
    const rest = next.nextElementSibling;
    next.remove();
    next = rest;
  }
  if (!current.size && emptyText) {
    const columns = parent.closest("table")?.querySelectorAll("th").length;
    parent.append(columns ? element("tr", {}, element("td.empty", { colspan: columns }, withCode(emptyText))) : element("p.empty", {}, withCode(emptyText)));
  }
  rendered.set(parent, current);
}

/**
 * Creates text that only screen readers present.
 * @param {string} text
 */
export const screenReaderText = (text) => element("span.heard", {}, text);

/**
 * Creates a table with these columns, for `list` to fill.
 * @param {string} label the table's accessible name
 * @param {...string} columns
 * @returns {[HTMLElement, HTMLElement]} the table and its body
 */
export function table(label, ...columns) {
  const body = element("tbody");
  // On a narrow screen, the style sheet stacks the cells of a row and labels them with these properties.
  columns.forEach((column, at) => body.style.setProperty(`--column-${at + 1}`, JSON.stringify(column)));
  const head = element("thead", {}, element("tr", {}, columns.map((column) => element("th", { scope: "col" }, column))));
  return [element("div.table", {}, element("table", { "aria-label": label }, head, body)), body];
}

/**
 * Creates a table row.
 * @param {...(Child | Child[])} cells
 */
export function row(...cells) {
  return element("tr", {}, cells.map((cell) => element("td", {}, cell)));
}

/**
 * Creates a search field. The `/` key focuses it.
 * @param {string} label
 * @param {() => void} onInput
 */
export function search(label, onInput) {
  const input = element("input", { type: "search", placeholder: label, "aria-label": label, input: onInput, "data-search": true });
  return /** @type {HTMLInputElement} */ (input);
}

/**
 * Creates a search field that hides the children of `lines` that do not contain the query.
 * @param {string} label
 * @param {HTMLElement} lines
 * @returns {[HTMLInputElement, (line: HTMLElement) => void]} the field, and a function that filters a new line
 */
export function lineFilter(label, lines) {
  const searchField = search(label, () => {
    for (const line of lines.children) applyFilter(/** @type {HTMLElement} */ (line));
  });
  /** @param {HTMLElement} line */
  const applyFilter = (line) => (line.hidden = !line.textContent?.toLowerCase().includes(searchField.value.trim().toLowerCase()));
  return [searchField, applyFilter];
}

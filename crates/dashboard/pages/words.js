// @ts-check
// Formatting helpers.

/**
 * @param {number} count
 * @param {string} singular
 * @param {string} [pluralForm]
 */
export const plural = (count, singular, pluralForm = `${singular}s`) => `${count} ${count === 1 ? singular : pluralForm}`;

/** Compares names in natural order: `node2` before `node10`. */
export const compareNames = new Intl.Collator(undefined, { numeric: true }).compare;

/**
 * Formats the time between `from` and `now`.
 * @param {number} from
 * @param {number} now both in milliseconds
 */
export function formatDuration(from, now) {
  const seconds = Math.max(0, Math.round((now - from) / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.floor(seconds / 3600)} h`;
  return plural(Math.floor(seconds / 86400), "day");
}

/**
 * Formats a time in the user's time zone.
 * @param {number | string} at
 */
export const formatTime = (at) => new Date(at).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium" });

/**
 * Formats a time for a table cell. Omits the date if it is today.
 * @param {number | string} at
 */
export function formatShortTime(at) {
  const date = new Date(at);
  const today = date.toDateString() === new Date().toDateString();
  return date.toLocaleString(undefined, today ? { timeStyle: "medium" } : { dateStyle: "medium", timeStyle: "short" });
}

/** @param {number} bytes */
export function formatBytes(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (bytes >= 1024 && unit < units.length - 1) {
    bytes /= 1024;
    unit += 1;
  }
  return `${Number(bytes.toPrecision(3))} ${units[unit]}`;
}

/**
 * Rounds to three significant digits, and to at most three decimals.
 * @param {number} value
 */
export const formatNumber = (value) => String(value >= 100 ? Math.round(value) : Number(Number(value.toFixed(3)).toPrecision(3)));

/** @param {number} nanoCpus */
export const formatCores = (nanoCpus) => plural(Number(formatNumber(nanoCpus / 1e9)), "core");

/** @param {number | undefined} share from 0 to 1 */
export const formatPercent = (share) => (share === undefined ? "–" : `${formatNumber(share * 100)}%`);

/** @param {number | undefined} ms */
export const formatLatency = (ms) => (ms === undefined ? "–" : ms < 1000 ? `${formatNumber(ms)} ms` : `${formatNumber(ms / 1000)} s`);

/**
 * Capitalizes a message from the API.
 * @param {string} text
 */
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/**
 * Removes the digest from an image reference.
 * @param {string} image
 */
export const withoutDigest = (image) => image.replace(/@sha256:[0-9a-f]+$/, "");

/** The states that a task passes through before it runs. */
const STARTING_STATES = ["new", "allocated", "pending", "assigned", "accepted", "preparing", "ready", "starting"];

/**
 * Returns the CSS class for a task state: `good`, `busy`, `quiet` or `bad`.
 * @param {string} state
 */
export function taskTone(state) {
  if (state === "stopped") return "quiet";
  if (state === "running" || state === "complete") return "good";
  return STARTING_STATES.includes(state) ? "busy" : "bad";
}

/**
 * Returns the label for an update state.
 * @param {string} state
 */
export function updateLabel(state) {
  /** @type {Record<string, string>} */
  const labels = {
    updating: "updating",
    paused: "update paused",
    completed: "up to date",
    rollback_started: "rolling back",
    rollback_paused: "rollback paused",
    rollback_completed: "rolled back",
  };
  return labels[state] ?? state;
}

/** @param {string} state */
export const updateTone = (state) => (state.includes("paused") ? "bad" : /updating|started/.test(state) ? "busy" : "quiet");

/**
 * Derives a hue from a name, so that a service has the same color on every page.
 * @param {string} name
 */
export function hue(name) {
  let hash = 0;
  for (const letter of name) hash = (hash * 31 + (letter.codePointAt(0) ?? 0)) % 9973;
  return (hash * 137.5) % 360;
}

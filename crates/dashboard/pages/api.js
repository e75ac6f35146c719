// @ts-check
// The client for the HTTP API (docs/reference/api.md).

const KEY = "swarmlite";

/** @typedef {{Word: string, Name: string, Viewer: boolean}} Visit */

/**
 * Who is here; `null` before somebody is.
 * @type {Visit | null}
 */
let visit = JSON.parse(sessionStorage.getItem(KEY) ?? "null");

/** What the API has said no to. */
export class Refused extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** Who may only look. */
export const isViewer = () => visit?.Viewer ?? true;
/** Whose login it is. */
export const name = () => visit?.Name ?? "";

/** Tabs of the same browser tell each other who is here: nothing lies on the disk. */
const tabs = new BroadcastChannel(KEY);
tabs.addEventListener("message", ({ data }) => {
  if (data === "who" && visit) tabs.postMessage(visit);
});

/**
 * What another tab says of who is here.
 * @returns {Promise<Visit | null>}
 */
function other() {
  return new Promise((done) => {
    const asking = new BroadcastChannel(KEY);
    /** @param {Visit | null} found */
    const finish = (found) => {
      clearTimeout(late);
      asking.close();
      done(found);
    };
    const late = setTimeout(() => finish(null), 300);
    asking.addEventListener("message", ({ data }) => data.Word && finish(data));
    asking.postMessage("who");
  });
}

/**
 * Comes in, by the word of a link or a login. Without one a certificate counts, or what was said before.
 * @param {string} word
 */
export async function enter(word) {
  if (!word) visit ??= await other();
  if (!word && visit) return sessionStorage.setItem(KEY, JSON.stringify(visit));
  const answer = await fetch("/enter", { method: "POST", headers: { authorization: `Bearer ${word}` } });
  if (!answer.ok) throw await refused(answer);
  visit = await answer.json();
  sessionStorage.setItem(KEY, JSON.stringify(visit));
}

/** Goes out. */
export function leave() {
  visit = null;
  sessionStorage.removeItem(KEY);
}

/** @param {Response} answer */
async function refused(answer) {
  const text = await answer.text();
  let message = text.trim();
  try {
    message = JSON.parse(text).message ?? message;
  } catch {
    // It is no JSON: its text says enough.
  }
  // "rpc error: code = … desc = …" is for programs.
  const plain = message
    .replace(/^rpc error: code = \w+ desc = /, "")
    .replace(/.*update out of sequence.*/, "it was changed by somebody else meanwhile: look at it again");
  return new Refused(answer.status, plain || `the answer was ${answer.status}`);
}

/**
 * Asks the API.
 * @param {string} method
 * @param {string} path
 * @param {unknown} [body]
 * @param {AbortSignal} [signal]
 */
export async function call(method, path, body, signal) {
  /** @type {Record<string, string>} */
  const headers = { authorization: `Bearer ${visit?.Word ?? ""}` };
  if (body !== undefined) headers["content-type"] = "application/json";
  const answer = await fetch(`/api${path}`, { method, headers, signal, body: body === undefined ? undefined : JSON.stringify(body) });
  if (answer.ok) return answer;
  // Others than the page's own door may say so, such as a registry.
  if (answer.status === 401 && answer.headers.has("www-authenticate")) {
    leave();
    dispatchEvent(new Event("left"));
  }
  throw await refused(answer);
}

/**
 * What it says.
 * @param {string} path
 * @returns {Promise<any>}
 */
export async function get(path) {
  return (await call("GET", path)).json();
}

/**
 * Filters, as the API wants them.
 * @param {Record<string, string[]>} filters
 */
export const filtered = (filters) => `filters=${encodeURIComponent(JSON.stringify(filters))}`;

/**
 * Lines of JSON, as they come.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {() => void} [heard] called with whatever comes, be it a whole line or not
 * @returns {AsyncGenerator<any>}
 */
export async function* lines(path, signal, heard) {
  for await (const line of texts(await call("GET", path, undefined, signal), heard)) if (line) yield JSON.parse(line);
}

/**
 * Lines of text, as they come.
 * @param {Response} answer
 * @param {() => void} [heard]
 * @returns {AsyncGenerator<string>}
 */
export async function* texts(answer, heard) {
  const decoder = new TextDecoder();
  let text = "";
  for await (const piece of pieces(answer)) {
    heard?.();
    text += decoder.decode(piece, { stream: true });
    const whole = text.split("\n");
    text = whole.pop() ?? "";
    yield* whole;
  }
  if (text) yield text;
}

/** Waits until somebody can see the page. */
export async function seen() {
  while (document.hidden) {
    await new Promise((done) => document.addEventListener("visibilitychange", done, { once: true }));
  }
}

/**
 * Does something again whenever its connection ends, until it is done with. Nobody looks at a hidden page, while a
 * browser has but six connections for all.
 * @param {AbortSignal} signal
 * @param {(signal: AbortSignal) => Promise<void>} work
 */
export async function again(signal, work) {
  for (;;) {
    await seen();
    if (signal.aborted) return;
    const ending = new AbortController();
    const look = () => (signal.aborted || document.hidden) && ending.abort();
    signal.addEventListener("abort", look);
    document.addEventListener("visibilitychange", look);
    await work(ending.signal).catch(() => {});
    signal.removeEventListener("abort", look);
    document.removeEventListener("visibilitychange", look);
    if (!document.hidden) await new Promise((done) => setTimeout(done, 2000));
  }
}

/**
 * Bytes, as they come.
 * @param {Response} answer
 * @returns {AsyncGenerator<Uint8Array>}
 */
export async function* pieces(answer) {
  if (!answer.body) return;
  const reader = answer.body.getReader();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    yield value;
  }
}

/**
 * The way to a command in a container.
 * @param {string} id
 */
export function shell(id) {
  const socket = new WebSocket(`${location.origin.replace(/^http/, "ws")}/shell/${encodeURIComponent(id)}`, ["swarmlite", visit?.Word ?? ""]);
  socket.binaryType = "arraybuffer";
  return socket;
}

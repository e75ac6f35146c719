// @ts-check
// The client for the HTTP API (docs/reference/api.md).

const STORAGE_KEY = "swarmlite";
/** A poll without a response fails after this time, so that it is retried. */
const POLL_TIMEOUT_MS = 60_000;

/** The label that names an object's stack. */
export const STACK_LABEL = "com.docker.stack.namespace";

/** @typedef {{Word: string, Name: string, Viewer: boolean}} Session `Word` is the session token */

/**
 * The current session, or `null` before sign-in.
 * @type {Session | null}
 */
let session = JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "null");

/** An error response from the API. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * Whether the API denied a request. Repeating it would only add entries to the audit log.
 * @param {unknown} error
 */
export const isDenial = (error) => error instanceof ApiError && error.status === 403;

/**
 * Tells the application shell that the user has no access at all.
 * @param {string} reason
 */
export function reportNoAccess(reason) {
  dispatchEvent(new CustomEvent("no-access", { detail: reason }));
}

/** The name of the signed-in user. */
export const name = () => session?.Name ?? "";

/** Whether the user has a session. */
export const hasSession = () => session !== null;

/** Tabs share the session over this channel, so that it is never written to disk. */
const tabs = new BroadcastChannel(STORAGE_KEY);
tabs.addEventListener("message", ({ data }) => {
  if (data === "who" && session) tabs.postMessage(session);
  if (session && data.signOut === session.Word) endSession();
});

/**
 * Requests the session from the browser's other tabs.
 * @returns {Promise<Session | null>}
 */
function sessionFromOtherTab() {
  return new Promise((resolve) => {
    const channel = new BroadcastChannel(STORAGE_KEY);
    /** @param {Session | null} found */
    const finish = (found) => {
      clearTimeout(timer);
      channel.close();
      resolve(found);
    };
    const timer = setTimeout(() => finish(null), 300);
    channel.addEventListener("message", ({ data }) => data.Word && finish(data));
    channel.postMessage("who");
  });
}

/**
 * Signs in with a login token or the token from a sign-in link. Without a token, uses an existing session or the client
 * certificate.
 * @param {string} token
 */
export async function signIn(token) {
  if (!token) session ??= await sessionFromOtherTab();
  if (!token && session) return sessionStorage.setItem(STORAGE_KEY, JSON.stringify(session));
  if (/[^ -~]/.test(token)) throw new Error("This is not a login token: it has a character that no token has.");
  const response = await fetch("/enter", { method: "POST", headers: { authorization: `Bearer ${token}` } });
  if (!response.ok) throw await toApiError(response);
  session = await response.json();
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify(session));
}

/** Discards the session, and tells the application shell. */
function endSession() {
  session = null;
  sessionStorage.removeItem(STORAGE_KEY);
  dispatchEvent(new Event("signed-out"));
}

/** Discards the session in all tabs that share it, because a reload would take it from any of them. */
export function signOut() {
  tabs.postMessage({ signOut: session?.Word });
  endSession();
}

/** @param {Response} response */
async function toApiError(response) {
  const text = await response.text();
  let message = text.trim();
  try {
    message = JSON.parse(text).message ?? message;
  } catch {
    // The body is not JSON, so use it as the message.
  }
  // Strip the gRPC prefix, which is of no use to the user.
  const plain = message
    .replace(/^rpc error: code = \w+ desc = /, "")
    .replace(/.*update out of sequence.*/, "another client changed this object in the meantime; review it and try again");
  return new ApiError(response.status, plain || `request failed with status ${response.status}`);
}

/**
 * Sends a request to the API. Throws `ApiError` on an error status.
 * @param {string} method
 * @param {string} path
 * @param {unknown} [body]
 * @param {AbortSignal} [signal]
 */
export async function call(method, path, body, signal) {
  /** @type {Record<string, string>} */
  const headers = { authorization: `Bearer ${session?.Word ?? ""}` };
  if (body !== undefined) headers["content-type"] = "application/json";
  const response = await fetch(`/api${path}`, { method, headers, signal, body: body === undefined ? undefined : JSON.stringify(body) });
  if (response.ok) return response;
  // The dashboard's own 401 has a `WWW-Authenticate` header. Any other 401, such as one from a registry, does not end
  // the session.
  if (response.status === 401 && response.headers.has("www-authenticate")) endSession();
  throw await toApiError(response);
}

/**
 * Sends a GET request and returns the JSON body.
 * @param {string} path
 * @returns {Promise<any>}
 */
export async function get(path) {
  // A spec can have 64-bit numbers, which must return to the API without being rounded.
  /** @type {(key: string, value: any, context?: {source?: string}) => unknown} */
  const keepExact = (_, value, context) =>
    (Number.isInteger(value) && !Number.isSafeInteger(value) && context?.source ? /** @type {any} */ (JSON).rawJSON(context.source) : value);
  return JSON.parse(await (await call("GET", path)).text(), keepExact);
}

/**
 * Requests a path now, and again after each interval while the page is visible, until the request is denied. Returns a
 * function that stops the polling.
 * @param {string} path
 * @param {number} intervalMs
 * @param {(body: any) => void} onBody
 * @param {(error: Error) => void} [onError] without it, errors are ignored
 */
export function poll(path, intervalMs, onBody, onError) {
  let [controller, timer, isStopped] = [new AbortController(), 0, false];
  async function request() {
    await untilVisible();
    if (isStopped) return;
    controller = new AbortController();
    timer = window.setTimeout(() => controller.abort(new Error("the manager did not respond")), POLL_TIMEOUT_MS);
    try {
      const body = await (await call("GET", path, undefined, controller.signal)).json();
      if (!isStopped) onBody(body);
    } catch (error) {
      if (!isStopped) onError?.(/** @type {Error} */ (error));
      isStopped ||= isDenial(error);
    }
    clearTimeout(timer);
    if (!isStopped) timer = window.setTimeout(request, intervalMs);
  }
  request();
  return () => {
    isStopped = true;
    controller.abort();
    clearTimeout(timer);
  };
}

/**
 * Encodes filters as a query parameter.
 * @param {Record<string, string[]>} filters
 */
export const filterQuery = (filters) => `filters=${encodeURIComponent(JSON.stringify(filters))}`;

/**
 * Streams a newline-delimited JSON response.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {() => void} [onData] called for every chunk, even if it does not complete a line
 * @returns {AsyncGenerator<any>}
 */
export async function* jsonLines(path, signal, onData) {
  for await (const line of textLines(await call("GET", path, undefined, signal), onData)) if (line) yield JSON.parse(line);
}

/**
 * Streams a response line by line.
 * @param {Response} response
 * @param {() => void} [onData]
 * @returns {AsyncGenerator<string>}
 */
export async function* textLines(response, onData) {
  const decoder = new TextDecoder();
  let text = "";
  for await (const chunk of chunks(response)) {
    onData?.();
    text += decoder.decode(chunk, { stream: true });
    const complete = text.split("\n");
    text = complete.pop() ?? "";
    yield* complete;
  }
  if (text) yield text;
}

/** Waits until the page is visible. */
export async function untilVisible() {
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}

/**
 * Runs `work` again whenever its connection ends, until `signal` aborts. Disconnects while the page is hidden, because
 * a browser allows only six connections per host across all tabs. Throws if a request is denied.
 * @param {AbortSignal} signal
 * @param {(signal: AbortSignal) => Promise<void>} work
 */
export async function reconnectLoop(signal, work) {
  for (;;) {
    await untilVisible();
    if (signal.aborted) return;
    const controller = new AbortController();
    const abortIfInactive = () => (signal.aborted || document.hidden) && controller.abort();
    signal.addEventListener("abort", abortIfInactive);
    document.addEventListener("visibilitychange", abortIfInactive);
    const failure = await work(controller.signal).catch((error) => error);
    signal.removeEventListener("abort", abortIfInactive);
    document.removeEventListener("visibilitychange", abortIfInactive);
    if (isDenial(failure)) throw failure;
    if (!document.hidden) await new Promise((resolve) => setTimeout(resolve, 2000));
  }
}

/**
 * Streams a response body chunk by chunk.
 * @param {Response} response
 * @returns {AsyncGenerator<Uint8Array>}
 */
export async function* chunks(response) {
  if (!response.body) return;
  const reader = response.body.getReader();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    yield value;
  }
}

/**
 * Opens a WebSocket to an exec instance.
 * @param {string} id
 */
export function openShell(id) {
  const socket = new WebSocket(`${location.origin.replace(/^http/, "ws")}/shell/${encodeURIComponent(id)}`, ["swarmlite", session?.Word ?? ""]);
  socket.binaryType = "arraybuffer";
  return socket;
}

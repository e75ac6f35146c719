// @ts-check
// The service logs page and the task shell.

import * as api from "./api.js";
import { element, fill, lineFilter, withCode } from "./dom.js";
import * as swarm from "./swarm.js";
import { formatShortTime } from "./words.js";

/** The maximum number of lines kept. The oldest are dropped first. */
const MAX_LINES = 5000;

/** How far back to read again after a reconnect, to allow for clock skew between nodes. */
const OVERLAP_SECONDS = 60;
/** Docker's stream header: the first byte is the stream, and the last four are the payload length. */
const FRAME_HEADER_BYTES = 8;
const TASK_ID_LABEL = "com.docker.swarm.task.id";

/**
 * @param {HTMLElement} main
 * @param {string} route `SERVICE_ID` for logs, or `SERVICE_ID/TASK_ID` for a shell
 */
export function output(main, route) {
  const [id, task] = route.split("/");
  const name = element("h1");
  const view = element("div.output", { tabindex: 0, role: "log", "aria-live": "off" });
  const drawTitle = () => (name.textContent = `${task ? "Shell in" : "Logs for"} ${swarm.services.get(id)?.Name ?? ""}`);
  drawTitle();
  const unsubscribe = swarm.subscribe(drawTitle);
  const end = task ? shell(main, name, view, task) : logs(main, name, view, id);
  return () => {
    unsubscribe();
    end();
  };
}

/** @type {WeakSet<HTMLElement>} the views that have received a line since the last frame */
const measuredViews = new WeakSet();

/**
 * Appends a line, and scrolls to it if the view was already at the bottom.
 * @param {HTMLElement} view
 * @param {...import("./dom.js").Child} children
 */
function appendLine(view, ...children) {
  // Each measurement lays out all lines, so the lines of one frame share one.
  if (!measuredViews.has(view)) {
    const atEnd = view.scrollTop + view.clientHeight >= view.scrollHeight - 30;
    measuredViews.add(view);
    requestAnimationFrame(() => {
      measuredViews.delete(view);
      if (atEnd) view.scrollTop = view.scrollHeight;
    });
  }
  const line = element("div", {}, ...children);
  view.append(line);
  while (view.childElementCount > MAX_LINES) view.firstElementChild?.remove();
  return line;
}

/** Splits Docker's multiplexed stream into complete frames. */
class FrameDecoder {
  /** @type {Uint8Array} */
  rest = new Uint8Array();

  /**
   * @param {Uint8Array} chunk
   * @returns {[number, Uint8Array][]} the stream number and payload of each frame
   */
  take(chunk) {
    const all = new Uint8Array(this.rest.length + chunk.length);
    all.set(this.rest);
    all.set(chunk, this.rest.length);
    const found = /** @type {[number, Uint8Array][]} */ ([]);
    let at = 0;
    while (all.length - at >= FRAME_HEADER_BYTES) {
      const length = new DataView(all.buffer, at + 4, 4).getUint32(0);
      if (all.length - at - FRAME_HEADER_BYTES < length) break;
      found.push([all[at], all.subarray(at + FRAME_HEADER_BYTES, at + FRAME_HEADER_BYTES + length)]);
      at += FRAME_HEADER_BYTES + length;
    }
    this.rest = all.subarray(at);
    return found;
  }
}

/**
 * Yields log lines with their stream numbers. TTY output has a single stream and no frames.
 * @param {Response} response
 * @returns {AsyncGenerator<[number, string]>}
 */
async function* logLines(response) {
  if (response.headers.get("content-type")?.includes("raw-stream")) {
    for await (const line of api.textLines(response)) yield [1, line];
    return;
  }
  const [frames, decoder] = [new FrameDecoder(), new TextDecoder()];
  for await (const chunk of api.chunks(response)) {
    for (const [stream, bytes] of frames.take(chunk)) yield [stream, decoder.decode(bytes)];
  }
}

/**
 * @param {HTMLElement} main
 * @param {HTMLElement} name
 * @param {HTMLElement} view
 * @param {string} id
 */
function logs(main, name, view, id) {
  const controller = new AbortController();
  const [searchField, applyFilter] = lineFilter("Filter lines", view);
  // A new filter changes the height of the view, which would end the following.
  searchField.addEventListener("input", () => (view.scrollTop = view.scrollHeight));
  const limit = element("p.quiet", { hidden: true }, `Only the latest ${MAX_LINES} lines are shown and searched. For all, use `, element("code", {}, "swarmlite service logs"), ".");
  fill(main, element("div.top", {}, name, searchField, element("a.button", { href: `#/service/${id}` }, "Back to service")), limit, view);
  /**
   * The timestamp of each task's last line.
   * @type {Map<string, string>}
   */
  const last = new Map();
  /** The timestamp of the first line shown. */
  let first = "";
  /** @param {AbortSignal} signal */
  const follow = async (signal) => {
    const before = new Map(last);
    // The first request loads only the last MAX_LINES lines. A reconnect can return older lines, which would appear out
    // of order, so lines up to the timestamp `start` are skipped. If fewer lines are shown, the first request
    // loaded the whole log, so there are no older lines to skip.
    const start = view.childElementCount < MAX_LINES ? "" : first;
    const newest = [...before.values()].sort().pop();
    const range = newest ? `since=${Math.floor(Date.parse(newest) / 1000) - OVERLAP_SECONDS}&tail=${MAX_LINES}` : `tail=${MAX_LINES}`;
    const path = `/services/${id}/logs?follow=1&stdout=1&stderr=1&timestamps=1&details=1&${range}`;
    for await (const [stream, line] of logLines(await api.call("GET", path, undefined, signal))) {
      const text = line.replace(/\r?\n?$/, "");
      // Each line has the form `TIMESTAMP DETAILS TEXT`. Stream 3 carries the daemon's own errors.
      const parts = /^(\d\S+Z) (\S*) ?([^]*)$/.exec(text);
      if (stream === 3 || !parts) {
        if (text) appendLine(view, element("span.own", {}, stream === 3 ? withCode(text) : text));
        continue;
      }
      const from = new URLSearchParams(parts[2].replaceAll(",", "&")).get(TASK_ID_LABEL) ?? "";
      if (parts[1] <= (before.get(from) ?? start)) continue;
      first ||= parts[1];
      last.set(from, parts[1]);
      limit.hidden = view.childElementCount < MAX_LINES - 1;
      const task = swarm.tasks.get(from);
      const message = element(`span${stream === 2 ? ".stderr" : ""}`, {}, parts[3]);
      const source = task ? swarm.taskName(task) : `task ${from.slice(0, 6)}`;
      applyFilter(appendLine(view, element("span.from", { title: parts[1] }, `${formatShortTime(parts[1])} ${source}  `), message));
    }
  };
  api.reconnectLoop(controller.signal, (signal) =>
    follow(signal).then(
      () => {
        appendLine(view, element("span.own", {}, "End of logs."));
        controller.abort();
      },
      (error) => {
        if (api.isDenial(error)) throw error;
        if (!signal.aborted) appendLine(view, element("span.own", {}, withCode(`${error.message}; retrying`)));
      },
    )).catch((error) => appendLine(view, element("span.own", {}, withCode(error.message))));
  return () => controller.abort();
}

/**
 * Renders a line-based shell. Full-screen programs such as editors need `swarmlite service exec`.
 * @param {HTMLElement} main
 * @param {HTMLElement} name
 * @param {HTMLElement} view
 * @param {string} id
 */
function shell(main, name, view, id) {
  /** @type {WebSocket | undefined} */
  let socket;
  let isClosed = false;
  /** @type {string[]} */
  const commands = [];
  let at = 0;
  const input = /** @type {HTMLInputElement} */ (element("input", { "aria-label": "Command", autocomplete: "off", autocapitalize: "off", spellcheck: "false", keydown: browseHistory }));
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    if (socket?.readyState !== WebSocket.OPEN) return;
    appendLine(view, element("span.from", {}, `$ ${input.value}`));
    view.scrollTop = view.scrollHeight;
    socket.send(`${input.value}\n`);
    at = commands.push(input.value);
    input.value = "";
  };
  /** @param {KeyboardEvent} event */
  function browseHistory(event) {
    if (event.key !== "ArrowUp" && event.key !== "ArrowDown") return;
    at = Math.min(commands.length, Math.max(0, at + (event.key === "ArrowUp" ? -1 : 1)));
    input.value = commands[at] ?? "";
    event.preventDefault();
  }
  fill(main, element("div.top", {}, name), view, element("form.line", { submit }, input, element("button", {}, "Send")),
    element("p.quiet", {}, "This shell runs one command at a time, without a TTY. Full-screen programs such as editors need a terminal."));
  const frames = new FrameDecoder();
  const decoders = [new TextDecoder(), new TextDecoder(), new TextDecoder(), new TextDecoder()];
  /**
   * The unterminated line of each stream.
   * @type {(HTMLElement | undefined)[]}
   */
  const openLines = [];
  /**
   * @param {number} stream
   * @param {Uint8Array} bytes
   */
  const print = (stream, bytes) => {
    const lines = decoders[stream]?.decode(bytes, { stream: true }).split("\n") ?? [];
    lines.forEach((line, number) => {
      const last = number === lines.length - 1;
      const kind = `span${stream === 2 ? ".stderr" : ""}`;
      if (openLines[stream]) openLines[stream]?.append(element(kind, {}, line));
      else if (line || !last) openLines[stream] = appendLine(view, element(kind, {}, line));
      if (!last) openLines[stream] = undefined;
    });
    view.scrollTop = view.scrollHeight;
  };
  const start = async () => {
    const task = await api.get(`/tasks/${id}`);
    const container = task.Status.ContainerStatus?.ContainerID;
    if (!container) throw new Error("the task's container is not running");
    const options = { AttachStdin: true, AttachStdout: true, AttachStderr: true, Cmd: ["sh"] };
    const exec = await (await api.call("POST", `/containers/${container}/exec`, options)).json();
    if (isClosed) return;
    socket = api.openShell(exec.Id);
    socket.onopen = () => appendLine(view, element("span.own", {}, "Type a command."));
    socket.onmessage = (event) => frames.take(new Uint8Array(event.data)).forEach(([stream, bytes]) => print(stream, bytes));
    socket.onclose = () => appendLine(view, element("span.own", {}, "The shell exited, or its connection failed."));
    input.focus();
  };
  start().catch((error) => appendLine(view, element("span.own", {}, withCode(`Failed to open a shell: ${error.message}`))));
  return () => {
    isClosed = true;
    socket?.close();
  };
}

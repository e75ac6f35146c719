// @ts-check
// The application shell: sign-in, routing, keyboard shortcuts and the connection status.

import { describeUser, isRoleKnown, may, watchRole } from "./access.js";
import { alerts, firingAlerts, subscribeToAlerts, watchAlerts } from "./alerts.js";
import * as api from "./api.js";
import { audit } from "./audit.js";
import { board } from "./board.js";
import { element, fill, svg, withCode } from "./dom.js";
import { events } from "./events.js";
import { node, nodes } from "./nodes.js";
import { networks, secretsAndConfigs } from "./others.js";
import { output } from "./output.js";
import { routes } from "./routes.js";
import { service } from "./service.js";
import { services } from "./services.js";
import { stack, stacks } from "./stack.js";
import * as swarm from "./swarm.js";
import { volumes } from "./volumes.js";
import { formatDuration } from "./words.js";

/**
 * @typedef {(main: HTMLElement, id: string) => (() => void) | void} Page renders a page and returns its cleanup
 * function
 */

/** @type {[string, string, Page][]} the first URL segment, navigation label and renderer of each page */
const PAGES = [
  ["", "Stacks", stacks],
  ["swarm", "Swarm", board],
  ["services", "Services", services],
  ["nodes", "Nodes", nodes],
  ["networks", "Networks", networks],
  ["secrets", "Secrets and configs", secretsAndConfigs],
  ["events", "Events", events],
  ["volumes", "Volumes", volumes],
  ["routes", "Routes", routes],
  ["alerts", "Alerts", alerts],
  ["audit", "Audit", audit],
  ["service", "", service],
  ["stack", "", stack],
  ["node", "", node],
  ["output", "", output],
];
/**
 * Maps each page without its own navigation entry to the entry that is highlighted instead.
 * @type {Record<string, string>}
 */
const PARENT_PAGES = { service: "services", stack: "", node: "nodes", output: "services" };
/**
 * The outline of each navigation entry's icon, on a grid of 16 by 16.
 * @type {Record<string, string>}
 */
const ICONS = {
  swarm: "M2 2h5v5H2zM9 2h5v5H9zM2 9h5v5H2zM9 9h5v5H9z",
  "": "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3",
  services: "M8 1.5l6 3v7l-6 3-6-3v-7zM2 4.5l6 3 6-3M8 7.5v7",
  nodes: "M2 2h12v5H2zM2 9h12v5H2zM4.5 4.5h1M4.5 11.5h1",
  networks: "M6 2h4v3H6zM2 11h4v3H2zM10 11h4v3h-4zM8 5v3M4 11V8h8v3",
  secrets: "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2M8 10v1",
  events: "M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8M8 5v3l2 2",
  volumes: "M3 4a5 2 0 1 0 10 0A5 2 0 1 0 3 4v8a5 2 0 0 0 10 0V4M3 8a5 2 0 0 0 10 0",
  routes: "M2 8h3l3-4h6M5 8l3 4h6M12 2l2 2-2 2M12 10l2 2-2 2",
  alerts: "M2 12h12l-2-3V6a4 4 0 0 0-8 0v3zM7 14.5h2",
  audit: "M3 1.5h10v13H3zM5.5 5h5M5.5 8h5M5.5 11h3",
};
/** Matches the single-use token of a sign-in link. It is in the URL fragment, which is not sent to the server. */
const LINK_TOKEN = /^#([a-z0-9]{25})$/;

const main = /** @type {HTMLElement} */ (document.getElementById("main"));
const connectionStatus = /** @type {HTMLElement} */ (document.getElementById("pulse"));
const navigation = /** @type {HTMLElement} */ (document.querySelector("nav"));
const menuButton = /** @type {HTMLElement} */ (document.getElementById("menu"));
let [stopRole, stopSwarm, stopAlerts] = [() => {}, () => {}, () => {}];
/** @type {(() => void) | void} */
let closePage;
/** Becomes true after sign-in, once the request for the role has ended. */
let isSignedIn = false;

/**
 * Whether the user's role allows a page.
 * @param {string} route the first URL segment
 * @param {string[]} [rest] the other segments
 */
function isAllowed(route, rest = []) {
  if (route === "output") return may(rest[1] ? "exec" : "readLogs");
  if (route === "alerts") return may("readAlerts");
  return route !== "audit" || may("administer");
}

/** Returns the pages in the user's navigation. */
const navigationPages = () => PAGES.filter(([route, name]) => name && isAllowed(route));

/** @type {Page} */
function notAllowed(parent) {
  if (!isRoleKnown()) return fill(parent, element("p.quiet", {}, "Waiting for the manager to report your role…"));
  fill(parent, element("h1", {}, "Your role does not allow this page"),
    element("p", {}, `You are signed in as ${describeUser()}. An administrator can change your rights with `, element("code", {}, "swarmlite access grant"), "."));
}

function removeDialogs() {
  document.querySelectorAll("dialog").forEach((dialog) => dialog.remove());
}

/**
 * Decodes a part of the URL. Returns malformed text as it is.
 * @param {string} text
 */
function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** Renders the page that the URL selects. */
function showPage() {
  const [first = "", ...rest] = location.hash.replace(/^#\/?/, "").split("?")[0].split("/");
  // Any other address, including `#/stacks`, shows the home page.
  const found = PAGES.find(([route]) => route === first) ?? PAGES[0];
  const [route, title, page] = found;
  closePage?.();
  const active = PARENT_PAGES[route] ?? route;
  const links = navigationPages().map(([to, name]) =>
    element("a", { href: `#/${to}`, "aria-current": to === active && "page" },
      svg("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: ICONS[to] })), name),
  );
  fill(navigation, ...links, element("button", { click: api.signOut }, "Sign out"));
  menuButton.setAttribute("aria-expanded", "false");
  drawAlertCount();
  fill(main);
  document.title = `${title || decode(rest[0] ?? "")} · Swarmlite`;
  const id = decode(rest.join("/"));
  closePage = (isAllowed(route, id.split("/")) ? page : notAllowed)(main, id);
}

/** Shows the number of firing alerts in the navigation. */
function drawAlertCount() {
  for (const target of [menuButton, navigation.querySelector("[href='#/alerts']")]) target?.setAttribute("data-count", String(firingAlerts().length));
}

/** Shows whether the displayed data is live or stale. */
function drawConnectionStatus() {
  const isDisconnected = isSignedIn && swarm.isStale();
  document.body.classList.toggle("old", isDisconnected && swarm.status.lastUpdate > 0);
  const help = /** @type {HTMLElement} */ (document.getElementById("help"));
  help.hidden = !isDisconnected || !swarm.status.lastUpdate;
  connectionStatus.classList.toggle("lost", isDisconnected);
  const staleText = `No response from the manager for ${formatDuration(swarm.status.lastUpdate, Date.now())}: data may be out of date`;
  const text = !isSignedIn ? "" : !swarm.status.lastUpdate ? swarm.status.error || "connecting…" : isDisconnected ? staleText : `live · ${describeUser()}`;
  const content = swarm.status.lastUpdate ? new Text(text) : withCode(text);
  if (connectionStatus.textContent !== content.textContent) fill(connectionStatus, text !== "" && content);
}

/** Closes the page and stops all requests. */
function stopSession() {
  closePage?.();
  closePage = undefined;
  isSignedIn = false;
  for (const stop of [stopRole, stopSwarm, stopAlerts]) stop();
  menuButton.hidden = true;
  fill(navigation);
  drawConnectionStatus();
}

/**
 * Renders the sign-in form.
 * @param {string} [reason]
 */
function showSignInForm(reason) {
  stopSession();
  // A form may hold a secret's value.
  removeDialogs();
  const tokenInput = /** @type {HTMLInputElement} */ (element("input", { type: "password", autocomplete: "current-password", required: true, name: "login" }));
  const errorText = element("p.bad", { role: "alert" }, withCode(reason ?? ""));
  /** @param {Event} event */
  const submit = async (event) => {
    event.preventDefault();
    try {
      // Accept a whole sign-in link as well as a token.
      await api.signIn(tokenInput.value.trim().replace(/^.*#/, ""));
      startSession();
    } catch (error) {
      fill(errorText, withCode(String(/** @type {Error} */ (error).message)));
    }
  };
  const help = element("p.quiet", {}, "On a manager, ", element("code", {}, "swarmlite dashboard"), " prints a single-use sign-in link, and ",
    element("code", {}, "swarmlite dashboard login create NAME"), " creates a login token.");
  fill(main, element("form.panel.enter", { submit }, element("h1", {}, "Sign in"), element("label", {}, element("span", {}, "Login token"), tokenInput), errorText,
    element("div.actions", {}, element("button.main", {}, "Sign in")), help));
  tokenInput.focus();
}

/** Signs in with the token in the URL or an existing session, and falls back to the sign-in form. */
function signInAutomatically() {
  const token = LINK_TOKEN.exec(location.hash)?.[1] ?? "";
  if (token) history.replaceState(null, "", "#/");
  removeDialogs();
  api.signIn(token).then(startSession, (error) => (isSignedIn ? showPage() : showSignInForm(token ? error.message : undefined)));
}

function startSession() {
  stopSession();
  fill(main, element("p.quiet", {}, "Waiting for the manager…"));
  stopRole = watchRole(applyRole);
}

/** Loads and shows what the current role allows. An open dialog stays, because it may show a denial or hold input. */
function applyRole() {
  isSignedIn = true;
  stopSwarm();
  stopSwarm = swarm.watch();
  stopAlerts();
  if (may("readAlerts")) stopAlerts = watchAlerts();
  menuButton.hidden = false;
  showPage();
  drawConnectionStatus();
}

document.querySelector(".skip")?.addEventListener("click", (event) => {
  event.preventDefault();
  main.focus();
});

/** @param {KeyboardEvent} event */
function onKeyDown(event) {
  const isTyping = event.target instanceof HTMLInputElement || event.target instanceof HTMLSelectElement;
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  const field = /** @type {HTMLElement | null} */ (document.querySelector("[data-search]"));
  if (event.key === "/" && field) {
    event.preventDefault();
    field.focus();
  }
  const page = navigationPages()[[..."1234567890"].indexOf(event.key)];
  if (page) location.hash = `#/${page[0]}`;
}

addEventListener("hashchange", () => {
  // The user may paste a sign-in link into a tab that is already open.
  if (LINK_TOKEN.test(location.hash)) return signInAutomatically();
  if (!isSignedIn) return;
  removeDialogs();
  showPage();
  scrollTo(0, 0);
  // Move the focus so that screen readers start at the new page.
  main.focus({ preventScroll: true });
});
addEventListener("signed-out", () => showSignInForm("Your session has ended. Sign in again."));
addEventListener("no-access", (event) => showSignInForm(
  `You have no access to this swarm: ${/** @type {CustomEvent} */ (event).detail}. Reload this page once you have been granted access, or sign in as another user.`));
addEventListener("keydown", onKeyDown);
menuButton.addEventListener("click", () => menuButton.setAttribute("aria-expanded", String(menuButton.getAttribute("aria-expanded") !== "true")));
subscribeToAlerts(drawAlertCount);
swarm.subscribe(drawConnectionStatus);
setInterval(drawConnectionStatus, 1000);
signInAutomatically();

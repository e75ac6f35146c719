// @ts-check
// The layout shared by the node and service pages: name, status, actions, tasks and details.

import { element, fill, list, patch } from "./dom.js";
import { tiles } from "./stats.js";
import * as swarm from "./swarm.js";

/**
 * Renders the empty layout, and returns functions that fill it in.
 * @param {HTMLElement} main
 * @param {...HTMLElement} sections shown above the details
 */
export function detailPage(main, ...sections) {
  const name = element("h1", {}, "…");
  const state = element("p");
  const buttons = element("div.actions");
  const notice = element("div");
  const panel = element("div.panel");
  const figures = element("div.tiles");
  fill(main, element("div.top", {}, element("div", {}, name, state), buttons), notice, figures, ...sections, element("h2", {}, "Details"), panel);
  return {
    /** The container for warnings and errors. */
    notice,
    /** @param {import("./stats.js").Load | undefined} load */
    usage: (load) => patch(figures, ...tiles(load)),
    /**
     * @param {string} title
     * @param {import("./dom.js").Child[]} status
     * @param {string} signature the state that the buttons depend on. Replacing a button can lose a click, so the
     * buttons are replaced only when this value changes.
     * @param {() => import("./dom.js").Child[]} actions renders the buttons
     */
    head(title, status, signature, actions) {
      document.title = `${title} · Swarmlite`;
      name.textContent = title;
      fill(state, ...status);
      list(buttons, [signature], () => "", String, () => element("div.actions", {}, actions()));
    },
    /** @param {[string, import("./dom.js").Child][]} rows labels and values; rows without a value are omitted */
    details(rows) {
      const visible = rows.filter(([, value]) => value);
      patch(panel, element("dl", {}, visible.flatMap(([name, value]) => [element("dt", {}, name), element("dd", {}, value)])));
    },
    /**
     * @param {"node" | "service"} kind
     * @param {string} id if this is an object's name instead, that object's page opens
     */
    notFound(kind, id) {
      const named = [...(kind === "node" ? swarm.nodes : swarm.services).values()].find(({ Name }) => Name === id);
      if (named) location.replace(`#/${kind}/${named.ID}`);
      else if (swarm.status.lastUpdate) fill(main, element("h1", {}, `There is no such ${kind}`), element("a.button", { href: `#/${kind}s` }, `All ${kind}s`));
    },
  };
}

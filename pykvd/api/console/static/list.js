// What all lists share: pages with a total, and a refresh that keeps the focus and selected text.

import { show } from "./bytes.js";
import { button, h, listen } from "./dom.js";
import { count, counted } from "./format.js";

/** What makes a node the same one after a refresh. A button is its label, so that it never turns into another. */
const identity = (node) => node.dataset?.key ?? (node.nodeName === "BUTTON" ? `button ${node.title}${node.textContent}` : node.nodeName);

function update(old, fresh) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const [type, listener] of Object.entries(fresh.listeners ?? {})) listen(old, type, listener);
  refill(old, [...fresh.childNodes]);
}

/** As `replace`, but nodes that are there already stay, and are updated. Give each row a `data-key`. */
export function refill(element, ...children) {
  const old = Map.groupBy(element.childNodes, identity);
  const nodes = [...h("div", {}, children).childNodes].map((fresh) => {
    const kept = old.get(identity(fresh))?.shift();
    if (kept) update(kept, fresh);
    return kept ?? fresh;
  });
  for (const gone of [...old.values()].flat()) gone.remove();
  let at = element.firstChild;
  for (const node of nodes) {
    if (node === at) at = at.nextSibling;
    else element.insertBefore(node, at);
  }
}

/** `51–100 of 120`, for `shown` entries after `before` others. */
export const span = (before, shown, total) => `${count(before + 1)}–${count(before + shown)} of ${count(total)}`;

/** Divides a list into pages of `size` entries; `redraw` is called when the user turns a page. */
export function pager(noun, size, redraw) {
  let number = 0;
  const turn = (by) => {
    number += by;
    redraw();
  };
  const state = h("span", { class: "note", role: "status" });
  const [previous, next] = [button("Previous", () => turn(-1)), button("Next", () => turn(1))];
  const element = h("div", { class: "line pager", hidden: true }, state, previous, next);
  return {
    element,
    rewind: () => (number = 0),
    /** The entries of the present page. */
    page(entries) {
      const last = Math.max(0, Math.ceil(entries.length / size) - 1);
      number = Math.max(0, Math.min(number, last));
      const shown = entries.slice(number * size, (number + 1) * size);
      refill(state, last ? `${span(number * size, shown.length, entries.length)} ${noun}s` : counted(entries.length, noun));
      element.hidden = !entries.length;
      previous.hidden = next.hidden = !last;
      [previous.disabled, next.disabled] = [!number, number === last];
      return shown;
    },
  };
}

/** All of `keys` below a sentence; nothing if there are none. */
export const names = (text, keys) => keys.length > 0 && [h("p", {}, text), h("pre", { class: "value scroll plan", tabindex: 0 }, keys.map(show).join("\n"))];

/** The first few of `texts` in a sentence, and how many are left out. */
export const some = (texts, most = 10) => texts.slice(0, most).join(", ") + (texts.length > most ? ` and ${count(texts.length - most)} more` : "");

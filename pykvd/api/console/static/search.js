// Finds keys: those that begin with a text at once, those that contain it by scanning in batches.

import { between, range } from "./api.js";
import { after, fromShown, show, toText } from "./bytes.js";
import { button, failure, h, replace, statusLine } from "./dom.js";
import { count, counted } from "./format.js";
import { permissions, readableBelow } from "./permissions.js";
import { addressOf } from "./route.js";

const SHOWN = 20;
const PAGE = 1000;
/** How many matches are listed before the page asks whether to continue. */
const ENOUGH = 100;

const link = (key, query) => h("li", {}, h("a", { href: addressOf(key, false, query) }, show(key)));

const keys = (bounds, limit, revision, signal) => range({ ...between(...bounds), limit, keys_only: true, revision }, { signal });

/** Fill `root` with the keys that begin with `text`, and those below `within` that contain it. Resolves when the first is known. */
export async function search(root, text, options) {
  const begin = h("div");
  const hold = h("div");
  replace(root, begin, hold);
  const fail = (error) => options.signal.aborted || replace(root, failure(error));
  const scanning = holding(hold, text, options).catch(fail);
  await beginning(begin, fromShown(text), options).catch(fail);
  if (!begin.firstChild) await scanning;
}

async function beginning(root, text, { revision, signal, query }) {
  const found = { count: 0, pairs: [] };
  for (const bounds of readableBelow(await permissions(), text)) {
    const part = await keys(bounds, SHOWN, revision, signal);
    found.count += part.count;
    found.pairs = [...found.pairs, ...part.pairs].slice(0, SHOWN);
  }
  if (!found.count) return;
  replace(
    root,
    h("h2", {}, `${counted(found.count, "key")} with this prefix`),
    h("ul", { class: "links" }, found.pairs.map(({ key }) => link(key, query))),
    found.count > SHOWN && h("a", { href: addressOf(text, true, query) }, `All ${count(found.count)}`),
  );
}

async function holding(root, text, { within, revision, signal, query }) {
  const needle = text.toLowerCase();
  const state = statusLine();
  const list = h("ul", { class: "links" });
  const more = button("Continue searching", () => read().catch((error) => signal.aborted || replace(root, failure(error))));
  const stop = button("Stop", () => stop.remove());
  const unread = readableBelow(await permissions(), within);
  const scope = within.length ? `below ${show(within)}` : "in all keys";
  let seen = 0;
  let hits = 0;
  replace(root, h("h2", {}, `Containing it, ${scope}`), state, list);

  async function read() {
    const focused = document.activeElement === more;
    more.remove();
    state.after(stop);
    if (focused) stop.focus();
    const enough = hits + ENOUGH;
    while (unread.length && stop.parentNode && hits < enough) {
      const { pairs, count: left } = await keys(unread[0], PAGE, revision, signal);
      const matching = pairs.filter(({ key }) => [show(key), toText(key)].some((name) => name?.toLowerCase().includes(needle)));
      list.append(...matching.map(({ key }) => link(key, query)));
      hits += matching.length;
      seen += pairs.length;
      if (pairs.length < left) unread[0] = [after(pairs.at(-1).key), unread[0][1]];
      else unread.shift();
      const all = seen + left - pairs.length;
      state.textContent = unread.length
        ? `${counted(hits, "key")} in the first ${count(seen)} of ${count(all)}`
        : `${counted(hits, "key")} in ${count(all)}`;
    }
    const stopped = !stop.parentNode;
    stop.remove();
    if (unread.length) root.append(more);
    if (stopped && document.activeElement === document.body) more.focus();
  }
  await read();
}


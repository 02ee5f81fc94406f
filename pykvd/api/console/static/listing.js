// The keys below a prefix as a table, a page at a time, with a search in their values.

import { below, between, range, times } from "./api.js";
import { after, compare, fromAddress, prefixRange, show, startsWith, toAddress, toBase64 } from "./bytes.js";
import { button, failure, h, icon, replace, since, table, waiting } from "./dom.js";
import { counted, hex, size } from "./format.js";
import { refill, span } from "./list.js";
import { Live } from "./live.js";
import { addressOf } from "./route.js";
import { scan } from "./scan.js";
import { preview } from "./value.js";

const ROWS = 50;
const TYPING_MS = 250;
const REFRESH_MS = 500;
/** Characters shown before and after a match. */
const CONTEXT = 30;

const lenient = new TextDecoder();

/** A function that finds `text` in a value, ignoring case, and shows it in context, or returns null. */
function finder(text) {
  const pattern = new RegExp(text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "i");
  return (bytes) => {
    const value = lenient.decode(bytes);
    const found = pattern.exec(value);
    if (!found) return null;
    const [start, end] = [found.index, found.index + found[0].length];
    return [start > CONTEXT && "… ", value.slice(Math.max(0, start - CONTEXT), start), h("mark", {}, found[0]), value.slice(end, end + 3 * CONTEXT)];
  };
}

/**
 * One page of `prefix` from the key `cursor` on, or with `reverse` the page before it:
 * `{rows, from, to, seen, revision}`. `from` and `to` bound what was read; null is the end of the prefix.
 * `goesOn` gets the number of keys seen so far, and can end the page early.
 */
async function readPage(prefix, cursor, { reverse, text, revision, signal, goesOn }) {
  const [start, end] = prefixRange(prefix);
  const describe = text ? finder(text) : preview;
  const rows = [];
  let [seen, last] = [0, null];
  const done = (more) => {
    const edge = more ? (reverse ? last : after(last)) : null;
    return { rows: reverse ? rows.reverse() : rows, from: reverse ? edge : cursor, to: reverse ? cursor : edge, seen, revision };
  };
  const bounds = reverse ? [start, cursor] : [cursor ?? start, end];
  for await (const part of scan(bounds, { revision, reverse, wanted: text ? Infinity : ROWS, signal })) {
    revision = part.revision;
    for (const [at, { value, ...pair }] of part.pairs.entries()) {
      const content = describe(value);
      if (content !== null) rows.push({ ...pair, content, size: value.length });
      [seen, last] = [seen + 1, pair.key];
      if (rows.length === ROWS) return done(at + 1 < part.count);
    }
    if (text && !goesOn(seen)) return done(part.pairs.length < part.count);
  }
  return done(false);
}

/** Show the table in `root`. `onCount` gets the number of keys. */
export function showListing(root, route, { go, signal, onCount }) {
  const { path: prefix, query, revision } = route;
  const [start, end] = prefixRange(prefix);
  const rows = h("tbody");
  const state = h("span", { class: "note", role: "status" });
  const box = h("input", { type: "search", placeholder: "Search in values", "aria-label": "Search in values", spellcheck: "false", value: route.listing.text });
  const previous = button("Previous", () => turn(page.from, true), { disabled: true });
  const next = button("Next", () => turn(page.to), { disabled: true });
  const stop = button("Stop", () => (stop.hidden = true), { hidden: true });
  const tools = h("div", { class: "line pager" }, box, state, stop, previous, next);
  const empty = h("div", { class: "note" }, waiting());
  replace(root, tools, table("Keys of the folder", "listing", ["Key", "Value", "Size", "Lease", "Modified"], rows), empty);
  let page = null;
  /** The page to show: `{cursor, reverse, isNew}`. It is new from the user's choice until it has been read. */
  let target = null;
  let isReading = false;
  let typing = 0;
  let refreshing = 0;

  const isShown = (key) => compare(key, page.from ?? start) >= 0 && (!page.to || compare(key, page.to) < 0);
  // The whole folder is followed, because a key on any page changes the total.
  const level = { apply: ({ pair }) => pair.modified > page.revision && (pair.version <= 1 || isShown(pair.key)) && refresh() };
  const watched = () => (page ? [{ level, ...below(prefix) }] : []);
  const live = new Live({ signal, ranges: watched, read: (attempt) => read(target, attempt), fail, isPast: revision > 0 });
  signal.addEventListener("abort", () => clearTimeout(typing));
  document.addEventListener("written", () => box.value && live.refresh(), { signal });
  box.addEventListener("input", () => {
    clearTimeout(typing);
    typing = setTimeout(() => turn(null), TYPING_MS);
  });

  /** Read the page again soon; the writes of that time share one read. A search may read much, so only its total is renewed. */
  function refresh() {
    refreshing ||= setTimeout(() => {
      refreshing = 0;
      if (signal.aborted) return;
      if (isReading) refresh();
      else if (box.value) range({ ...below(prefix), count_only: true }, { signal }).then((reply) => drawTotal(reply.count), () => {});
      else live.refresh();
    }, REFRESH_MS);
  }

  function turn(cursor, reverse = false) {
    target = { cursor, reverse, isNew: true };
    root.setAttribute("aria-busy", "true");
    live.refresh();
  }

  async function read({ cursor, reverse, isNew }, attempt) {
    const goesOn = (seen) => {
      state.textContent = `Searching … ${counted(seen, "key")}`;
      return !stop.hidden;
    };
    const options = { reverse, text: box.value, revision, goesOn, signal: attempt };
    isReading = true;
    if (options.text) state.textContent = "Searching …";
    stop.hidden = !options.text;
    const found = await readPage(prefix, cursor, options);
    // All keys of this page are gone, so show the one before it, or the first.
    if (cursor && !found.seen) return read({ cursor: reverse ? null : cursor, reverse: !reverse, isNew: true }, attempt);
    const counting = (bounds) => range({ ...bounds, count_only: true, revision: found.revision }, options).then((reply) => reply.count);
    const [total, before, known] = await Promise.all([
      counting(below(prefix)),
      found.from ? counting(between(start, found.from)) : 0,
      times(found.rows.map((row) => row.modified)),
    ]);
    attempt.throwIfAborted();
    page = { ...found, before, text: options.text };
    target = { cursor: page.from, reverse: false, isNew: false };
    refill(rows, page.rows.map((row) => line(row, known.get(row.modified))));
    drawTotal(total);
    level.revision = page.revision;
    if (isNew && (page.from || options.text || location.hash.match(/[?&](start|value)=/))) {
      go(addressOf(prefix, true, { ...query, start: page.from && toAddress(page.from), value: options.text }), { quiet: true });
    }
    endRead();
  }

  function fail(error) {
    replace(state);
    replace(rows);
    replace(empty, failure(error));
    endRead();
  }

  function endRead() {
    isReading = false;
    stop.hidden = true;
    root.removeAttribute("aria-busy");
  }

  function drawTotal(total) {
    onCount(total);
    const seen = span(page.before, page.seen, total);
    refill(state, page.seen > 0 && (page.text ? `Found in ${counted(page.rows.length, "value")}; searched ${seen}` : seen));
    previous.disabled = !page.before;
    next.disabled = !page.to;
    tools.hidden = !total;
    const none = revision || prefix.length ? "No keys here." : "The store is empty. Create a key here, or write one with pykvctl put.";
    replace(empty, !total && none);
  }

  const line = (row, written) =>
    h(
      "tr",
      { "data-key": toBase64(row.key) },
      h("td", { class: "name" }, h("a", { href: addressOf(row.key, false, query) }, show(row.key.subarray(prefix.length)) || show(row.key))),
      h("td", { class: "content" }, h("div", {}, row.content)),
      h("td", {}, size(row.size)),
      h("td", {}, row.lease !== "0" && h("a", { class: "lease", href: "#/leases", title: `Lease ${hex(row.lease)}` }, icon("clock"), hex(row.lease))),
      h("td", { title: `Revision ${row.modified}` }, written ? since(written) : `revision ${row.modified}`),
    );

  const cursor = fromAddress(route.listing.start);
  turn(cursor.length > prefix.length && startsWith(cursor, prefix) ? cursor : null);
}

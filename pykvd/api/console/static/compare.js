// Lists the keys that differ between two revisions, a batch at a time.

import { below, range } from "./api.js";
import { after, compare, equal, prefixRange, show, toBase64 } from "./bytes.js";
import { button, failure, h, replace, statusLine } from "./dom.js";
import { count, counted } from "./format.js";
import { stretch } from "./level.js";
import { momentOf } from "./past.js";
import { addressOf } from "./route.js";
import { readKeys } from "./scan.js";
import { pairDiff } from "./value.js";

const KEYS = 20000;
const FOUND = 200;
const PAGE = 1000;
/** How many keys' values are compared at a time. */
const VALUES = 100;

/** `[kind, key]` for two lists of pairs, in the order of keys. A key that was written again counts as changed. */
function differences(old, now) {
  const kindOf = ([one, other]) => (other ? one.modified !== other.modified && "changed" : old.includes(one) ? "removed" : "added");
  const byKey = Map.groupBy([...old, ...now].sort((a, b) => compare(a.key, b.key)), ({ key }) => toBase64(key));
  return [...byKey.values()].map((pairs) => [kindOf(pairs), pairs[0].key]).filter(([kind]) => kind);
}

/** Leave out the keys that were written again with the same value. */
async function withoutRewrites(found, revisions, signal) {
  const written = found.filter(([kind]) => kind === "changed");
  const same = new Set();
  for (let at = 0; at < written.length; at += VALUES) {
    const part = written.slice(at, at + VALUES);
    const [old, now] = await Promise.all(revisions.map((revision) => readKeys(part.map(([, key]) => ({ key, revision })), { signal })));
    part.forEach((entry, index) => equal(old[index].value, now[index].value) && same.add(entry));
  }
  return found.filter((entry) => !same.has(entry));
}

/** The keys below `prefix` that differ between `from` and `to` (0: now). */
export function showComparison(root, prefix, { from, to, signal, query }) {
  const list = h("ul", { class: "links differences" });
  const state = statusLine();
  const more = button("Continue comparing", () => read().catch(fail));
  const title = h("span", {}, `revision ${from}`);
  const bounds = below(prefix);
  let next = prefixRange(prefix)[0];
  let [seen, hits] = [0, 0];
  replace(root, h("h2", {}, "Changes between ", title, " and ", to ? `revision ${to}` : "now"), state, list);
  const fail = (error) => signal.aborted || replace(root, failure(error));
  momentOf(from).then((text) => text && (title.textContent = text), () => {});

  const read = async () => {
    more.remove();
    const [limit, enough] = [seen + KEYS, hits + FOUND];
    while (next && seen < limit && hits < enough) {
      const part = await stretch(next, bounds.range_end, PAGE, signal);
      const body = { key: toBase64(next), range_end: part.range_end, keys_only: true, limit: PAGE };
      const [old, now] = await Promise.all([
        range({ ...body, revision: from }, { signal }),
        range({ ...body, revision: to }, { signal }),
      ]);
      // The past may have far more keys than today: compare as far as both lists reach.
      const [last] = [old, now].filter((side) => side.count > side.pairs.length).map((side) => side.pairs.at(-1).key).sort(compare);
      if (last) for (const side of [old, now]) side.pairs = side.pairs.filter(({ key }) => compare(key, last) <= 0);
      const found = await withoutRewrites(differences(old.pairs, now.pairs), [from, to || now.revision], signal);
      list.append(...found.map(([kind, key]) => item(kind, key)));
      hits += found.length;
      seen += old.pairs.length + found.filter(([kind]) => kind === "added").length;
      next = last ? after(last) : part.next;
      state.textContent = `${counted(hits, "key")} of ${count(seen)} differ${hits === 1 ? "s" : ""}${next ? " so far" : ""}`;
    }
    if (next) root.append(more);
  };

  function item(kind, key) {
    const box = h("div");
    const details = h(
      "details",
      { ontoggle: () => details.open && !box.firstChild && open(key, box).catch((error) => replace(box, failure(error))) },
      h("summary", { class: kind }, h("span", { class: "kind" }, `${kind}: `), show(key)),
      box,
    );
    return h("li", {}, details);
  }

  async function open(key, box) {
    const [[old], [now]] = await Promise.all(
      [from, to].map(async (revision) => (await range({ key: toBase64(key), revision }, { signal })).pairs),
    );
    replace(
      box,
      pairDiff(old, now, [old ? `Revision ${old.modified}` : "Nothing", now ? `Revision ${now.modified}` : "Nothing"]),
      h("a", { href: addressOf(key, false, { ...query, tab: "history", rev: "" }) }, "All changes of this key"),
    );
  }

  read().catch(fail);
}


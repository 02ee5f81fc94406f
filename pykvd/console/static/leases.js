// Leases with their keys; locks and elections with their holders, waiters and waiting times.

import { below, call, range, times } from "./api.js";
import { fromBase64, fromText, show, startsWith, toText } from "./bytes.js";
import { button, dialog, failure, h, replace, since, tell } from "./dom.js";
import { count, counted, seconds } from "./format.js";
import { addressOf } from "./route.js";

const LOOK_MS = 3000;
/** How many leases one refresh asks about. */
const SHOWN = 100;

const hex = (id) => BigInt.asUintN(64, BigInt(id)).toString(16);

async function leases(signal) {
  const { leases: all = [] } = await call("lease/leases", {}, { signal });
  const shown = all.slice(0, SHOWN);
  const found = await Promise.all(
    shown.map(async ({ ID }) => {
      const reply = await call("lease/timetolive", { ID, keys: true }, { signal });
      const keys = (reply.keys ?? []).map(fromBase64);
      return { id: ID, ttl: Number(reply.TTL ?? -1), granted: Number(reply.grantedTTL ?? 0), keys };
    }),
  );
  return { total: all.length, found: found.filter(({ ttl }) => ttl >= 0) };
}

/** Names of locks and elections: keys that end with the number of their own lease. */
function contests(found) {
  const names = new Map();
  for (const { id, keys } of found) {
    const end = fromText(`/${hex(id)}`);
    for (const key of keys) {
      const name = key.subarray(0, key.length - end.length + 1);
      if (key.length > end.length && startsWith(key.subarray(key.length - end.length), end)) names.set(show(name), name);
    }
  }
  return [...names.values()];
}

export function mount(root) {
  const controller = new AbortController();
  const { signal } = controller;
  const state = h("div", {});
  const held = h("div", { class: "cards" });
  const rows = h("tbody", {});
  const note = h("p", { class: "note" });
  const table = h(
    "div",
    { class: "scroll", tabindex: 0, role: "region", "aria-label": "Leases" },
    h("table", { class: "events" }, h("thead", {}, h("tr", {}, ["Lease", "Ends in", "Granted for", "Keys"].map((name) => h("th", {}, name)), h("td", {}))), rows),
  );
  let timer = 0;
  replace(
    root,
    h(
      "div",
      { class: "sheet" },
      h("h1", {}, "Leases, locks, elections"),
      state,
      h("h2", {}, "Locks and elections"),
      held,
      h("h2", {}, "Leases"),
      note,
      table,
    ),
  );

  async function look() {
    if (!document.hidden) {
      try {
        const { total, found } = await leases(signal);
        note.textContent = total > SHOWN ? `${SHOWN} of ${count(total)}` : total ? counted(total, "lease") : "There are none.";
        replace(rows, found.toSorted((a, b) => a.ttl - b.ttl).map(row));
        const names = contests(found);
        const cards = await Promise.all(names.map((name) => contest(name, signal)));
        replace(held, cards.length ? cards : h("p", { class: "note" }, "No lock is held, and no election has a leader."));
        replace(state);
      } catch (error) {
        if (!signal.aborted) replace(state, failure(error));
      }
    }
    if (!signal.aborted) timer = setTimeout(look, LOOK_MS);
  }

  const row = (lease) =>
    h(
      "tr",
      {},
      h("td", {}, h("code", {}, hex(lease.id))),
      h("td", {}, seconds(lease.ttl)),
      h("td", {}, seconds(lease.granted)),
      h("td", {}, lease.keys.slice(0, 5).map((key) => h("a", { class: "each", href: addressOf(key, false) }, show(key))), lease.keys.length > 5 && `and ${count(lease.keys.length - 5)} more`),
      h("td", {}, button("End …", () => revoke(lease))),
    );

  look();
  return {
    update() {},
    stop() {
      controller.abort();
      clearTimeout(timer);
    },
  };
}

/** One lock or election: its keys in the order in which they came. */
async function contest(name, signal) {
  const body = { ...below(name), sort_target: "CREATE", sort_order: "ASCEND", limit: 20 };
  const { pairs, count: all } = await range(body, { signal });
  const known = await times(pairs.map((pair) => pair.created));
  const [holder, ...waiting] = pairs;
  if (!holder) return null;
  const who = (pair) => [
    h("a", { href: addressOf(pair.key, false) }, show(pair.key.subarray(name.length))),
    known.has(pair.created) && h("span", { class: "badge" }, since(known.get(pair.created))),
  ];
  const value = toText(holder.value);
  return h(
    "section",
    { class: "card", "aria-label": show(name) },
    h("h3", {}, show(name.subarray(0, -1))),
    h("p", { class: "role leads" }, "Held by"),
    h("ul", { class: "links" }, h("li", { class: "line" }, who(holder))),
    value && h("p", { class: "note" }, "Its value: ", value.slice(0, 200)),
    waiting.length
      ? [h("p", { class: "role" }, `${counted(all - 1, "other")} wait${all === 2 ? "s" : ""}`), h("ul", { class: "links" }, waiting.map((pair) => h("li", { class: "line" }, who(pair))))]
      : h("p", { class: "note" }, "No one else waits."),
  );
}

const revoke = (lease) =>
  dialog(`End the lease ${hex(lease.id)}?`, (close) => {
    const told = h("div", {});
    const go = async () => {
      try {
        await call("lease/revoke", { ID: lease.id });
        close();
        tell(`The lease has ended, and ${counted(lease.keys.length, "key")} with it.`);
      } catch (error) {
        replace(told, failure(error));
      }
    };
    return [
      told,
      h("p", {}, lease.keys.length ? `This deletes ${counted(lease.keys.length, "key")} at once. Locks and elections that hang on it pass on.` : "No key is attached to it."),
      h("footer", {}, button("Cancel", () => close()), button("End it", go, { kind: "danger", autofocus: true })),
    ];
  });


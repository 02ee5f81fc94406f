// Leases with their keys; locks and elections with their holders, waiters and waiting times.

import { below, call, isDenied, range, times } from "./api.js";
import { after, EMPTY, equal, fromBase64, fromText, prefixEnd, show, startsWith, toBase64, toText } from "./bytes.js";
import { button, dialog, failure, h, replace, since, table, tell } from "./dom.js";
import { count, counted, hex, seconds } from "./format.js";
import { may, permissions, readableBelow } from "./permissions.js";
import { addressOf } from "./route.js";
import { preview } from "./value.js";

const LOOK_MS = 3000;
/** How many leases one refresh asks about. */
const SHOWN = 100;
/** How many keys one refresh reads to find the leases of a restricted user. */
const SCANNED = 10000;
const PAGE = 1000;

/** The leases of the keys that the user may read: `{all, limit}`, where `limit` explains that. */
async function ownLeases(signal) {
  const keys = new Map();
  let left = SCANNED;
  for (let [start, end] of readableBelow(await permissions(), EMPTY)) {
    while (start && left > 0) {
      const { pairs } = await range({ key: toBase64(start), range_end: toBase64(end), limit: PAGE, keys_only: true }, { signal });
      for (const { key, lease } of pairs) {
        if (lease !== "0") (keys.get(lease) ?? keys.set(lease, []).get(lease)).push(key);
      }
      left -= pairs.length;
      start = pairs.length === PAGE && after(pairs.at(-1).key);
    }
  }
  const limit = `Only the leases of the ${left > 0 ? "" : `first ${count(SCANNED)} `}keys that your roles let you read are shown.`;
  return { all: [...keys].map(([ID, own]) => ({ ID, own })), limit };
}

async function leases(signal) {
  // The server refuses the list if any lease has a key that the user may not read.
  const { all, limit = "" } = await call("lease/leases", {}, { signal }).then(
    (reply) => ({ all: reply.leases ?? [] }),
    (error) => (isDenied(error) ? ownLeases(signal) : Promise.reject(error)),
  );
  const found = await Promise.all(
    all.slice(0, SHOWN).map(async ({ ID, own }) => {
      const reply = await call("lease/timetolive", { ID, keys: !own }, { signal });
      const keys = own ?? (reply.keys ?? []).map(fromBase64);
      return { id: ID, ttl: Number(reply.TTL ?? -1), granted: Number(reply.grantedTTL ?? 0), keys };
    }),
  );
  return { total: all.length, limit, found: found.filter(({ ttl }) => ttl >= 0) };
}

/** Names of locks and elections: keys that end with the number of their own lease. */
function lockNames(found) {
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
  const limits = h("p", { class: "note limits" });
  let timer = 0;
  replace(
    root,
    h(
      "div",
      { class: "sheet" },
      h("h1", {}, "Leases, locks, elections"),
      state,
      limits,
      h("h2", {}, "Locks and elections"),
      held,
      h("h2", {}, "Leases"),
      note,
      table("Leases", "leases", ["Lease", "Expires in", "TTL", "Keys", ""], rows),
    ),
  );

  async function look() {
    if (!document.hidden) {
      try {
        const { total, limit, found } = await leases(signal);
        const allowed = await permissions();
        limits.textContent = limit;
        note.textContent = total > SHOWN ? `${SHOWN} of ${count(total)}` : total ? counted(total, "lease") : "There are none.";
        replace(rows, found.toSorted((a, b) => a.ttl - b.ttl).map((lease) => row(lease, allowed)));
        const names = lockNames(found).filter((name) => may(allowed, "read", name, prefixEnd(name)));
        const cards = (await Promise.all(names.map((name) => lockCard(name, found, signal)))).filter(Boolean);
        replace(held, cards.length ? cards : h("p", { class: "note" }, "No lock is held, and no election has a leader."));
        replace(state);
      } catch (error) {
        if (!signal.aborted) replace(state, failure(error));
      }
    }
    if (!signal.aborted) timer = setTimeout(look, LOOK_MS);
  }

  const row = (lease, allowed) =>
    h(
      "tr",
      {},
      h("td", {}, h("code", {}, hex(lease.id))),
      h("td", { "data-label": "Expires in" }, seconds(lease.ttl)),
      h("td", { "data-label": "TTL" }, seconds(lease.granted)),
      h("td", { class: "content" }, lease.keys.slice(0, 5).map((key) => h("a", { class: "each", href: addressOf(key, false) }, show(key))), lease.keys.length > 5 && `and ${count(lease.keys.length - 5)} more`),
      h("td", {}, lease.keys.every((key) => may(allowed, "write", key)) && button("Revoke …", () => revoke(lease))),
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

/** The random token that ends the value of a pykvd client's lock. */
const TOKEN = /(^| )[0-9a-f]{16}$/;

/** What identifies the client behind a lock key: the key's value, or else another key of its lease. */
function clientOf(pair, lease) {
  const named = (toText(pair.value) ?? "").replace(TOKEN, "");
  if (named) return preview(fromText(named));
  const other = lease?.keys.find((key) => !equal(key, pair.key) && !show(key).endsWith(`/${hex(pair.lease)}`));
  return other ? `Owner of ${show(other)}` : "Unnamed client";
}

/** One lock or election: its keys in the order in which they came. */
async function lockCard(name, found, signal) {
  const body = { ...below(name), sort_target: "CREATE", sort_order: "ASCEND", limit: 20 };
  const { pairs, count: all } = await range(body, { signal });
  const known = await times(pairs.map((pair) => pair.created));
  const [holder, ...waiting] = pairs;
  if (!holder) return null;
  const who = (pair) => {
    const lease = found.find(({ id }) => id === pair.lease);
    return h(
      "li",
      {},
      h("a", { href: addressOf(pair.key, false) }, clientOf(pair, lease)),
      known.has(pair.created) && h("span", { class: "badge" }, "requested ", since(known.get(pair.created))),
      h("small", {}, `lease ${hex(pair.lease)}`, lease && `, TTL ${seconds(lease.granted)}`),
    );
  };
  return h(
    "section",
    { class: "card", "aria-label": show(name) },
    h("h3", {}, show(name.subarray(0, -1))),
    h("p", { class: "role leads" }, "Held by"),
    h("ul", { class: "holders" }, who(holder)),
    waiting.length
      ? [h("p", { class: "role" }, `${counted(all - 1, "other")} wait${all === 2 ? "s" : ""}`), h("ul", { class: "holders" }, waiting.map(who))]
      : h("p", { class: "note" }, "No one else waits."),
  );
}

const revoke = (lease) =>
  dialog(`Revoke the lease ${hex(lease.id)}?`, (close) => {
    const told = h("div", {});
    const go = async () => {
      try {
        await call("lease/revoke", { ID: lease.id });
        close();
        tell(`The lease is revoked; ${counted(lease.keys.length, "key")} deleted.`);
      } catch (error) {
        replace(told, failure(error));
      }
    };
    return [
      told,
      h("p", {}, lease.keys.length ? `This deletes ${counted(lease.keys.length, "key")} at once. Locks and elections that it holds go to the next waiter.` : "No key is attached to it."),
      h("footer", {}, button("Cancel", () => close()), button("Revoke", go, { kind: "danger", autofocus: true })),
    ];
  });


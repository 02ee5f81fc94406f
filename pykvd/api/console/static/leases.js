// Leases with their keys; locks, semaphores and elections with their holders and waiters.

import { act, paragraphs } from "./act.js";
import { between, call, isDenied, isFinal, keysWithLeases, times, unless } from "./api.js";
import { after, compare, EMPTY, equal, fromBase64, fromShown, fromText, prefixEnd, show, toBase64, toText } from "./bytes.js";
import { button, cell, failure, h, note, replace, sheet, since, table } from "./dom.js";
import { count, counted, hex, seconds } from "./format.js";
import { View } from "./freshness.js";
import { pager, refill, some } from "./list.js";
import { may, permissions, readableBelow } from "./permissions.js";
import { contested, isContender, line } from "./recipes.js";
import { addressOf } from "./route.js";
import { preview } from "./value.js";

const LOOK_MS = 3000;
/** How many leases one refresh asks about. */
const SHOWN = 100;
/** How many keys one refresh reads to find leases by their keys. */
const SCANNED = 10000;
const PAGE = 1000;
const SLASH = 0x2f;
/** How many keys of a lease, and how many waiters of a lock, are listed. */
const KEYS = 5;
const WAITERS = 20;

/** The deepest folder that holds both keys. */
function commonFolder(one, other) {
  const differs = one.findIndex((byte, at) => byte !== other[at]);
  const common = differs < 0 ? one : one.subarray(0, differs);
  return common.slice(0, common.lastIndexOf(SLASH) + 1);
}

/** The ranges that are left after a full page. A large folder, such as a queue, must not hide the keys behind it. */
function rangesAfter(pairs, end, others) {
  const next = after(pairs.at(-1).key);
  const folder = commonFolder(pairs[PAGE / 2].key, pairs.at(-1).key);
  const behind = prefixEnd(folder);
  const endsEarlier = folder.length && (equal(end, prefixEnd(EMPTY)) || compare(behind, end) < 0);
  return endsEarlier ? [[behind, end], ...others, [next, behind]] : [...others, [next, end]];
}

/** The leases of the keys below `prefix` that the user may read: `{keys, partial}`, where `keys` has those of each lease. */
async function leasesOfKeys(prefix, signal) {
  const leased = [];
  let ranges = [...readableBelow(await permissions(), prefix)];
  for (let left = SCANNED; ranges.length && left > 0; ) {
    const [start, end] = ranges.shift();
    const { pairs, count: inRange } = await keysWithLeases({ ...between(start, end), limit: PAGE }, { signal });
    leased.push(...pairs.filter(({ lease }) => lease !== "0"));
    left -= pairs.length;
    if (inRange > PAGE) ranges = rangesAfter(pairs, end, ranges);
  }
  const keys = new Map([...Map.groupBy(leased, ({ lease }) => lease)].map(([id, own]) => [id, own.map(({ key }) => key)]));
  return { keys, partial: ranges.length > 0 };
}

/** The leases whose ID or key has `text`, those of locks first, as `{matches, alive, limit, partial}`. `alive` has all leases by ID; `limit` says what may be missing. */
async function findLeases(text, signal) {
  // The server refuses the list if any lease has a key that the user may not read.
  const listed = await call("lease/leases", {}, { signal }).then((reply) => (reply.leases ?? []).map(({ ID }) => ID), unless(isDenied, null));
  const { keys = new Map(), partial } = !listed || listed.length > SHOWN || text ? await leasesOfKeys(EMPTY, signal) : {};
  if (text && partial) for (const [id, own] of (await leasesOfKeys(fromShown(text), signal)).keys) keys.set(id, own);
  const all = (listed ?? [...keys.keys()]).map((id) => ({ id, own: listed ? null : keys.get(id), competes: keys.get(id)?.some((key) => isContender(key, id)) ?? false }));
  // pykvctl prints an ID with leading zeros.
  const namesOf = (id) => [hex(id).padStart(16, "0"), ...(keys.get(id) ?? []).map(show)];
  const matches = all.filter(({ id }) => !text || namesOf(id).some((name) => name.toLowerCase().includes(text.toLowerCase())));
  const scope = `${partial ? `about ${count(SCANNED)} of ` : ""}the keys`;
  const limit = listed ? (partial ? `Only ${scope} were searched; type the start of a key to find another.` : "") : `Only the leases of ${scope} that your roles let you read are shown.`;
  return { matches: matches.sort((a, b) => b.competes - a.competes || Number(BigInt(a.id) - BigInt(b.id))), alive: new Map(all.map((each) => [each.id, each])), limit, partial };
}

/** A lease's times and keys. `own` are its keys for a user who may not list them. */
async function readLease({ id, own }, signal) {
  const reply = await call("lease/timetolive", { ID: id, keys: !own }, { signal });
  const keys = (own ?? (reply.keys ?? []).map(fromBase64)).sort(compare);
  return { id, own, ttl: Number(reply.TTL ?? -1), granted: Number(reply.grantedTTL ?? 0), keys, locks: [] };
}

/** As `readLease`, for those of the leases that have not ended. */
const readLeases = async (leases, signal) => (await Promise.all(leases.map((each) => readLease(each, signal)))).filter(({ ttl }) => ttl >= 0);

const mayRevoke = (lease, allowed) => lease.keys.every((key) => may(allowed, "write", key));

const link = (key) => h("a", { href: addressOf(key, false) }, show(key));

export function mount(root, signal) {
  const state = h("div");
  const held = h("div", { class: "cards" });
  const rows = h("tbody");
  const remarks = h("p", { class: "note" });
  const view = new View({ signal, read, fail, everyMs: LOOK_MS, afterWrites: true });
  const pages = pager("lease", SHOWN, () => view.refresh());
  const box = h("input", { type: "search", placeholder: "Find by key or lease ID", "aria-label": "Find leases and locks", "aria-keyshortcuts": "/", oninput: () => view.refresh() });
  const limits = h("p", { class: "note limits" });
  const leases = table("Leases", "leases", ["Lease", "Expires in", "TTL", "Keys", ""], rows);
  sheet(root, "Leases, locks, elections", state, h("div", { class: "line pager" }, box), limits, h("h2", {}, "Locks, semaphores and elections"), held, h("h2", {}, "Leases"), remarks, pages.element, leases);

  async function read(signal) {
    const { matches, alive, limit, partial } = await findLeases(box.value.trim(), signal);
    const shown = pages.page(matches);
    const found = await readLeases(shown, signal);
    const allowed = await permissions();
    const names = contested(found).filter((name) => may(allowed, "read", name, prefixEnd(name)));
    const lines = (await Promise.all(names.map(async (name) => [name, await line(name, found, alive, signal)]))).filter(([, contenders]) => contenders);
    // Breaking a lock needs its holder's lease, which may be on another page.
    const holding = new Set(lines.flatMap(([, { holders }]) => holders.map(({ lease }) => alive.get(lease))));
    const elsewhere = [...holding].filter((each) => each && !shown.includes(each)).slice(0, SHOWN);
    const known = [...found, ...(await readLeases(elsewhere, signal))];
    const cards = await Promise.all(lines.map(([name, contenders]) => lockCard(name, contenders, known, allowed)));
    const none = !cards.length && (partial ? "None is among the keys that were read." : "No lock or semaphore is held, and no election has a leader.");
    const remark = shown.length < alive.size ? "Only those of the leases below are shown." : none;
    signal.throwIfAborted();
    refill(limits, limit);
    refill(remarks, box.value ? `${count(matches.length)} of ${counted(alive.size, "lease")} found.` : !matches.length && !partial && "There are none.");
    refill(rows, found.map((lease) => row(lease, allowed)));
    refill(held, cards, remark && note(remark));
    replace(state);
  }

  function fail(error) {
    replace(state, failure(error));
    if (isFinal(error)) for (const part of [held, remarks, rows]) replace(part);
  }

  const row = (lease, allowed) =>
    h(
      "tr",
      { "data-key": lease.id },
      h("td", {}, h("code", {}, hex(lease.id))),
      cell("Expires in", seconds(lease.ttl)),
      cell("TTL", seconds(lease.granted)),
      h("td", { class: "content" }, lease.keys.slice(0, KEYS).map((key) => h("span", { class: "each" }, link(key))), lease.keys.length > KEYS && `and ${count(lease.keys.length - KEYS)} more`),
      h("td", {}, mayRevoke(lease, allowed) && button("Revoke …", () => revoke(lease))),
    );

  view.refresh();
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

/** One lock, semaphore or election: its contenders in the order in which they came. Adds their places to the `locks` of their leases. */
async function lockCard(name, { places, holders, waiters, blocker, partial }, found, allowed) {
  const listed = waiters.slice(0, WAITERS);
  const known = await times([...holders, ...listed].map((pair) => pair.created));
  const title = show(name.subarray(0, -1));
  const leaseOf = (pair) => found.find(({ id }) => id === pair.lease);
  for (const pair of [...holders, ...waiters]) {
    leaseOf(pair)?.locks.push(`${clientOf(pair, leaseOf(pair))} ${holders.includes(pair) ? "loses" : "stops waiting for"} ${title}.`);
  }
  const who = (pair) => {
    const lease = leaseOf(pair);
    return h(
      "li",
      { "data-key": toBase64(pair.key) },
      h("a", { href: addressOf(pair.key, false) }, clientOf(pair, lease)),
      known.has(pair.created) && h("span", { class: "badge" }, "requested ", since(known.get(pair.created))),
      h("small", {}, `lease ${hex(pair.lease)}`, lease && `, TTL ${seconds(lease.granted)}`),
      lease && holders.includes(pair) && mayRevoke(lease, allowed) && button("Break …", () => revoke(lease)),
    );
  };
  const list = (kind, title, items) => [h("p", { class: kind }, title), h("ul", { class: "holders" }, items)];
  const waiting = `${blocker ? count(waiters.length) : counted(waiters.length, "other")} wait${waiters.length === 1 ? "s" : ""}`;
  return h(
    "section",
    { class: "card", "aria-label": show(name), "data-key": toBase64(name) },
    h("h3", {}, title),
    blocker
      ? list("role", "Blocked by another key below this name", h("li", {}, link(blocker.key)))
      : list("role leads", places === 1 ? "Held by" : `Held by ${count(holders.length)} of ${count(places)}`, holders.map(who)),
    waiters.length ? list("role", waiting, listed.map(who)) : note("No waiters."),
    // Its keys are those of a lock.
    blocker && note("If this is a semaphore of 1, that key does not block it, and the first client holds it."),
    partial && note("This name has too many keys to read them all, so an earlier holder may be missing."),
  );
}

/** What revoking a lease does. */
const effects = ({ keys }) =>
  keys.length
    ? `This deletes ${counted(keys.length, "key")} at once: ${some(keys.map(show))}. What it holds goes to the next client: a lock, an election, or a worker's jobs, which may run twice.`
    : "No key is attached to it.";

function revoke(lease) {
  const review = (shown) => ({ content: paragraphs(...shown.locks, effects(shown)), action: "Revoke", kind: "danger", write: ({ signal }) => write(shown, signal) });
  const write = async (shown, signal) => {
    const now = await readLease(shown, signal);
    if (now.ttl < 0) return { done: "The lease has ended." };
    const known = new Set(shown.keys.map(toBase64));
    if (now.keys.some((key) => !known.has(toBase64(key)))) return { ...review({ ...now, locks: shown.locks }), notice: "The lease has got further keys; nothing was revoked. Review them first." };
    await call("lease/revoke", { ID: lease.id });
    return { done: `The lease is revoked; ${counted(now.keys.length, "key")} deleted.` };
  };
  return act(`Revoke the lease ${hex(lease.id)}?`, review(lease));
}

// Leases with their keys and jobs; locks, semaphores and elections with their holders and waiters.

import { call, isDenied, isFinal, keysWithLeases, times } from "./api.js";
import { after, compare, EMPTY, equal, fromBase64, fromText, prefixEnd, show, toBase64, toText } from "./bytes.js";
import { button, dialog, failure, h, replace, since, table, tell } from "./dom.js";
import { count, counted, hex, seconds } from "./format.js";
import { View } from "./freshness.js";
import { may, permissions, readableBelow } from "./permissions.js";
import { contested, jobStates, line, rank, withJobs } from "./recipes.js";
import { addressOf } from "./route.js";
import { preview } from "./value.js";

const LOOK_MS = 3000;
/** How many leases one refresh asks about. */
const SHOWN = 100;
/** How many keys one refresh reads to find the leases of a restricted user. */
const SCANNED = 10000;
const PAGE = 1000;
const SLASH = 0x2f;
/** How many keys of a lease, and how many waiters of a lock, are listed. */
const KEYS = 5;
const WAITERS = 20;

/** By the state of a job: what its mark is called, and what revoking the lease does. */
const MARKS = {
  claimed: { title: "Claim of the job", effect: "Its job goes to the next worker while this worker keeps running, so the job may run twice." },
  delayed: { title: "Delay of the job", effect: "The jobs that it delays become available immediately." },
  gone: { title: "Left by the deleted job" },
  unknown: { title: "Claim or delay of the job", effect: "Its jobs become available immediately, and may run twice." },
};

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

/** The leases of the keys that the user may read: `{all, limit, partial}`, where `limit` explains that. */
async function ownLeases(signal) {
  const keys = new Map();
  let ranges = [...readableBelow(await permissions(), EMPTY)];
  for (let left = SCANNED; ranges.length && left > 0; ) {
    const [start, end] = ranges.shift();
    const { pairs, count: inRange } = await keysWithLeases({ key: toBase64(start), range_end: toBase64(end), limit: PAGE }, { signal });
    for (const { key, lease } of pairs) {
      if (lease !== "0") (keys.get(lease) ?? keys.set(lease, []).get(lease)).push(key);
    }
    left -= pairs.length;
    if (inRange > PAGE) ranges = rangesAfter(pairs, end, ranges);
  }
  const partial = ranges.length > 0;
  const limit = `Only the leases of ${partial ? `about ${count(SCANNED)} of ` : ""}the keys that your roles let you read are shown.`;
  const all = [...keys].map(([ID, own]) => ({ ID, own: own.sort(compare), rank: rank(ID, own) }));
  return { all: all.sort((a, b) => a.rank - b.rank), limit, partial };
}

async function leases(signal) {
  // The server refuses the list if any lease has a key that the user may not read.
  const { all, limit = "", partial } = await call("lease/leases", {}, { signal }).then(
    (reply) => ({ all: reply.leases ?? [] }),
    (error) => (isDenied(error) ? ownLeases(signal) : Promise.reject(error)),
  );
  const found = await Promise.all(
    all.slice(0, SHOWN).map(async ({ ID, own }) => {
      const reply = await call("lease/timetolive", { ID, keys: !own }, { signal });
      const keys = own ?? (reply.keys ?? []).map(fromBase64).sort(compare);
      return { id: ID, ttl: Number(reply.TTL ?? -1), granted: Number(reply.grantedTTL ?? 0), keys, entries: withJobs(keys) };
    }),
  );
  return { total: all.length, alive: new Set(all.map(({ ID }) => ID)), limit, partial, found: found.filter(({ ttl }) => ttl >= 0) };
}

/** Give the listed entries that hide a job their `mark`, one of `MARKS`. */
async function describeMarks(found, allowed, signal) {
  const marks = found.flatMap(({ entries }) => entries.slice(0, KEYS)).filter(({ job }) => job);
  const states = await jobStates(marks.filter(({ job }) => may(allowed, "read", job)), signal);
  for (const each of marks) each.mark = MARKS[states.get(each) ?? "unknown"];
}

const link = (key) => h("a", { href: addressOf(key, false) }, show(key));

const entry = ({ key, job, mark }) => h("span", { class: "each" }, mark && `${mark.title} `, link(job ?? key));

export function mount(root) {
  const controller = new AbortController();
  const state = h("div", {});
  const held = h("div", { class: "cards" });
  const rows = h("tbody", {});
  const note = h("p", { class: "note" });
  const limits = h("p", { class: "note limits" });
  replace(
    root,
    h(
      "div",
      { class: "sheet" },
      h("h1", {}, "Leases, locks, elections"),
      state,
      limits,
      h("h2", {}, "Locks, semaphores and elections"),
      held,
      h("h2", {}, "Leases"),
      note,
      table("Leases", "leases", ["Lease", "Expires in", "TTL", "Keys", ""], rows),
    ),
  );

  async function read(signal) {
    const { total, alive, limit, partial, found } = await leases(signal);
    const allowed = await permissions();
    await describeMarks(found, allowed, signal);
    limits.textContent = limit;
    note.textContent = total > SHOWN ? `${SHOWN} of ${count(total)}` : total || partial ? counted(total, "lease") : "There are none.";
    replace(rows, found.toSorted((a, b) => a.ttl - b.ttl).map((lease) => row(lease, allowed)));
    const names = contested(found).filter((name) => may(allowed, "read", name, prefixEnd(name)));
    const cards = (await Promise.all(names.map((name) => lockCard(name, found, alive, signal)))).filter(Boolean);
    const none = !cards.length && (partial ? "None is among the keys that were read." : "No lock or semaphore is held, and no election has a leader.");
    const remark = total > SHOWN ? `Only those of the ${SHOWN} leases below are shown.` : none;
    replace(held, cards, remark && h("p", { class: "note" }, remark));
    replace(state);
  }

  function fail(error) {
    replace(state, failure(error));
    if (isFinal(error)) for (const part of [held, note, rows]) replace(part);
  }

  const row = (lease, allowed) =>
    h(
      "tr",
      {},
      h("td", {}, h("code", {}, hex(lease.id))),
      h("td", { "data-label": "Expires in" }, seconds(lease.ttl)),
      h("td", { "data-label": "TTL" }, seconds(lease.granted)),
      h("td", { class: "content" }, lease.entries.slice(0, KEYS).map(entry), lease.entries.length > KEYS && `and ${count(lease.entries.length - KEYS)} more`),
      h("td", {}, lease.keys.every((key) => may(allowed, "write", key)) && button("Revoke …", () => revoke(lease))),
    );

  new View({ signal: controller.signal, read, fail, everyMs: LOOK_MS }).refresh();
  return { update() {}, stop: () => controller.abort() };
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

/** One lock, semaphore or election: its contenders in the order in which they came. */
async function lockCard(name, found, alive, signal) {
  const contenders = await line(name, found, alive, signal);
  if (!contenders) return null;
  const { places, holders, waiters, blocker, partial } = contenders;
  const listed = waiters.slice(0, WAITERS);
  const known = await times([...holders, ...listed].map((pair) => pair.created));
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
  const list = (kind, title, items) => [h("p", { class: kind }, title), h("ul", { class: "holders" }, items)];
  const waiting = `${blocker ? count(waiters.length) : counted(waiters.length, "other")} wait${waiters.length === 1 ? "s" : ""}`;
  return h(
    "section",
    { class: "card", "aria-label": show(name) },
    h("h3", {}, show(name.subarray(0, -1))),
    blocker
      ? list("role", "Blocked by another key below this name", h("li", {}, link(blocker.key)))
      : list("role leads", places === 1 ? "Held by" : `Held by ${count(holders.length)} of ${count(places)}`, holders.map(who)),
    waiters.length ? list("role", waiting, listed.map(who)) : h("p", { class: "note" }, "No waiters."),
    // Its keys are those of a lock.
    blocker && h("p", { class: "note" }, "If this is a semaphore of 1, that key does not block it, and the first client holds it."),
    partial && h("p", { class: "note" }, "This name has too many keys to read them all, so an earlier holder may be missing."),
  );
}

/** What revoking a lease does. */
function effects({ keys, entries }) {
  if (!keys.length) return "No key is attached to it.";
  const found = new Set(entries.map(({ job, mark }) => (job ? mark?.effect : "Locks, semaphores and elections that it holds go to the next waiter.")));
  return [`This deletes ${counted(keys.length, "key")} at once.`, ...found].filter(Boolean).join(" ");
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
      h("p", {}, effects(lease)),
      h("footer", {}, button("Cancel", () => close()), button("Revoke", go, { kind: "danger", autofocus: true })),
    ];
  });


// Reads who holds a lock, a semaphore or an election, by the rules of pykvd/client/locks/line.py.

import { equal, fromLetters, prefixRange, startsWith, toLetters } from "./bytes.js";
import { readKeys, scan, sizeOf } from "./scan.js";

/** How much one refresh reads below a name, where there may be any amount of data. */
const KEYS = 10000;
const BYTES = 2 * 1024 * 1024;

const CONTENDER = /^(?<prefix>.+?\/)(?:of-(?<places>\d{1,19})\/(?:[0-9a-f]{16}\/)?)?(?<lease>-?[0-9a-f]{1,16})$/s;

/** `{prefix, places, lease}` if a key has the form of a contender's; a lock has one place. */
function contender(key) {
  const parts = CONTENDER.exec(toLetters(key))?.groups;
  if (!parts) return null;
  const digits = BigInt(`0x${parts.lease.replace("-", "")}`);
  const lease = String(BigInt.asIntN(64, parts.lease.startsWith("-") ? -digits : digits));
  return { prefix: fromLetters(parts.prefix), places: Number(parts.places ?? 1), lease };
}

/** Whether a key is the place of this lease in a lock, semaphore or election. */
export const isContender = (key, lease) => lease !== "0" && contender(key)?.lease === lease;

/** The prefixes of the locks, semaphores and elections in which these leases compete, in order. */
export function contested(leases) {
  const found = leases.flatMap(({ id, keys }) => keys.map(contender).filter((each) => each?.lease === id));
  return [...new Set(found.map(({ prefix }) => toLetters(prefix)))].sort().map(fromLetters);
}

/** `{pairs, partial}`: the keys below a prefix; if they are too many, the first ones and those of `leases`. */
async function keysBelow(prefix, leases, signal) {
  const pairs = [];
  let partial = false;
  // With values, because etcd 3.7 leaves out the leases otherwise.
  for await (const page of scan(prefixRange(prefix), { wanted: KEYS, signal })) {
    pairs.push(...page.pairs);
    partial = page.pairs.length < page.count;
    if (sizeOf(pairs) > BYTES) break;
  }
  if (partial) {
    const read = new Set(pairs.map(({ key }) => toLetters(key)));
    const contenders = leases.flatMap(({ id, keys }) => keys.filter((key) => isContender(key, id)));
    const others = contenders.filter((key) => startsWith(key, prefix) && !read.has(toLetters(key)));
    pairs.push(...(await readKeys(others.map((key) => ({ key })), { signal })).filter(Boolean));
  }
  return { pairs, partial };
}

/**
 * `{places, holders, waiters, blocker, partial}` of a prefix, or null if nobody competes. `blocker` is
 * the oldest key if a lock waits for it although it is no contender for this name. `alive` has the IDs
 * of the leases that exist.
 */
export async function line(prefix, leases, alive, signal) {
  const { pairs, partial } = await keysBelow(prefix, leases, signal);
  const leased = [];
  for (const pair of pairs.sort((a, b) => a.created - b.created)) {
    const named = contender(pair.key);
    // A plain put takes a key off its lease, and its owner goes on holding.
    const lease = pair.lease === "0" && pair.version > 1 && alive.has(named?.lease) ? named.lease : pair.lease;
    const own = named?.lease === lease && equal(named.prefix, prefix);
    if (lease !== "0") leased.push({ ...pair, lease, own, places: named?.places });
  }
  const contenders = leased.filter(({ own }) => own);
  if (!contenders.length) return null;
  const { places } = contenders[0];
  const blocker = places === 1 && !leased[0].own ? leased[0] : null;
  const firstWaiter = contenders.findIndex((each, at) => blocker || at >= places || each.places !== places);
  const held = firstWaiter < 0 ? contenders.length : firstWaiter;
  return { places, holders: contenders.slice(0, held), waiters: contenders.slice(held), blocker, partial };
}

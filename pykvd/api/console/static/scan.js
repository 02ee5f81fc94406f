// Reads the keys of a range, or single keys, in requests of a bounded size.

import { between, call, isTooLarge, pair, range } from "./api.js";
import { after, toBase64 } from "./bytes.js";

const FIRST = 8;
const MOST = 1000;
/** The most reads in a transaction. */
const OPERATIONS = 100;
/** The size of a response to aim at. */
const BYTES = 2 * 1024 * 1024;

export const sizeOf = (pairs) => pairs.reduce((sum, { key, value }) => sum + key.length + value.length, 0);

/** How many keys to ask for after a response with these pairs. */
const nextLimit = (limit, most, pairs) => Math.max(1, Math.min(most, 8 * limit, pairs.length ? Math.floor((BYTES * pairs.length) / sizeOf(pairs)) : most));

/**
 * Yield `{pairs, count, revision}` for `[start, end]`, all at one revision; `count` includes the keys
 * that follow. Requests grow while the values are small. With `wanted` it stops after that many keys.
 */
export async function* scan([start, end], { revision = 0, reverse = false, wanted = Infinity, signal } = {}) {
  const order = reverse ? { sort_order: "DESCEND", sort_target: "KEY" } : {};
  for (let limit = FIRST; wanted > 0; ) {
    let found;
    try {
      found = await range({ ...between(start, end), limit: Math.min(limit, wanted), revision, ...order }, { signal });
    } catch (error) {
      if (!isTooLarge(error) || limit === 1) throw error;
      limit = 1;
      continue;
    }
    revision ||= found.revision;
    yield { ...found, revision };
    const { pairs, count } = found;
    if (pairs.length >= count) return;
    if (reverse) end = pairs.at(-1).key;
    else start = after(pairs.at(-1).key);
    wanted -= pairs.length;
    limit = nextLimit(limit, MOST, pairs);
  }
}

/** The pair, or null, for each request `{key, revision, keys_only}`. */
export async function readKeys(requests, options) {
  const found = [];
  for (let [limit, most] = [FIRST, OPERATIONS]; found.length < requests.length; ) {
    const success = requests.slice(found.length, found.length + limit).map((each) => ({ request_range: { ...each, key: toBase64(each.key) } }));
    try {
      const { responses } = await call("kv/txn", { success }, { ...options, waits: true });
      const pairs = responses.map((each) => each.response_range?.kvs?.map(pair)[0] ?? null);
      found.push(...pairs);
      limit = nextLimit(limit, most, pairs.filter(Boolean));
    } catch (error) {
      if (!isTooLarge(error) || limit === 1) throw error;
      limit = most = limit >> 1;
    }
  }
  return found;
}

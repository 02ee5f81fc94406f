// One level of the tree: the names below a prefix, page by page. The server lists them; from a real
// etcd the page reads keys and skips the contents of each folder.

import { below, call, isLacking, keysWithLeases, range, unless } from "./api.js";
import { after, compare, equal, fromBase64, isEnd, prefixEnd, startsWith, toBase64 } from "./bytes.js";

export const ROWS = 100;
const KEYS = 100;
const FEW = 8;

/** Where the name of `key` below `prefix` ends, and whether more follows, which makes it a folder. */
function cut(key, prefix, separator) {
  let start = prefix.length;
  while (start < key.length && startsWith(key.subarray(start), separator)) start += separator.length;
  for (let at = start; at < key.length; at += 1) {
    if (startsWith(key.subarray(at), separator)) {
      const end = at + separator.length;
      return { end, folder: end < key.length };
    }
  }
  return { end: key.length, folder: false };
}

/** The row that shows `key` in the level of `prefix`. */
export function rowOf(pair, prefix, separator) {
  const { end, folder } = cut(pair.key, prefix, separator);
  return folder ? { folder: true, path: pair.key.slice(0, end) } : { folder: false, path: pair.key, pair };
}

/** The folders that lead to a key, from the top. */
export function foldersOf(key, separator) {
  const folders = [];
  let prefix = key.subarray(0, 0);
  for (;;) {
    const { end, folder } = cut(key, prefix, separator);
    if (!folder) return folders;
    prefix = key.slice(0, end);
    folders.push(prefix);
  }
}

/**
 * A short range from the key `start` on: as long as `size` keys of today. The API tells how many keys
 * a range has, and for the past that costs a look at each of them; so such ranges must be short.
 */
export async function stretch(start, range_end, size, signal) {
  const body = { key: toBase64(start), range_end, limit: size, keys_only: true };
  const { pairs } = await range(body, { signal });
  if (pairs.length < size) return { range_end, next: null };
  const next = after(pairs.at(-1).key);
  return { range_end: toBase64(next), next };
}

/** Read keys from `start` on, at least one if there are any: `{pairs, next, revision}`. */
async function read(start, range_end, size, revision, signal) {
  const limits = { limit: size, revision };
  if (!revision) {
    const found = await keysWithLeases({ key: toBase64(start), range_end, ...limits }, { signal });
    const last = found.pairs.length < size;
    return { ...found, next: last ? null : after(found.pairs.at(-1).key) };
  }
  for (let keys = KEYS; ; keys = Math.min(4 * keys, 10000)) {
    const part = await stretch(start, range_end, keys, signal);
    const found = await keysWithLeases({ key: toBase64(start), range_end: part.range_end, ...limits }, { signal });
    if (found.count > found.pairs.length) return { ...found, next: after(found.pairs.at(-1).key) };
    if (found.pairs.length || !part.next) return { ...found, next: part.next };
    start = part.next;
  }
}

/** Have the server list a page. If it cannot, throws an error that `isLacking` recognises. */
async function list(prefix, { separator, from, revision, signal }) {
  const body = { prefix: toBase64(prefix), separator: toBase64(separator), start: from ? toBase64(from) : "", limit: ROWS, revision };
  let { header, names = [], next } = await call("tree/names", body, { signal });
  // An answer about the past may hold nothing and yet not be the last one.
  while (next && !names.length) ({ header, names = [], next } = await call("tree/names", { ...body, start: next }, { signal }));
  const rows = names.map(({ path: name, keys, mod_revision, leased }) => {
    const path = fromBase64(name);
    if (!Number(mod_revision)) return { folder: true, path, keys: Number(keys) };
    return { folder: false, path, pair: { key: path, modified: Number(mod_revision), lease: leased ? "" : "0" } };
  });
  return { rows, next: next ? fromBase64(next) : null, revision: Number(header.revision) };
}

let lists = true;

/**
 * Up to a hundred rows from the key `from` on: `{rows, next, revision}`; `next` is where the
 * following page starts, null at the end.
 */
export async function page(prefix, { separator, from = null, revision = 0, signal }) {
  if (lists) {
    const listed = await list(prefix, { separator, from, revision, signal }).catch(unless(isLacking));
    if (listed) return listed;
    lists = false;
  }
  const { range_end } = below(prefix);
  const end = prefixEnd(prefix);
  const rows = [];
  let next = from ?? after(prefix);
  let newest = 0;
  let size = KEYS;
  const upTo = (key) => ({ rows, next: key, revision: newest });
  while (rows.length < ROWS) {
    const found = await read(next, range_end, size, revision, signal);
    newest = found.revision;
    const before = rows.length;
    let folder = null;
    for (const pair of found.pairs) {
      if (folder && startsWith(pair.key, folder)) continue;
      if (rows.length >= ROWS) return upTo(pair.key);
      const row = rowOf(pair, prefix, separator);
      folder = row.folder ? row.path : null;
      rows.push(row);
    }
    // Large folders side by side need a key of each; small ones, and keys, come together.
    size = rows.length - before > 1 ? KEYS : FEW;
    if (!found.next) return upTo(null);
    next = found.next;
    if (folder) {
      // Continue after the last folder, however many keys it holds.
      const behind = prefixEnd(folder);
      if (isEnd(behind)) return upTo(null);
      if (compare(behind, next) > 0) next = behind;
    }
    if (!isEnd(end) && compare(next, end) >= 0) return upTo(null);
  }
  return upTo(next);
}

/**
 * Up to a hundred rows before the key `before`: `{rows, from}`; `from` is where they start, null if
 * that is the start of the level.
 */
export async function pageBefore(prefix, { separator, before, revision = 0, signal }) {
  const rows = [];
  let end = before;
  for (let size = KEYS; ; ) {
    const body = { key: toBase64(after(prefix)), range_end: toBase64(end), limit: size, revision };
    const { pairs } = await keysWithLeases({ ...body, sort_order: "DESCEND", sort_target: "KEY" }, { signal });
    const known = rows.length;
    for (const pair of pairs) {
      const row = rowOf(pair, prefix, separator);
      const [first] = rows;
      const same = first && equal(first.path, row.path);
      if (same && row.folder) continue;
      // A key with the name of a folder stays on the page of that folder.
      if (!same && rows.length >= ROWS) return { rows, from: first.path };
      rows.unshift(row);
    }
    if (pairs.length < size) return { rows, from: null };
    // Continue before the first folder, however many keys it holds.
    end = rows[0].folder ? after(rows[0].path) : rows[0].path;
    size = rows.length - known > 1 ? KEYS : FEW;
  }
}

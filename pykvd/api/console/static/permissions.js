// What the user may do, so that the page offers nothing that the server would refuse.
// The server still enforces the permissions.

import { announce, call, contact, session, unless } from "./api.js";
import { after, compare, EMPTY, equal, fromBase64, isEnd, prefixRange, startsWith } from "./bytes.js";

const ALL = { root: true, read: [], write: [] };
const NO_SUCH_USER = "etcdserver: user name not found";
const POLL_MS = 5000;

let known = { user: null, permissions: ALL, isFresh: false };
for (const event of ["revoked", "interrupted", "hashchange"]) addEventListener(event, () => (known.isFresh = false), { capture: true });
// The server announces no new rights. A failure here is left to the page's own reads to report.
const poll = () => session.user && !session.isAsking && !document.hidden && contact.hasLeader && readPermissions({ inBackground: true, waits: false }).catch(() => {});
setInterval(poll, POLL_MS);
document.addEventListener("written", poll);

const covers = (ranges, start, end) =>
  ranges.some(([from, to]) => {
    if (!to.length) return !end.length && compare(from, start) === 0;
    if (compare(from, start) > 0) return false;
    if (isEnd(to)) return true;
    return end.length ? !isEnd(end) && compare(end, to) <= 0 : compare(start, to) < 0;
  });

/** The ranges of a role, by what they allow. */
export function rangesOf(perm) {
  const found = { read: [], write: [] };
  for (const { permType = "READ", key, range_end } of perm ?? []) {
    const range = [fromBase64(key), fromBase64(range_end)];
    if (permType !== "WRITE") found.read.push(range);
    if (permType !== "READ") found.write.push(range);
  }
  return found;
}

/** The permissions of the user who is logged in; without auth everything is allowed. */
export async function permissions(options) {
  if (!session.user) return ALL;
  return known.isFresh && known.user === session.user ? known.permissions : readPermissions(options);
}

/** As `permissions`, without asking the server, which needs a quorum to answer. */
export const lastPermissions = () => (known.user === session.user ? known.permissions : ALL);

/** Ask the server. If the permissions have changed, the event "revoked" begins the page anew. */
async function readPermissions(options) {
  const { user } = session;
  // etcd tells the status only to root, or not at all.
  const [status, own] = await Promise.all([
    call("auth/status", {}, { ...options, inBackground: true }).catch(() => ({ enabled: true })),
    call("auth/user/get", { name: user }, options).catch(unless(({ reason }) => reason === NO_SUCH_USER, null)),
  ]);
  if (user !== session.user) return permissions(options);
  // Auth was turned off, or the store was restored from before the user and asks for no login.
  if (!status.enabled || !own) {
    session.leave();
    announce("session");
    return ALL;
  }
  const { roles = [] } = own;
  const found = { root: roles.includes("root"), read: [], write: [] };
  if (!found.root) {
    for (const role of roles) {
      const { read, write } = rangesOf((await call("auth/role/get", { role }, options)).perm);
      found.read.push(...read);
      found.write.push(...write);
    }
  }
  const hasChanged = known.user === user && JSON.stringify(known.permissions) !== JSON.stringify(found);
  known = { user, permissions: found, isFresh: true };
  if (hasChanged) announce("revoked");
  return found;
}

/** The folders and keys that a user may read, as rows of the tree; none lies in another one. */
export function readable({ read }) {
  const found = [];
  for (const [path, end] of read.toSorted(([a], [b]) => compare(a, b))) {
    if (found.some((row) => (row.folder ? startsWith(path, row.path) : !end.length && equal(path, row.path)))) continue;
    found.push(end.length ? { folder: true, path } : { folder: false, path, pair: { key: path, modified: 0, lease: "0" } });
  }
  return found;
}

/** The parts of a prefix that a user may read, as sorted ranges `[start, end]` that do not overlap. */
export function readableBelow({ root, read }, prefix) {
  const whole = prefixRange(prefix);
  if (root) return [whole];
  const before = (key, end) => isEnd(end) || compare(key, end) < 0;
  const endsFirst = (a, b) => !isEnd(a) && before(a, b);
  const found = [];
  for (const [from, to] of read.toSorted(([a], [b]) => compare(a, b))) {
    const start = compare(from, whole[0]) > 0 ? from : whole[0];
    const own = to.length ? to : after(from);
    const end = endsFirst(own, whole[1]) ? own : whole[1];
    if (!before(start, end)) continue;
    const last = found.at(-1);
    if (!last || !before(start, last[1])) found.push([start, end]);
    else if (endsFirst(last[1], end)) last[1] = end;
  }
  return found;
}

export const may = (allowed, kind, start, end = EMPTY) => allowed.root || covers(allowed[kind], start, end);

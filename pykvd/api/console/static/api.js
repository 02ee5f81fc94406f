// Calls the JSON gateway, like any other client. The token is kept only in this variable.

import { after, compare, equal, fromBase64, prefixRange, show, startsWith, toBase64 } from "./bytes.js";
import { fromNanos, skew } from "./format.js";
import { explain, lostInRestore } from "./refusals.js";

const ROOT = new URL("../v3/", document.baseURI);

let token = "";
let user = "";
let login = null;

/** Tell all modules of an event. */
export const announce = (name) => document.dispatchEvent(new Event(name));

/** `reason` is the server's text, and `message` says it in plain words. */
export class ApiError extends Error {
  constructor(status, code, reason) {
    super(explain(reason, user));
    Object.assign(this, { status, code, reason });
  }
}

const DENIED = 7;
const OUT_OF_RANGE = 11;
const UNAVAILABLE = 14;

const NO_USER = "etcdserver: user name is empty";
const NO_TOKEN = "etcdserver: invalid auth token";
const OLD_TOKEN = "etcdserver: revision of auth store is old";
const NO_LEADER = "etcdserver: no leader";
const FUTURE = "etcdserver: mvcc: required revision is a future revision";
const NO_SPACE = "etcdserver: mvcc: database space exceeded";

/** Whether a call failed because the user's roles do not allow it. */
export const isDenied = (error) => error.code === DENIED;

/** Whether a call failed because the server is a real etcd, which has no such route. */
export const isLacking = (error) => error.status === 404 || error.status === 501;

/** For `catch`: resolve to `fallback` if the error is `expected`. */
export const unless = (expected, fallback) => (error) => (expected(error) ? fallback : Promise.reject(error));

/** Whether a read failed because its revision is compacted, or lies in the future. */
export const isOutOfRange = (error) => error.code === OUT_OF_RANGE;

/** Whether a read failed because the store has not reached its revision yet, as after a restore. */
export const isFuture = (error) => error.reason === FUTURE;

/** Whether the same read would fail again, at least until the store changes. */
export const isFinal = (error) => isDenied(error) || isLacking(error) || isOutOfRange(error);

/** Whether a request or its response exceeded a limit of the server, so that a smaller one may work. */
export const isTooLarge = (error) => /too many operations|too large|larger than max/.test(error.reason);

/** Whether a write has failed without a refusal, so that it may have taken effect. */
export const isUncertain = (error) => error.status === 0 || (GATEWAY_ERRORS.includes(error.status) && !/unhealthy|learner/.test(error.reason));

/** `ask` is called when the server asks for a login; it resolves when the login is done. login.js has the events. */
export const session = {
  ask: null,
  get user() {
    return user;
  },
  get isAsking() {
    return login !== null;
  },
  async enter(name, password) {
    const reply = await request("auth/authenticate", { name, password }, {});
    token = reply.token;
    user = name;
  },
  leave() {
    token = user = "";
  },
};

/** Read-only calls. They are retried while the server does not answer. */
const READS = /^(kv\/range|overview\/|timeline\/|tree\/|lease\/(leases|timetolive)|cluster\/member\/list|maintenance\/status|auth\/(status|user\/get|user\/list|role\/get|role\/list))/;
/** Reads of keys. A member without a leader is asked to refuse them at once, not after its timeout. */
const NEED_LEADER = /^(kv|tree|timeline)\//;
const PAUSE_MS = 200;
const PAUSE_MAX_MS = 3000;
/** The timeout after which a read is sent again. */
const READ_TIMEOUT_MS = 30000;
/** How long a request that costs the server little may go unanswered. */
export const QUICK_TIMEOUT_MS = 5000;
const SILENT = "The server is not responding.";
/** What a proxy answers while the server behind it is down. */
const GATEWAY_ERRORS = [502, 503, 504];

/**
 * `lost` says why the server does not answer; it is empty while the server does. `replacements` counts
 * how often another store has answered, such as a restored one. `interruptions` counts those and the
 * ends of outages; the event "interrupted" announces each. `hasLeader` is what the last verdict said.
 */
export const contact = { lost: "", interruptions: 0, replacements: 0, hasLeader: true };

/** The cluster that answered last, and the highest revision that it has reported. */
let store = { clusterId: "", revision: 0 };

function interrupted() {
  contact.interruptions += 1;
  announce("interrupted");
}

/** Notify all pages why the server does not answer; an empty text means that it does. */
function reached(why) {
  if (contact.lost === why) return;
  if (!why) interrupted();
  contact.lost = why;
  announce("contact");
}

/** Only such a request can prove that the store went back: others may be answered by a member that lags. */
const isLinearizable = (path, body) => (path === "kv/range" && !body.serializable) || (path === "kv/txn" && body.success.length > 0);

/** Note the header of a response. It is from another store if its cluster differs, or if its revision is below `floor`. */
function noteHeader(header, floor = 0) {
  if (!header?.cluster_id) return;
  const revision = Number(header.revision ?? 0);
  const isReplaced = store.clusterId && (header.cluster_id !== store.clusterId || revision < floor);
  store.clusterId ||= header.cluster_id;
  store.revision = Math.max(store.revision, revision);
  if (!isReplaced) return;
  store = { clusterId: header.cluster_id, revision };
  contact.replacements += 1;
  interrupted();
}

const sending = (headers) => ({ headers: { ...headers, ...(token && { Authorization: token }) }, cache: "no-store", credentials: "omit" });

/** Send a request. With `waits` it is sent again until there is an answer or the signal is aborted. */
async function request(path, body, { signal, streams, waits = READS.test(path) }) {
  const headers = { "Content-Type": "application/json" };
  if (waits && NEED_LEADER.test(path)) headers["Grpc-Metadata-Hasleader"] = "true";
  const options = { ...sending(headers), method: "POST", body: typeof body === "string" ? body : JSON.stringify(body) };
  for (let pause = PAUSE_MS; ; pause = Math.min(2 * pause, PAUSE_MAX_MS)) {
    let error;
    try {
      const limit = waits ? [AbortSignal.timeout(READ_TIMEOUT_MS)] : [];
      options.signal = AbortSignal.any([...limit, ...(signal ? [signal] : [])]);
      const asked = store;
      const floor = isLinearizable(path, body) ? store.revision : 0;
      const response = await fetch(new URL(path, ROOT), options);
      if (!response.ok) throw refusal(response, await response.text());
      const reply = streams ? response : await response.json();
      if (asked === store) noteHeader(reply.header, floor);
      reached("");
      return reply;
    } catch (caught) {
      if (signal?.aborted) throw caught;
      error = caught instanceof ApiError ? caught : new ApiError(0, UNAVAILABLE, SILENT);
    }
    // A learner never answers reads, however long one waits.
    const passing = error.code === UNAVAILABLE && !error.reason.includes("learner");
    // The first failure may be a network change, at which browsers drop all requests.
    if (passing && pause > PAUSE_MS) {
      if (error.reason === NO_LEADER) reached("The server has no leader: reads and writes need a quorum.");
      else reached(error.status ? `The server is unavailable (${error.reason}).` : error.message);
    }
    // A refusal is an answer too: a restarted server may refuse the old token.
    if (!passing) reached("");
    if (!waits || !passing) throw error;
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

function refusal(response, text) {
  let message = text.trim() || `${response.status} ${response.statusText}`;
  let code = GATEWAY_ERRORS.includes(response.status) ? UNAVAILABLE : 2;
  try {
    const told = JSON.parse(text);
    message = told.message ?? told.error?.message ?? message;
    code = told.code ?? told.error?.code ?? code;
  } catch {
    // Not JSON: the text is the message.
  }
  return new ApiError(response.status, code, message);
}

const needsLogin = (error) => [NO_USER, NO_TOKEN, OLD_TOKEN].includes(error.reason);

async function withLogin(send) {
  const [sentWith, sender] = [token, user];
  try {
    return await send();
  } catch (error) {
    if (!needsLogin(error)) throw error;
    // A login may have happened while this request was under way.
    if (!token || token === sentWith) await (login ??= session.ask().finally(() => (login = null)));
    if (sender && user && sender !== user) throw error;
    return send();
  }
}

/** The Puts of a transaction, nested ones too. */
const putsOf = ({ success = [], failure = [] }) =>
  [...success, ...failure].flatMap((op) => (op.request_txn ? putsOf(op.request_txn) : (op.request_put ?? [])));

/** The keys that a request puts, each as `[key, bytes]`. */
const addedBy = (path, body) =>
  (path === "kv/put" ? [body] : putsOf(body)).map(({ key, value }) => [fromBase64(key), fromBase64(key).length + fromBase64(value).length]);

/** The prefixes whose quotas have no room for the keys that a refused write `adds`; else those whose use is hidden. */
async function fullPrefixes(adds) {
  const { quotas = [] } = await request("quota/list", {}, {}).catch(() => ({}));
  const full = [];
  const hidden = [];
  for (const quota of quotas) {
    const prefix = fromBase64(quota.prefix);
    const sizes = adds.filter(([key]) => startsWith(key, prefix)).map(([, bytes]) => bytes);
    if (quota.warn || quota.counting || !sizes.length) continue;
    const exceeds = (most, used, more) => most > 0 && Number(used ?? 0) + more > most;
    const bytes = sizes.reduce((sum, each) => sum + each);
    if (exceeds(quota.max_bytes, quota.used_bytes, bytes) || exceeds(quota.max_keys, quota.used_keys, sizes.length)) full.push(prefix);
    else if (quota.use_hidden) hidden.push(prefix);
  }
  return full.length ? full : hidden;
}

/**
 * The reply to one request, as a JSON value. Throws ApiError. A call `inBackground` asks for no login.
 * `adds` names the keys that the server will put, as `addedBy` does, if the request itself does not.
 */
export async function call(path, body = {}, options = {}) {
  const send = () => request(path, body, options);
  try {
    return await (options.inBackground ? send() : withLogin(send));
  } catch (error) {
    // The server's text cannot name the prefix: etcd's clients recognise it by its wording.
    const full = error.reason === NO_SPACE ? await fullPrefixes(options.adds ?? addedBy(path, body)) : [];
    const names = full.map((prefix) => (prefix.length ? `"${show(prefix)}"` : "all keys"));
    if (names.length) error.message = `No room in the quota of ${names.join(" and ")}. The Cluster page shows the usage.`;
    if (isOutOfRange(error) && body.revision) {
      const restores = await restoresOf(body.key || body.prefix || "AA==").catch(() => []);
      error.message = lostInRestore(restores, body.revision) ?? error.message;
    }
    throw error;
  }
}

/** The restores of the store since its last compaction, the oldest first. The user must be allowed to read `key`, in base64. */
export const restoresOf = async (key, signal) => (await call("timeline/history", { key, limit: 1 }, { signal }).catch(unless(isLacking, {}))).restores ?? [];

/** Give each message of a stream to `receive`, until it ends or the signal is aborted. */
export async function stream(path, requests, receive, signal) {
  const body = requests.map((each) => JSON.stringify(each)).join("\n");
  const response = await withLogin(() => request(path, body, { signal, streams: true }));
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read().catch((error) => Promise.reject(signal.aborted ? error : new Error("The connection has broken.")));
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    for (const line of lines) {
      if (line) await receive(resultOf(JSON.parse(line), signal));
    }
  }
}

/** The result in a message of a stream. Throws ApiError if the message is an error. */
function resultOf({ result, error }, signal) {
  // Only a watch that was running: after a refused one, showing the page again would not end.
  const revoked = error ? needsLogin({ reason: error.message }) : result.cancel_reason && !result.created;
  if (revoked && !signal?.aborted) announce("revoked");
  if (error) throw new ApiError(error.http_code, error.code, error.message);
  noteHeader(result.header);
  return result;
}

/**
 * As `stream`, for watches. They use a WebSocket, because all windows of a browser share six HTTP
 * connections to a server. If the socket does not start, an ordinary request takes its place: that
 * passes every proxy, and tells why it fails.
 */
export async function streamWatch(requests, receive, signal) {
  const hasStarted = await watchOnSocket(requests, receive, signal);
  if (!hasStarted) await stream("watch", requests, receive, signal);
}

/** Run watches on a WebSocket until it closes. Resolves to whether it has delivered a result. */
async function watchOnSocket(requests, receive, signal) {
  signal.throwIfAborted();
  const socket = new WebSocket(new URL("watch", ROOT).href.replace(/^http/, "ws"), token ? ["Bearer", token] : []);
  const listening = new AbortController();
  let hasStarted = false;
  try {
    await new Promise((resolve, reject) => {
      signal.addEventListener("abort", () => reject(signal.reason), { signal: listening.signal });
      setTimeout(() => hasStarted || resolve(), QUICK_TIMEOUT_MS);
      socket.onclose = resolve;
      socket.onopen = () => requests.forEach((each) => socket.send(JSON.stringify(each)));
      socket.onmessage = ({ data }) => {
        try {
          const message = JSON.parse(data);
          hasStarted ||= Boolean(message.result);
          if (hasStarted) receive(resultOf(message, signal));
          else resolve();
        } catch (error) {
          reject(error);
        }
      };
    });
  } finally {
    listening.abort();
    socket.close();
  }
  return hasStarted;
}

let isProbing = false;

/**
 * Find out whether the same store still answers, for pages that would otherwise send no request.
 * A frozen server keeps its streams open, so only this shows that they have stopped.
 * The event "unguarded" announces that a login which is being asked for is no longer needed.
 */
export async function probeStore() {
  if (contact.lost || isProbing) return;
  isProbing = true;
  // The request stays open after this time, so that its response ends the outage.
  const overdue = setTimeout(() => contact.lost || reached(SILENT), QUICK_TIMEOUT_MS);
  try {
    if (!login) await request("cluster/member/list", {}, {});
    else if (!(await request("auth/status", {}, {})).enabled) announce("unguarded");
  } catch (error) {
    // A restarted server has forgotten the token, and does not tell who it is without a new one.
    if (token && !login && needsLogin(error)) interrupted();
  } finally {
    clearTimeout(overdue);
    isProbing = false;
  }
}

/** The verdict of `pykvctl doctor`. It needs neither a leader nor a login, but tells more with one. */
export async function verdict() {
  const response = await fetch(new URL("../doctor", ROOT), { ...sending(), signal: AbortSignal.timeout(READ_TIMEOUT_MS) });
  if (!response.ok) throw refusal(response, await response.text());
  const report = await response.json();
  contact.hasLeader = !report.summary.startsWith("no leader");
  return report;
}

/** Decode a key-value pair of the API to bytes and numbers. Leases stay strings: they are 64 bits. */
export const pair = (kv) => ({
  key: fromBase64(kv.key),
  value: fromBase64(kv.value),
  version: Number(kv.version ?? 0),
  created: Number(kv.create_revision ?? 0),
  modified: Number(kv.mod_revision ?? 0),
  lease: kv.lease ?? "0",
});

/** Whether two pairs of a key, or nulls, are the same write. After a restore one revision may stand for another value. */
export const isSamePair = (a, b) => (a && b ? a.modified === b.modified && a.lease === b.lease && equal(a.value, b.value) : !a && !b);

/** A range of keys, as a request names it. */
export const between = (start, end) => ({ key: toBase64(start), range_end: toBase64(end) });

/** The range of all keys with a prefix; the empty one stands for all keys. */
export const below = (prefix) => between(...prefixRange(prefix));

/** Read keys: `{pairs, count, revision}`. */
export async function range(body, options) {
  const reply = await call("kv/range", body, options);
  return {
    pairs: (reply.kvs ?? []).map(pair),
    count: Number(reply.count ?? 0),
    revision: Number(reply.header.revision),
  };
}

/** How many keys each range holds, in few requests. */
export async function counts(ranges, signal) {
  const found = [];
  for (let at = 0; at < ranges.length; at += 100) {
    const success = ranges.slice(at, at + 100).map((each) => ({ request_range: { ...each, count_only: true } }));
    const reply = await call("kv/txn", { success }, { signal, waits: true });
    found.push(...reply.responses.map((each) => Number(each.response_range?.count ?? 0)));
  }
  return found;
}

let plain = null;

/** Whether the server is a real etcd, which does not know pykvd's own services. */
export const isPlain = async () => (plain ??= await call("timeline/times").then(() => false, unless(isLacking, true)));

/** The time by the server's clock, in milliseconds. */
export async function serverTime(options) {
  const time = fromNanos((await call("timeline/times", {}, options)).now_ns);
  if (!time) throw new Error("This server does not tell its time.");
  skew.ms = time - Date.now();
  return time;
}

/** As `range` with `keys_only`, for callers that need the leases. */
export async function keysWithLeases(body, options) {
  const found = await range({ ...body, keys_only: true }, options);
  const { pairs } = found;
  if (!pairs.length || pairs.some(({ lease }) => lease !== "0") || !(await isPlain())) return found;
  // etcd 3.7 answers from its index, which has no leases, unless it has to sort by the values.
  const [first, last] = [pairs[0].key, pairs.at(-1).key].sort(compare);
  const same = { key: toBase64(first), range_end: toBase64(after(last)), revision: body.revision || found.revision };
  const again = await range({ ...same, keys_only: true, sort_target: "VALUE" }, options);
  const byKey = new Map(again.pairs.map((each) => [toBase64(each.key), each]));
  return { ...found, pairs: pairs.map(({ key }) => byKey.get(toBase64(key))) };
}

/** When revisions were written, in milliseconds, by revision; a real etcd cannot tell. */
export async function times(revisions) {
  const known = new Map();
  if (!revisions.length || (await isPlain())) return known;
  const reply = await call("timeline/times", { revisions });
  (reply.times_ns ?? []).forEach((time, at) => {
    if (time !== "0") known.set(revisions[at], fromNanos(time));
  });
  return known;
}

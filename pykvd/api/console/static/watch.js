// Any prefix as a live table of changes. A log cannot be read again like other views: after a break it
// continues if the store still has its history, and otherwise a row marks the gap.

import { between, contact, isDenied, isOutOfRange, isSamePair, pair, range, restoresOf, session, streamWatch, unless } from "./api.js";
import { equal, fromShown, fromText, prefixRange, show, startsWith, toAddress, toBase64 } from "./bytes.js";
import { button, failure, h, replace, sheet, statusLine, table } from "./dom.js";
import { count, counted, exact, now, time } from "./format.js";
import { expectConfirmation, signals, View } from "./freshness.js";
import { refill } from "./list.js";
import { may, permissions, readable, readableBelow } from "./permissions.js";
import { addressOf } from "./route.js";
import { preview } from "./value.js";

const ROWS = 300;
/** The prefix of the key that a restore puts and deletes to raise the revision. */
const RESTORE_MARKER = fromText("\0pykvd/restored/");

/** A new log of the changes below `path`. `positions` has the revision from which each range continues, by its first key. `starts` counts the attempts to watch. */
const newLog = (path) => ({ path, user: session.user, rows: h("tbody"), seen: 0, dropped: 0, gaps: new Set(), positions: new Map(), lastChange: null, replacements: 0, starts: 0 });

/** The log outlives the page, so that going back to it continues it; but no other user gets it. */
let log = null;
document.addEventListener("forget", () => (log = null));

/** Whether the store has a change that was seen; true if a compaction or the user's roles hide it. */
async function hasChange({ type, kv }, signal) {
  const found = await range({ key: toBase64(kv.key), revision: kv.modified }, { signal }).catch(unless((error) => isOutOfRange(error) || isDenied(error)));
  return !found || isSamePair(found.pairs[0], type === "DELETE" ? null : kv);
}

const gapRow = ({ gap, at }) => h("tr", { class: "gap", "data-gap": gap }, h("td", { title: time(at) }, exact(at)), h("td", { class: "name", colspan: 4 }, gap));

function changeRow({ type, kv, at }) {
  const kind = type === "DELETE" ? "deleted" : kv.version === 1 ? "created" : "written";
  return h(
    "tr",
    { class: kind },
    h("td", { title: time(at) }, exact(at)),
    h("td", {}, kind),
    h("td", { class: "name" }, h("a", { href: addressOf(kv.key, false, type === "DELETE" ? { tab: "history" } : {}) }, show(kv.key))),
    h("td", { class: "content" }, preview(kv.value)),
    h("td", { "data-label": "Revision" }, kv.modified),
  );
}

export function mount(root, mounted, route, go) {
  const nextSignal = signals(mounted);
  let paused = false;
  let seenBeforePause = 0;
  const held = [];
  let view = null;
  const state = statusLine();
  const limits = h("p", { class: "note limits" });
  const changes = h("div");
  const foot = h("tfoot");
  const prefix = h("input", { "aria-keyshortcuts": "/", "aria-label": "Prefix", placeholder: "all keys", spellcheck: "false" });
  const pause = button("Pause", () => {
    paused = !paused;
    seenBeforePause = log.seen;
    pause.textContent = paused ? "Resume" : "Pause";
    if (!paused) held.splice(0).forEach(add);
    told();
  });
  const onsubmit = (event) => {
    event.preventDefault();
    go(`#/watch/${toAddress(fromShown(prefix.value))}`);
  };
  const form = h("form", { class: "line", onsubmit }, h("label", {}, "Keys with the prefix ", prefix), button("Watch", null, { type: "submit", kind: "primary" }), pause, button("Clear", clear));
  sheet(root, "Watch", form, limits, state, changes);

  const told = () => {
    const late = paused && log.seen > seenBeforePause ? `, ${count(log.seen - seenBeforePause)} of them since the pause` : "";
    state.textContent = log.seen ? `${counted(log.seen, "change")} seen${late}` : "Waiting for changes …";
    const text = `Not shown: ${counted(log.dropped, "earlier change")}. The table keeps the newest ${ROWS} rows; each key's history has more.`;
    refill(foot, log.dropped + log.gaps.size > 0 && h("tr", { class: "gap" }, h("td", { class: "name", colspan: 5 }, [text, ...log.gaps].join(" "))));
  };

  function clear() {
    replace(log.rows);
    log.dropped = 0;
    log.gaps.clear();
    told();
  }

  /** Note a row that does not fit into the table; `gap` is its text if it marks a gap. */
  function drop(gap) {
    if (gap) log.gaps.add(gap);
    else log.dropped += 1;
  }

  /** Show a change or a gap, or hold it while the table is paused. */
  function add(entry) {
    entry.at ??= now();
    if (paused) {
      if (held.push(entry) > ROWS) drop(held.shift().gap);
      return;
    }
    log.rows.prepend(entry.gap ? gapRow(entry) : changeRow(entry));
    if (log.rows.childElementCount > ROWS) drop(log.rows.removeChild(log.rows.lastChild).dataset.gap);
  }

  /** The ranges of the prefix that the user may watch; says so if that is not all of it. */
  async function permitted(signal) {
    // A watch does not ask for a login; a read does.
    await range({ key: "AA==", count_only: true, serializable: true }, { signal }).catch(unless(isDenied));
    const allowed = await permissions();
    signal.throwIfAborted();
    const ranges = readableBelow(allowed, route.path);
    const links = readable(allowed).map(({ path }) => h("a", { href: `#/watch/${toAddress(path)}` }, show(path)));
    const text = ranges.length ? "Only the keys that your roles let you read are shown." : "Your roles do not let you read these keys.";
    replace(limits, !may(allowed, "read", ...prefixRange(route.path)) && [text, links.length > 0 && [" You can watch:", links]]);
    return ranges.map((bounds) => between(...bounds));
  }

  /** If the store is not the one whose changes the table has, go on from its restore, or else from the present. */
  async function checkHistory(ranges, signal) {
    if (log.positions.size) {
      // A linearizable read shows a store that went back; `contact` then counts it.
      const { revision } = await range({ key: ranges[0].key, count_only: true }, { signal });
      const reached = Math.max(...log.positions.values());
      const restored = Number((await restoresOf(ranges[0].key, signal)).find((each) => each.revision >= reached)?.revision ?? 0);
      const continues = !restored && log.replacements === contact.replacements && (!log.lastChange || (await hasChange(log.lastChange, signal)));
      signal.throwIfAborted();
      if (!continues) {
        log.positions = new Map(ranges.map(({ key }) => [key, (restored || revision) + 1]));
        log.lastChange = null;
        add({ gap: `The store was restored or replaced, and may not have the changes below.${restored ? "" : ` Its own changes up to revision ${revision} are not shown.`}` });
      }
    }
    log.replacements = contact.replacements;
  }

  /** Follow the ranges until the stream ends. Calls `confirm` when the server has accepted them all. */
  function watch(ranges, confirm, signal) {
    const keysByWatch = new Map();
    // A range without a position begins at the present, which after a failed start is later than the user asked for.
    const isLate = log.starts > 1 && ranges.some(({ key }) => !log.positions.has(key));
    const receive = (message) => {
      const id = message.watch_id ?? "0";
      if (message.canceled) {
        const compacted = Number(message.compact_revision ?? 0);
        if (compacted) skipTo(compacted);
        throw new Error(message.cancel_reason ?? "The history is compacted.");
      }
      if (message.created) {
        const { key } = ranges[keysByWatch.size];
        keysByWatch.set(id, key);
        if (!log.positions.has(key)) log.positions.set(key, Number(message.header.revision) + 1);
        if (isLate && keysByWatch.size === 1) add({ gap: `The watch could start only now. Changes up to revision ${message.header.revision} are not shown.` });
      }
      for (const event of message.events ?? []) {
        log.lastChange = { type: event.type ?? "PUT", kv: pair(event.kv) };
        log.positions.set(keysByWatch.get(id), log.lastChange.kv.modified + 1);
        if (startsWith(log.lastChange.kv.key, RESTORE_MARKER)) continue;
        log.seen += 1;
        add(log.lastChange);
      }
      if (keysByWatch.size < ranges.length) return;
      told();
      confirm();
    };
    const requests = ranges.map((each) => ({ create_request: { ...each, start_revision: log.positions.get(each.key) ?? 0 } }));
    return streamWatch(requests, receive, signal);
  }

  function skipTo(compacted) {
    for (const [key, position] of log.positions) log.positions.set(key, Math.max(position, compacted));
    add({ gap: `Changes before revision ${compacted} may be missing: their history is compacted.` });
  }

  /** Start or continue the watch; resolves when it runs. Its end is a break of the view. */
  async function read(signal) {
    log.starts += 1;
    const ranges = await permitted(signal);
    if (!ranges.length) return;
    await checkHistory(ranges, signal);
    let watching;
    const confirmed = new Promise((confirm) => {
      watching = watch(ranges, confirm, signal);
    });
    await Promise.race([confirmed, watching]).finally(expectConfirmation(signal));
    watching.catch(() => {}).then(() => signal.aborted || view.reload());
  }

  function update(next) {
    const signal = nextSignal();
    // The log continues after the held changes, so it must get them.
    signal.addEventListener("abort", () => paused && log && pause.click());
    route = next;
    prefix.value = show(route.path);
    if (log?.user !== session.user || !equal(log.path, route.path)) log = newLog(route.path);
    replace(foot);
    replace(state);
    replace(changes, table("Changes", "changes", ["Received", "Change", "Key", "Value", "Revision"], [log.rows, foot]));
    view = new View({ signal, read, fail: (error) => replace(state, failure(error)) });
    view.refresh();
  }

  update(route);
  return update;
}

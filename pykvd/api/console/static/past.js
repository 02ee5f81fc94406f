// The history of keys: what changed a key and when, which keys were deleted, and restoring them.

import { below, call, isLacking, isOutOfRange, pair, range, times } from "./api.js";
import { EMPTY, fromBase64, show, toBase64 } from "./bytes.js";
import { button, failure, h, replace, since, tell } from "./dom.js";
import { guarded, putting } from "./edit.js";
import { counted, time } from "./format.js";
import { may, permissions } from "./permissions.js";
import { addressOf } from "./route.js";
import { valueDiff } from "./value.js";

const PAGE = 50;
const TOGETHER = 20;

/** Changes of a key before a revision, the newest first: `{changes, more, compacted}`. */
async function historyOf(key, before, signal) {
  try {
    const reply = await call("timeline/history", { key: toBase64(key), before_revision: before, limit: PAGE }, { signal });
    const changes = (reply.changes ?? []).map((change) => ({
      revision: Number(change.revision),
      deleted: Boolean(change.deleted),
      time: change.time_ns ? Number(change.time_ns) / 1e6 : null,
    }));
    return { changes, more: Boolean(reply.more), compacted: Number(reply.compact_revision) };
  } catch (error) {
    if (!isLacking(error)) throw error;
    return walkBack(key, before, signal);
  }
}

/** The same from any etcd: each version leads to the one before, up to the key's creation. */
async function walkBack(key, before, signal) {
  const changes = [];
  let revision = before ? before - 1 : 0;
  while (changes.length < PAGE) {
    let found;
    try {
      found = (await range({ key: toBase64(key), revision }, { signal })).pairs[0];
    } catch (error) {
      if (!isOutOfRange(error)) throw error;
    }
    if (!found) return { changes, more: false, compacted: 0 };
    changes.push({ revision: found.modified, deleted: false, time: null, pair: found });
    if (found.version === 1) return { changes, more: false, compacted: 0 };
    revision = found.modified - 1;
  }
  return { changes, more: true, compacted: 0 };
}

/** What a key was right after a change; null if that deleted it. */
async function stateAfter(key, change, compacted) {
  if (!change || change.deleted) return null;
  change.pair ??= (await range({ key: toBase64(key), revision: Math.max(change.revision, compacted) })).pairs[0];
  return change.pair;
}

/** Show the timeline of a key in `root`; `chosen` is the revision in the URL. */
export function showHistory(root, key, { chosen, signal, choose }) {
  const list = h("ul", { role: "listbox", class: "timeline", "aria-label": "Changes", tabindex: 0 });
  const detail = h("div", { class: "detail" });
  const more = button("Older changes", () => read().catch(fail));
  const all = [];
  let compacted = -1;
  replace(root, h("div", { class: "history" }, h("div", {}, list, more), detail));
  const fail = (error) => signal.aborted || replace(detail, failure(error));

  async function read() {
    const found = await historyOf(key, all.at(-1)?.revision ?? 0, signal);
    compacted = found.compacted;
    more.hidden = !found.more;
    const first = all.length;
    all.push(...found.changes);
    list.append(...found.changes.map((change, at) => item(change, first + at)));
    if (!all.length) replace(detail, h("p", { class: "note" }, "No history is retained for this key."));
    else if (!first) {
      const at = Math.max(0, all.findIndex((change) => change.revision === chosen));
      await pick(at, false);
    }
  }

  const item = (change, at) =>
    h(
      "li",
      { role: "option", "aria-selected": "false", onclick: () => pick(at, true).catch(fail) },
      h("span", { class: change.deleted ? "dot gone" : "dot" }),
      h("span", {}, h("span", { class: change.time && !change.deleted ? "hidden" : "" }, change.deleted ? "Deleted " : "Written "), change.time && since(change.time)),
      h("span", { class: "badge" }, change.revision),
    );

  async function pick(at, told) {
    const change = all[at];
    [...list.children].forEach((each, index) => each.setAttribute("aria-selected", String(index === at)));
    list.children[at].scrollIntoView({ block: "nearest" });
    if (at === all.length - 1 && !more.hidden) await read();
    const [after, before] = [await stateAfter(key, change, compacted), await stateAfter(key, all[at + 1], compacted)];
    const newest = await stateAfter(key, all[0], compacted);
    if (signal.aborted) return;
    const allowed = await permissions();
    const restores = after && at > 0 && may(allowed, "write", key);
    replace(
      detail,
      h("h2", {}, `Revision ${change.revision}`),
      change.time && h("p", { class: "note" }, time(change.time)),
      restores && h("div", { class: "actions" }, button("Restore this value", () => restore(key, after, newest), { kind: "primary", symbol: "refresh" })),
      valueDiff(before?.value ?? EMPTY, after?.value ?? EMPTY, [
        before ? `Revision ${before.modified}` : "Nothing",
        after ? `Revision ${after.modified}` : "Nothing",
      ]),
    );
    if (told) choose(change.revision);
  }

  list.addEventListener("keydown", (event) => {
    const by = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!by) return;
    event.preventDefault();
    const at = [...list.children].findIndex((each) => each.getAttribute("aria-selected") === "true") + by;
    if (all[at]) pick(at, true).catch(fail);
  });

  read().catch(fail);
}

/** Write an old value again, unless the key has changed since its history was read. */
async function restore(key, old, newest) {
  try {
    await guarded(key, newest, [putting(key, old.value)]);
    tell(`${show(key)} has the value of revision ${old.modified} again.`);
  } catch (error) {
    tell(error.message);
  }
}

/** List deleted keys below `prefix` that are not compacted yet, to choose and restore. */
export function showDeleted(root, prefix, { signal, query }) {
  const list = h("ul", { class: "links choices" });
  const state = h("p", { class: "note", role: "status" }, "Searching …");
  const back = button("Restore", restoreChosen, { kind: "primary", symbol: "refresh", disabled: true });
  const all = h("input", { type: "checkbox", onchange: () => check(() => all.checked) });
  const more = button("More", () => read().catch(fail));
  const bounds = below(prefix);
  const boxes = new Map();
  let next = bounds.key;
  replace(root, h("h2", {}, "Deleted keys"), state, h("div", { class: "line" }, h("label", {}, all, " All shown"), back), list, more);
  const fail = (error) => {
    if (signal.aborted) return;
    replace(root, h("h2", {}, "Deleted keys"), isLacking(error) ? h("p", { class: "note" }, "This server cannot list deleted keys; pykvd can.") : failure(error));
  };

  function check(to) {
    for (const box of boxes.keys()) box.checked = to(box);
    count();
  }

  function count() {
    const chosen = [...boxes.keys()].filter((box) => box.checked).length;
    back.disabled = !chosen;
    back.lastChild.textContent = chosen ? `Restore ${counted(chosen, "key")}` : "Restore";
  }

  async function read() {
    const reply = await call("timeline/deleted", { key: next, range_end: bounds.range_end, limit: 200 }, { signal });
    next = reply.next;
    more.hidden = !next;
    for (const { key, revision, time_ns } of reply.keys ?? []) {
      const name = fromBase64(key);
      const box = h("input", { type: "checkbox", onchange: count, "aria-label": show(name) });
      boxes.set(box, { key: name, revision: Number(revision) });
      const when = time_ns ? Number(time_ns) / 1e6 : null;
      box.item = h(
        "li",
        {},
        box,
        h("a", { href: addressOf(name, false, { ...query, tab: "history" }) }, show(name.subarray(prefix.length)) || show(name)),
        h("span", { class: "badge" }, when ? since(when) : `revision ${revision}`),
      );
      list.append(box.item);
    }
    state.textContent = boxes.size || next ? "They can be restored until their history is compacted." : "No restorable keys.";
    all.parentElement.parentElement.hidden = !boxes.size;
  }

  async function restoreChosen() {
    const chosen = [...boxes].filter(([box]) => box.checked);
    back.disabled = true;
    let done = 0;
    const kept = [];
    for (let at = 0; at < chosen.length; at += TOGETHER) {
      const some = chosen.slice(at, at + TOGETHER);
      try {
        const values = await lastValues(some.map(([, deleted]) => deleted));
        const compare = some.map(([, { key }]) => ({ key: toBase64(key), target: "CREATE", result: "EQUAL", create_revision: 0 }));
        const success = values.map(({ key, value }) => putting(key, value));
        const reply = await call("kv/txn", { compare, success });
        if (!reply.succeeded) throw new Error("One of them exists again; choose fewer at once.");
        done += some.length;
        for (const [box] of some) {
          box.item.remove();
          boxes.delete(box);
        }
      } catch (error) {
        kept.push(error.message);
      }
    }
    count();
    tell([`${counted(done, "key")} restored.`, ...new Set(kept)].join(" "));
  }

  read().catch(fail);
}

async function lastValues(keys) {
  const success = keys.map(({ key, revision }) => ({ request_range: { key: toBase64(key), revision: revision - 1 } }));
  const reply = await call("kv/txn", { success });
  return reply.responses.map(({ response_range }) => pair(response_range.kvs[0]));
}

/** The revision at a moment (milliseconds). Throws an error that says why there is none. */
export async function revisionAt(moment) {
  if (moment > Date.now()) throw new Error("That is in the future.");
  try {
    const reply = await call("timeline/revision-at", { time_ns: String(Math.round(moment)) + "000000" });
    const [revision, oldest] = [Number(reply.revision), Number(reply.compact_revision)];
    if (revision < oldest) throw new Error(`That is compacted; the oldest revision that can be read is ${oldest}.`);
    return revision;
  } catch (error) {
    if (!isLacking(error)) throw error;
    throw new Error("This server does not record times; enter a revision.");
  }
}

/** When a revision was written, as text; empty where that is not known. */
export async function momentOf(revision) {
  const known = (await times([revision])).get(revision);
  return known ? time(known) : "";
}

// The history of a key: what changed it and when, and restoring an old value.

import { call, isLacking, isOutOfRange, range, times, unless } from "./api.js";
import { equal, show, toBase64 } from "./bytes.js";
import { actions, button, failure, h, note, once, replace, since, statusLine } from "./dom.js";
import { restore } from "./edit.js";
import { counted, fromNanos, time } from "./format.js";
import { may, permissions } from "./permissions.js";
import { lostInRestore } from "./refusals.js";
import { addressOf } from "./route.js";
import { pairDiff } from "./value.js";

const PAGE = 50;

/** Changes of a key before a revision, the newest first: `{changes, more, compacted, restores}`. */
async function historyOf(key, before, signal) {
  const reply = await call("timeline/history", { key: toBase64(key), before_revision: before, limit: PAGE }, { signal }).catch(unless(isLacking));
  if (!reply) return walkBack(key, before, signal);
  const changes = (reply.changes ?? []).map(({ revision, deleted, time_ns }) => ({ revision: Number(revision), deleted, time: fromNanos(time_ns) || null }));
  return { changes, more: reply.more, compacted: Number(reply.compact_revision), restores: reply.restores };
}

/** The same from any etcd: each version leads to the one before, up to the key's creation. */
async function walkBack(key, before, signal) {
  const changes = [];
  let revision = before ? before - 1 : 0;
  while (changes.length < PAGE) {
    const [found] = (await range({ key: toBase64(key), revision }, { signal }).catch(unless(isOutOfRange, { pairs: [] }))).pairs;
    if (!found) return { changes, more: false, compacted: 0 };
    changes.push({ revision: found.modified, deleted: false, time: null, pair: found });
    if (found.version === 1) return { changes, more: false, compacted: 0 };
    revision = found.modified - 1;
  }
  return { changes, more: true, compacted: 0 };
}

/** The note that the whole store was restored from a backup, or forced from a survivor. */
const restoreNote = ({ backup_revision, revision }) =>
  note(`The store was recovered from revision ${backup_revision} as revision ${revision}; any changes in between are lost.`);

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
  const state = statusLine();
  const restored = h("div");
  const more = button("Older changes", () => read().catch(fail), { hidden: true });
  const newer = h("a", { href: addressOf(key, false, { tab: "history" }), hidden: true }, "Show the newer changes");
  const all = [];
  let compacted = -1;
  /** The key as it was when the history was read. */
  let newest = null;
  replace(root, h("div", { class: "history" }, h("div", {}, newer, list, state, more, restored), detail));
  const fail = (error) => signal.aborted || replace(detail, failure(error));
  const read = once(async () => add(await historyOf(key, all.at(-1).revision, signal)));

  function add(found) {
    compacted = found.compacted;
    replace(restored, ...(found.restores ?? []).map(restoreNote));
    more.hidden = !found.more;
    list.append(...found.changes.map((change, at) => item(change, all.length + at)));
    all.push(...found.changes);
    state.textContent = `${counted(all.length, "change")}${found.more ? ", and there are older ones" : ""}`;
  }

  async function begin() {
    let found = await historyOf(key, 0, signal);
    newest = await stateAfter(key, found.changes[0], found.compacted);
    // The list begins at a chosen revision that lies beyond the first page.
    newer.hidden = !(found.more && chosen < found.changes.at(-1).revision);
    if (!newer.hidden) found = await historyOf(key, chosen + 1, signal);
    add(found);
    const at = chosen ? all.findIndex((change) => change.revision === chosen) : 0;
    if (all[at]) await pick(at, false);
    else replace(detail, note(chosen ? lostInRestore(found.restores, chosen) ?? `Revision ${chosen} is compacted, or did not change this key.` : "No history is retained for this key."));
  }

  /** Write an old value again. A key keeps its present lease, and a deleted key gets its old one. The history is then read anew, from its top. */
  function restoreValue({ value, lease, modified }) {
    choose(undefined);
    return restore(key, newest, { value, lease: newest?.lease ?? lease }, `${show(key)} has the value of revision ${modified} again.`);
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
    const allowed = await permissions();
    const restores = after && !(newest && equal(newest.value, after.value)) && may(allowed, "write", key);
    const titles = [before, after].map((pair) => (pair ? `Revision ${pair.modified}` : "Nothing"));
    const isCut = !all[at + 1] && after?.version !== 1;
    const shown = isCut ? [note("Earlier changes are compacted."), after && pairDiff(null, { value: after.value }, ["Not known", titles[1]])] : pairDiff(before, after, titles);
    if (signal.aborted || list.children[at].ariaSelected !== "true") return;
    replace(
      detail,
      h("h2", {}, `Revision ${change.revision}`),
      change.time && note(time(change.time)),
      restores && actions(button("Restore this value", () => restoreValue(after), { kind: "primary", symbol: "refresh" })),
      shown,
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

  begin().catch(fail);
}

/** When a revision was written, as text; empty where that is not known. */
export async function momentOf(revision) {
  const known = (await times([revision])).get(revision);
  return known ? time(known) : "";
}

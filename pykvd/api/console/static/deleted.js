// The deleted keys of a folder, by deletion, and restoring them.

import { act, field, paragraphs, stoppedAfter } from "./act.js";
import { below, call, isLacking, streamWatch } from "./api.js";
import { equal, fromBase64, show } from "./bytes.js";
import { send } from "./changes.js";
import { button, failure, h, note, replace, since, statusLine } from "./dom.js";
import { ChangedError } from "./edit.js";
import { count, counted, fromNanos, time } from "./format.js";
import { names, pager } from "./list.js";
import { isContender } from "./recipes.js";
import { addressOf } from "./route.js";
import { readKeys } from "./scan.js";

const ROWS = 200;
/** So many of the newest deletions can be chosen, and as many of the largest. */
const DELETIONS = 50;
/** How many keys are read and then restored together, so that a folder of any size fits into memory. */
const TOGETHER = 500;

/** Restore `{key, revision}`s, and name those that stay as they are. With `areTicked`, also restore those that a lease has ended. */
async function restore(deleted, areTicked, changed, { signal, say }) {
  const leases = new Map([["0", true]]);
  const [existing, leased] = [[], []];
  let restored = 0;
  for (let at = 0; at < deleted.length; ) {
    say(`Restored ${count(restored)} of ${counted(deleted.length, "key")} …`);
    const part = deleted.slice(at, at + TOGETHER).map(({ key, revision }) => ({ key: fromBase64(key), revision: revision - 1 }));
    let sent = 0;
    try {
      const olds = await readKeys(part, { signal });
      const nows = await readKeys(part.map(({ key }) => ({ key })), { signal });
      for (const { lease } of olds) {
        if (!leases.has(lease)) leases.set(lease, Number((await call("lease/timetolive", { ID: lease }, { signal })).TTL) > 0);
      }
      const fateOf = (old, index) => {
        // The same value may be from an earlier attempt whose reply was lost.
        if (nows[index]) return equal(nows[index].value, old.value) ? "back" : "taken";
        return areTicked || (leases.get(old.lease) && !isContender(old.key, old.lease)) ? "missing" : "ended";
      };
      const { back = [], taken = [], missing = [], ended = [] } = Object.groupBy(olds, fateOf);
      const steps = missing.map(({ key, value, lease }) => ({ key, value, lease: leases.get(lease) ? lease : "0" }));
      for await (sent of send({ steps }, true)) signal.throwIfAborted();
      existing.push(...taken.map(({ key }) => key));
      leased.push(...ended.map(({ key }) => key));
      restored += back.length + missing.length;
      at += TOGETHER;
    } catch (error) {
      // A key was created meanwhile; reading this part again finds it.
      if (error instanceof ChangedError) continue;
      const progress = stoppedAfter(restored + sent, error.inDoubt, counted(deleted.length, "key"));
      throw new Error(signal.aborted ? progress : `${error.message} ${progress} The list has the rest.`);
    }
  }
  const done = `${counted(restored, "key")} restored.`;
  const left = [leftOut([...changed, ...existing]), names("These belonged to a lock or to a lease that has ended; tick them to restore them anyway:", leased)];
  return left.some(Boolean) ? { content: [paragraphs(done), left] } : { done };
}

const leftOut = (keys) => names("Left out, because they were written again after the deletion:", keys);

/** All deleted keys below `prefix` that are not compacted, the newest first. Keys stay in base64, which is smaller. */
async function readDeleted(prefix, signal, onProgress) {
  const found = [];
  const { key: start, range_end } = below(prefix);
  for (let next = start; next; ) {
    const reply = await call("timeline/deleted", { key: next, range_end }, { signal });
    for (const { key, revision, time_ns } of reply.keys ?? []) found.push({ key, revision: Number(revision), when: fromNanos(time_ns) });
    onProgress(found.length);
    next = reply.next;
  }
  return found.sort((a, b) => b.revision - a.revision);
}

/** All keys that a revision has deleted below `prefix`, in base64. `readDeleted` lacks those that were written again. */
async function deletedAt(prefix, revision, signal) {
  const finished = new AbortController();
  let found;
  const receive = ({ events, canceled }) => {
    // A watch never splits the events of one revision.
    found ??= events?.filter(({ kv }) => Number(kv.mod_revision) === revision).map(({ kv }) => kv.key);
    if (found || canceled) finished.abort();
  };
  const request = { create_request: { ...below(prefix), start_revision: revision, filters: ["NOPUT"] } };
  await streamWatch([request], receive, AbortSignal.any([signal, finished.signal])).catch((error) => finished.signal.aborted || Promise.reject(error));
  if (!found) throw new Error("The deletion could not be read; it may be compacted.");
  return found;
}

/** List the deleted keys below `prefix`, to restore a whole deletion or the ticked keys. */
export async function showDeleted(root, prefix, { signal, query }) {
  const title = h("h2", {}, "Deleted keys");
  const state = statusLine("Searching …");
  replace(root, title, state);
  let all;
  try {
    all = await readDeleted(prefix, signal, (keys) => (state.textContent = `Searching … ${counted(keys, "key")}`));
  } catch (error) {
    if (!signal.aborted) replace(root, title, isLacking(error) ? note("Only pykvd lists deleted keys.") : failure(error));
    return;
  }
  state.textContent = all.length ? "They can be restored until their history is compacted. A ticked key whose lease has ended comes back without one." : "No restorable keys.";
  if (!all.length) return;

  const newest = [...Map.groupBy(all, ({ revision }) => revision).values()];
  const largest = new Set(newest.toSorted((a, b) => b.length - a.length).slice(0, DELETIONS));
  const deletions = newest.filter((keys, at) => at < DELETIONS || largest.has(keys));
  const describe = ([{ revision, when }]) => `${when ? `${time(when)}, ` : ""}revision ${revision}`;
  const option = (text, keys) => h("option", {}, `${text}: ${counted(keys.length, "key")} missing`);
  const choice = h("select", { onchange: choose }, deletions.map((keys) => option(describe(keys), keys)), option("all deletions", all));
  const listed = () => deletions[choice.selectedIndex] ?? all;
  const ticked = new Set();
  const list = h("ul", { class: "links choices" });
  const pages = pager("key", ROWS, draw);
  const allShown = h("input", { type: "checkbox", onchange: () => tick(pages.page(listed()), allShown.checked) });
  const whole = button("Restore this deletion …", () => act("Restore this deletion?", { action: "Try again", read: review }), { kind: "primary", symbol: "refresh" });
  const chosen = button("Restore", () => act("Restore", { action: "Try again", write: (context) => restore([...ticked], true, [], context) }));

  async function review({ signal }) {
    const keys = listed();
    const deleted = await deletedAt(prefix, keys[0].revision, signal);
    const missing = new Set(keys.map(({ key }) => key));
    const changed = deleted.filter((key) => !missing.has(key)).map(fromBase64);
    const texts = [`The deletion of ${describe(keys)} has ${counted(deleted.length, "key")}.`, "Keys come back with their values and leases. This overwrites nothing, and leaves out the keys of locks and of leases that have ended."];
    return { content: [paragraphs(...texts), leftOut(changed)], action: `Restore ${counted(keys.length, "key")}`, write: (context) => restore(keys, false, changed, context) };
  }

  function choose() {
    ticked.clear();
    pages.rewind();
    draw();
  }

  function tick(entries, isOn) {
    for (const entry of entries) ticked[isOn ? "add" : "delete"](entry);
    const shown = pages.page(listed());
    list.querySelectorAll("input").forEach((box, at) => (box.checked = ticked.has(shown[at])));
    allShown.checked = shown.every((entry) => ticked.has(entry));
    chosen.disabled = !ticked.size;
    chosen.textContent = ticked.size ? `Restore ${counted(ticked.size, "key")}` : "Restore";
  }

  function row(entry) {
    const key = fromBase64(entry.key);
    return h(
      "li",
      {},
      h("input", { type: "checkbox", onchange: ({ target }) => tick([entry], target.checked), "aria-label": show(key) }),
      h("a", { href: addressOf(key, false, { ...query, tab: "history" }) }, show(key.subarray(prefix.length)) || show(key)),
      h("span", { class: "badge" }, entry.when ? since(entry.when) : `revision ${entry.revision}`),
    );
  }

  function draw() {
    whole.hidden = listed() === all;
    replace(list, pages.page(listed()).map(row));
    tick([]);
  }

  replace(root, title, state, h("div", { class: "line" }, field("Deletion ", choice), whole), h("div", { class: "line" }, h("label", {}, allShown, " All shown"), chosen, pages.element), list);
  draw();
}

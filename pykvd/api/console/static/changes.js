// Changes of many keys: they are shown first, and written in transactions that do nothing if a key
// is no longer as it was shown.
//
// A plan is `{steps, revision, ranges, notes, details, check}`. A step is `{key, old, value, lease, from}`: `old` is
// the pair that `key` has now, if any; `value` is null for a deletion; `from` is the pair that is
// deleted in the same transaction, for a rename. A deletion `follows` if no other key lies between it and
// the deletion before it. No key in `ranges` may be newer than `revision`.
// `details` are shown below the steps. `check()` runs after the last step, and resolves to a text about what is left undone, if anything is.

import { act, paragraphs, stoppedAfter } from "./act.js";
import { between, call, isSamePair, isTooLarge, isUncertain, pair } from "./api.js";
import { after, show, toBase64 } from "./bytes.js";
import { button, h, note, replace } from "./dom.js";
import { ChangedError, deleting, putting, unchanged } from "./edit.js";
import { count, counted, size } from "./format.js";
import { areAsPlanned, Journal } from "./journal.js";
import { pager } from "./list.js";
import { pairDiff } from "./value.js";

const LISTED = 100;
/** What fits into a transaction with the server's default limits. */
const OPERATIONS = 126;
const BYTES = 1024 * 1024;
/** A review asks the server whether it takes a value above this size. */
const LARGE = 64 * 1024;

const kindOf = ({ old, value }) => (value === null ? "removed" : old ? "changed" : "added");

const operations = ({ key, end, value, lease = "0", from }) => [value === null ? deleting(key, end) : putting(key, value, { lease }), ...(from ? [deleting(from.key)] : [])];

/** Join deletions that follow each other into one step with an `end`, so that thousands are one revision and can be restored as one. */
function joined(steps) {
  const found = [];
  for (const step of steps) {
    const last = step.follows && found.pop();
    found.push(last ? { ...last, end: after(step.key), keys: last.keys + 1 } : { ...step, keys: 1 });
  }
  return found;
}

/** The pairs that a step overwrites or deletes. */
const destroyed = ({ old, from }) => [old, from].filter(Boolean);

const reading = ({ key }) => ({ request_range: { key: toBase64(key) } });

/** The steps from `at` on that fit into one transaction of at most `most` operations; at least one. */
function batch(steps, at, most) {
  let [end, used, bytes] = [at, 0, 0];
  for (; end < steps.length; end += 1) {
    const { key, value, from } = steps[end];
    used += from ? 2 : 1;
    bytes += 2 * (key.length + (from?.key.length ?? 0)) + (value?.length ?? 0);
    if (end > at && (used > most || bytes > BYTES)) break;
  }
  return steps.slice(at, end);
}

/**
 * Send the steps in transactions, and yield how many are done. Unless `writes`, the transactions read the
 * values that would be destroyed instead: a restored store may have other ones at the same revisions.
 * If the reply to a write is lost, the error's `inDoubt` counts the steps of that transaction.
 */
export async function* send({ steps: all, revision, ranges = [] }, writes) {
  const steps = writes ? joined(all) : all;
  const untouched = (bounds) => ({ ...between(...bounds), target: "MOD", result: "LESS", mod_revision: revision + 1 });
  const guards = ({ key, end, old, from }) => [end ? untouched([key, end]) : unchanged(key, old?.modified ?? 0), ...(from ? [unchanged(from.key, from.modified)] : [])];
  for (let [at, done, most] = [0, 0, OPERATIONS]; at < steps.length; ) {
    const some = batch(steps, at, most);
    // After the first transaction our own writes may lie in the ranges.
    const compare = [...some.flatMap(guards), ...(at ? [] : ranges.map(untouched))];
    const expected = writes ? [] : some.flatMap(destroyed);
    const keys = some.reduce((sum, step) => sum + (step.keys ?? 1), 0);
    let reply;
    try {
      reply = await call("kv/txn", { compare, success: writes ? some.flatMap(operations) : expected.map(reading) });
    } catch (error) {
      if (writes && isUncertain(error)) error.inDoubt = keys;
      if (!isTooLarge(error) || some.length === 1) throw error;
      most = some.length >> 1;
      continue;
    }
    const isAsShown = (shown, index) => isSamePair(shown, pair(reply.responses[index].response_range.kvs[0]));
    // A browser may send a request again when its connection breaks. The second one then conflicts with the first.
    const hasPassed = reply.succeeded ? expected.every(isAsShown) : writes && (await areAsPlanned(all.slice(done, done + keys)));
    if (!hasPassed) throw new ChangedError("Another client has changed some of these keys.");
    at += some.length;
    done += keys;
    yield done;
  }
}

/**
 * Throw if the largest value of the steps does not fit into a request. Servers do not tell their limit, so this
 * sends a write of that size whose condition never holds. The value is only compared: a Put could raise NOSPACE.
 */
async function checkSize(steps, signal) {
  const { key, value } = steps.reduce((largest, step) => (step.value?.length > (largest.value?.length ?? 0) ? step : largest));
  if (!value || value.length <= LARGE) return;
  const compare = [unchanged(key, -1), { key: toBase64(key), target: "VALUE", value: toBase64(value) }];
  await call("kv/txn", { compare, success: [deleting(key)] }, { signal }).catch((error) => {
    if (isTooLarge(error)) throw new Error(`${show(key)} would have ${size(value.length)}. ${error.message}`);
  });
}

function entry(step) {
  const { key, old, value, from } = step;
  const kind = kindOf(step);
  const word = { added: from ? "rename" : "create", changed: "overwrite", removed: "delete" }[kind];
  const open = () => details.children.length > 1 || details.append(h("div", {}, pairDiff(old, value && step)));
  const details = h(
    "details",
    { ontoggle: open },
    h("summary", { class: kind }, h("span", { class: "kind" }, `${word} `), from && `${show(from.key)} → `, show(key), value && h("span", { class: "kind" }, ` (${size(value.length)})`)),
  );
  return h("li", {}, details);
}

/** What a plan does. Steps that destroy a value come first, so that a long list cannot hide them. */
function summary({ steps, notes = [] }) {
  const { removed = [], changed = [], added = [] } = Object.groupBy(steps, kindOf);
  const sorted = [...removed, ...changed, ...added];
  const numbers = [[added, steps[0].from ? "renamed" : "created"], [changed, "overwritten"], [removed, "deleted"]];
  const list = h("ul", { class: "links differences" });
  const draw = () => replace(list, pages.page(sorted).map(entry));
  const pages = pager("change", LISTED, draw);
  draw();
  const leased = changed.filter(({ old, lease }) => old.lease !== lease).length;
  const sent = joined(steps);
  const split = batch(sent, 0, OPERATIONS).length < sent.length;
  return [
    h("p", { class: "answer" }, numbers.filter(([some]) => some.length).map(([some, word]) => `${counted(some.length, "key")} will be ${word}.`).join(" ")),
    note([...notes, leased && `The lease of ${counted(leased, "overwritten key")} changes too.`, split && "This takes several transactions; other clients see the intermediate states."].filter(Boolean).join(" ")),
    h("div", { class: "scroll plan", tabindex: 0, role: "region", "aria-label": "Changes" }, list),
    sorted.length > LISTED && pages.element,
  ];
}

/** What a plan does, as in "Import 2 keys and delete 3 keys". */
function label(action, steps) {
  const { removed = [] } = Object.groupBy(steps, kindOf);
  const written = steps.length - removed.length;
  return [written && `${action} ${counted(written, "key")}`, removed.length && `${written ? "delete" : "Delete"} ${counted(removed.length, "key")}`].filter(Boolean).join(" and ");
}

/**
 * A dialog that asks for `fields`, if any, shows the plan that `prepare(signal)` makes of them, and writes it.
 * With fields, it offers to undo whatever it may have written. Resolves to whether the plan was written in full.
 */
export function change(title, fields, action, prepare) {
  const form = { content: fields, action: "Review", read: review };
  const back = fields && form;
  const journal = new Journal();
  const undo = fields && button("Undo …", () => change(`Undo: ${title}`, null, "Restore", (signal) => journal.undoing(signal)));

  async function review({ signal }) {
    // The sooner a doubt is resolved, the fewer keys can other clients have changed.
    await journal.resolveDoubts(signal);
    const plan = await prepare(signal);
    const { steps, notes = [], details } = plan;
    if (!steps.length) return { content: [paragraphs(["Nothing would change.", ...notes.filter(Boolean)].join(" ")), details], back };
    await checkSize(steps, signal);
    const kind = steps.some((step) => step.old) ? "danger" : "primary";
    return { content: [summary(plan), details], back, action: label(action, steps), kind, write: (context) => write(plan, context) };
  }

  async function write(plan, { signal, say }) {
    const { steps } = plan;
    const total = counted(steps.length, "key");
    let done = 0;
    const advance = (verb, keys) => {
      say(`${verb} ${count(keys)} of ${total}`);
      if (done < steps.length) signal.throwIfAborted();
    };
    try {
      // Check all keys first, so that a plan that is out of date writes nothing.
      for await (const checked of send(plan, false)) advance("Checked", checked);
      for await (done of send(plan, true)) advance("Wrote", done);
    } catch (error) {
      const { inDoubt = 0 } = error;
      journal.add(steps.slice(0, done), true);
      journal.add(steps.slice(done, done + inDoubt), false);
      const progress = stoppedAfter(done, inDoubt, total);
      const next = error instanceof ChangedError ? await review({ signal }).catch(() => form) : form;
      const notice = signal.aborted ? progress : `${error.message} ${progress} ${next === form ? "Review shows what is left." : "Review the changes again."}`;
      return { ...next, notice, offer: done + inDoubt > 0 && undo };
    }
    journal.add(steps, true);
    const left = await plan.check?.().catch((error) => `What is left could not be read. ${error.message}`);
    const outcome = `${label(action, steps)}: ${left ? "written, but something is left" : "done"}.`;
    return left ? { content: [paragraphs(outcome), plan.details], notice: left, offer: undo } : { done: outcome, offer: undo };
  }

  return act(title, form, { wide: true });
}

// Changes of many keys: they are shown first, and written in transactions that do nothing if a key
// is no longer as it was shown.
//
// A plan is `{steps, revision, ranges, notes, notice, left, check}`. A step is `{key, old, value, lease, from}`: `old` is
// the pair that `key` has now, if any; `value` is null for a deletion; `from` is the pair that is
// deleted in the same transaction, for a rename. A deletion `follows` if no other key lies between it and
// the deletion before it. No key in `ranges` may be newer than `revision`.
// `left` shows what the plan leaves out. `check()` runs after the last step, and resolves to a text about what is left undone, if anything is.

import { act, paragraphs } from "./act.js";
import { between, call, isSamePair, isTooLarge, isUncertain, pair } from "./api.js";
import { after, equal, show, toBase64 } from "./bytes.js";
import { button, h, note, replace } from "./dom.js";
import { ChangedError, deleting, putting, unchanged } from "./edit.js";
import { count, counted, size } from "./format.js";
import { names, pager } from "./list.js";
import { readKeys } from "./scan.js";
import { pairDiff } from "./value.js";

const LISTED = 100;
/** What fits into a transaction with the server's default limits. */
const OPERATIONS = 126;
const BYTES = 1024 * 1024;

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
    let reply;
    try {
      reply = await call("kv/txn", { compare, success: writes ? some.flatMap(operations) : expected.map(reading) });
    } catch (error) {
      if (!isTooLarge(error) || some.length === 1) throw error;
      most = some.length >> 1;
      continue;
    }
    const isAsShown = (shown, index) => isSamePair(shown, pair(reply.responses[index].response_range.kvs[0]));
    if (!reply.succeeded || !expected.every(isAsShown)) throw new ChangedError("Another client has changed some of these keys.");
    at += some.length;
    for (const { keys = 1 } of some) done += keys;
    yield done;
  }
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

/** The plan that takes written steps back. It leaves out, and names, the keys that have changed since. */
async function undoing(written, signal) {
  const nows = await readKeys(written.flatMap(({ key, from }) => [{ key }, { key: from?.key ?? key }]), { signal });
  const [steps, left] = [[], []];
  for (const [at, { key, old, value, from }] of written.entries()) {
    const [now, source] = nows.slice(2 * at, 2 * at + 2);
    const isAsWritten = (now && value ? equal(now.value, value) : !now && !value) && !(from && source);
    if (!isAsWritten) left.push(key);
    else steps.push(...(from ? [{ key: from.key, value, lease: now.lease }] : []), { key, old: now, value: old?.value ?? null, lease: old?.lease });
  }
  return { steps, left: names("Left out, because they have changed since:", left) };
}

/**
 * A dialog that asks for `fields`, if any, shows the plan that `prepare(signal)` makes of them, and writes it.
 * Resolves to whether the plan was written in full.
 */
export function change(title, fields, action, prepare) {
  const form = { content: fields, action: "Review", read: review };
  const back = fields && form;
  /** The steps that were written, also by attempts that have stopped. */
  let written = [];

  async function review({ signal }) {
    const plan = await prepare(signal);
    const { steps, notes = [], left, notice } = plan;
    if (!steps.length) return { content: [paragraphs(["Nothing would change.", ...notes.filter(Boolean)].join(" ")), left], back, notice };
    const kind = steps.some((step) => step.old) ? "danger" : "primary";
    return { content: [summary(plan), left], back, notice, action: label(action, steps), kind, write: (context) => write(plan, context) };
  }

  async function write(plan, { signal, say }) {
    const total = counted(plan.steps.length, "key");
    let done = 0;
    const advance = (verb, keys) => {
      say(`${verb} ${count(keys)} of ${total}`);
      if (done < plan.steps.length) signal.throwIfAborted();
    };
    try {
      // Check all keys first, so that a plan that is out of date writes nothing.
      for await (const checked of send(plan, false)) advance("Checked", checked);
      for await (done of send(plan, true)) advance("Wrote", done);
    } catch (error) {
      const progress = done ? `Stopped after ${count(done)} of ${total}.` : "Nothing was written.";
      if (isUncertain(error)) return { ...form, notice: `${error.message} ${count(done)} of ${total} are confirmed; more may be written. Review shows what is left.` };
      if (!(error instanceof ChangedError)) return { ...form, notice: signal.aborted ? progress : `${progress} ${error.message}` };
      return { ...(await review({ signal }).catch(() => form)), notice: `${error.message} ${progress} Review the changes again.` };
    } finally {
      written = written.concat(plan.steps.slice(0, done));
    }
    const outcome = `${label(action, plan.steps)}: done.`;
    const left = await plan.check?.();
    const undo = () => change(`Undo: ${title}`, null, "Restore", (signal) => undoing(written, signal));
    return left ? { content: paragraphs(outcome), notice: left } : { done: outcome, offer: fields && button("Undo …", undo) };
  }

  return act(title, form, { wide: true });
}

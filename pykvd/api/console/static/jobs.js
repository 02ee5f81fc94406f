// The page of one queue: its workers, its jobs and dead letters a page at a time, and the dialogs that act on them.

import { act, paragraphs, stoppedAfter } from "./act.js";
import { isUncertain, times } from "./api.js";
import { fromBase64, show, toBase64, toText, visible } from "./bytes.js";
import { actions, button, cell, h, note, sheet, since, table } from "./dom.js";
import { count, counted, seconds, size } from "./format.js";
import { names } from "./list.js";
import { may, permissions } from "./permissions.js";
import { ask, follow, load, processOf, queueCard, shown } from "./queue-card.js";
import { addressOf } from "./route.js";
import { preview, textOfStart } from "./value.js";

const LISTS = ["waiting", "delayed", "failed"];

/** How a retry can end other than by simply putting its dead letter back, by the server's word for it. `isJob` says that it has made a job. */
const OUTCOMES = {
  changed: { text: "Left out, because they were no longer dead letters, or had changed:" },
  succeeded: { text: "Left out, because their handlers had succeeded; retry them singly to run them again:" },
  outdated: { text: "Dropped, because their name has a newer value:" },
  newest: { text: "Of the dead letters with the same name as these, the newest was put back, and the others were dropped:", isJob: true },
  doubtful: { text: "No longer a dead letter, and probably put back by the attempt whose reply was lost:" },
};

export function showQueue(root, path, lengths, signal) {
  const name = toBase64(path);
  /** For each list, the keys at which its pages began since the first, up to the page that is shown. */
  const starts = Object.fromEntries(LISTS.map((list) => [list, []]));
  /** The lists as they were drawn last. They stay while the pointer is on a job, so that a click hits the job that it was meant for. */
  let drawn = null;
  let isPointing = false;
  for (const event of ["written", "interrupted"]) document.addEventListener(event, () => (drawn = null), { signal });

  async function read(attempt) {
    const cursors = LISTS.filter((list) => starts[list].length).map((list) => [`${list}_from`, starts[list].at(-1)]);
    const reply = await load("show", { name, ...Object.fromEntries(cursors) }, attempt);
    // All jobs of a page may be gone; then the page before it is shown.
    const emptied = LISTS.find((list) => !reply[list].jobs.length && starts[list].pop());
    return emptied ? read(attempt) : { ...reply, failedAt: await times(reply.failed.jobs.map(({ revision }) => Number(revision))) };
  }

  function turner(list, { jobs, next }, total) {
    const turn = (to) => {
      [starts[list], drawn] = [to, null];
      view.refresh();
    };
    const before = starts[list];
    const state = h("span", { class: "note", role: "status" }, `Page ${count(before.length + 1)}: ${count(jobs.length)} of ${count(total)}`);
    const buttons = [button("Previous", () => turn(before.slice(0, -1)), { disabled: !before.length }), button("Next", () => turn([...before, next]), { disabled: !next })];
    return (next || before.length > 0) && h("div", { class: "line pager", "data-key": "pager" }, state, buttons);
  }

  const { element, view } = follow(signal, async (attempt) => {
    const [reply, allowed] = await Promise.all([read(attempt), permissions()]);
    attempt.throwIfAborted();
    if (!drawn || !isPointing) drawn = reply;
    const writes = ({ key }) => may(allowed, "write", fromBase64(key));
    const section = (title, isEmpty, ...content) => h("div", { "data-key": title }, h("h2", {}, title), isEmpty ? note("There are none.") : content);
    const paged = (title, list, draw) => section(title, !drawn[list].jobs.length, turner(list, drawn[list], drawn.summary.counts[list]), draw(drawn[list].jobs));
    const cancelling = (job) => writes(job) && button("Cancel …", () => cancel(name, job));
    const delayedRow = (job) => jobRow(job, cancelling(job), cell("Due in", job.due_in_s === null ? "not known" : seconds(job.due_in_s)));
    const letter = (each) => letterCard(each, drawn.failedAt, writes(each) && [button("Retry …", () => retryOne(name, each)), button("Drop …", () => drop(name, each))]);
    const retriesAll = drawn.summary.counts.failed > 1 && drawn.failed.jobs.every(writes);
    return [
      !drawn.summary.exists && note("This queue has no keys."),
      queueCard({ ...reply.summary, note: drawn.summary.note }, lengths),
      note("The lists below stand still while the pointer is on a job."),
      section("Workers", !drawn.workers.length, drawn.workers.map(worker)),
      paged("Waiting jobs", "waiting", (jobs) => jobTable("Waiting jobs", jobs.map((job) => jobRow(job, cancelling(job))))),
      paged("Delayed jobs", "delayed", (jobs) => jobTable("Delayed jobs", jobs.map(delayedRow), "Due in")),
      paged("Dead letters", "failed", (letters) => [retriesAll && actions(button("Retry all …", () => retryAll(name))), letters.map(letter)]),
    ];
  });
  element.addEventListener("pointermove", ({ target }) => (isPointing = Boolean(target.closest(".jobs tbody, .letter"))));
  element.addEventListener("pointerleave", () => (isPointing = false));
  sheet(root, show(path), h("p", {}, h("a", { href: "#/queues" }, "All queues")), element);
}

const titleOf = ({ key, name }) => shown(name ?? key);
const link = (job) => h("a", { href: addressOf(fromBase64(job.key), false) }, titleOf(job));
const block = (label, text) => h("pre", { class: "value scroll", tabindex: 0, "aria-label": label }, text);

/** Several lines as people read them. The bars keep `visible` from spelling out each line's indentation. */
const lines = (text) => text.split(/\r?\n/).map((line) => visible(`|${line}|`).slice(1, -1)).join("\n");

/** The start of a job's payload, and its size if that is not all. */
function payloadOf({ value, size: whole }) {
  const start = fromBase64(value);
  const isCut = whole > start.length;
  const text = isCut ? textOfStart(start) : toText(start);
  return [block("Payload", text === null ? show(start) : lines(text)), isCut && note(`The payload has ${size(whole)}.`)];
}

const jobTable = (label, rows, ...more) => table(label, "jobs", ["Job", "Payload", "Attempts used", ...more, ""], h("tbody", {}, rows));

const jobRow = (job, action, due) =>
  h("tr", { "data-key": job.key }, h("td", { class: "name" }, link(job)), h("td", { class: "content" }, preview(fromBase64(job.value))), cell("Attempts used", count(job.attempts)), due, h("td", {}, action));

const worker = (each) =>
  h("div", { "data-key": each.id }, h("p", {}, `${processOf(each)} uses ${count(each.jobs.length)} of ${counted(each.slots, "slot")}`), jobTable(`Jobs of ${processOf(each)}`, each.jobs.map((job) => jobRow(job, job.awaits && `${job.awaits}; its name waits`))));

/** `failedAt` has the times of revisions, as far as the server knows them. */
function letterCard(letter, failedAt, buttons) {
  const at = failedAt.get(Number(letter.revision));
  return h(
    "section",
    { class: "card letter", "aria-label": titleOf(letter), "data-key": letter.key },
    h("div", { class: "line" }, h("h3", {}, link(letter)), buttons),
    h("p", { class: "failure" }, visible(letter.error ?? "No error is recorded.")),
    note("Failed ", at ? since(at) : `at revision ${letter.revision}`, letter.host && ` on ${processOf(letter)}`),
    payloadOf(letter),
    letter.traceback && block("Traceback", lines(letter.traceback.trimEnd())),
  );
}

/** Delete a job or a dead letter, if it is as it was shown. */
function remove(name, job, { title, noun, action, done }) {
  const write = async () => {
    if (await ask("cancel", { name, job_id: job.id, revision: job.revision })) return { done };
    throw new Error(`The ${noun} has got another value or state since it was shown, or is gone; nothing was deleted. Close this, and look at it again.`);
  };
  const content = [paragraphs(`This deletes the ${noun} with this payload:`), payloadOf(job)];
  return act(`${title} ${titleOf(job)}?`, { content, harmless: "Keep it", action, kind: "danger", write }, { wide: true });
}

const cancel = (name, job) => remove(name, job, { title: "Cancel", noun: "job", action: "Cancel the job", done: "The job is cancelled." });
const drop = (name, letter) => remove(name, letter, { title: "Drop", noun: "dead letter", action: "Drop the dead letter", done: "The dead letter is dropped." });

/** The step that puts back `letters`, each a `{key, revision}`, with the server's `method`. After an error it goes on with the rest. */
function retrying(name, letters, method, content) {
  const total = counted(letters.length, "job");
  const series = toBase64(crypto.getRandomValues(new Uint8Array(16)));
  /** The `{key, outcome}` of each dead letter that is dealt with, and whether the reply for the next one was lost. */
  const ended = [];
  let isInDoubt = false;
  const keysOf = (word) => ended.filter(({ outcome }) => outcome === word).map(({ key }) => key);
  let retried = 0;

  async function retryNext() {
    const { key, revision } = letters[ended.length];
    // A job has up to three keys, which lie near its dead letter.
    const adds = Array(3).fill([fromBase64(key), key.length]);
    const outcome = await ask(method, { name, key, revision, series }, { adds });
    ended.push({ key: fromBase64(key), outcome: isInDoubt && outcome === "changed" ? "doubtful" : outcome });
    isInDoubt = false;
    if (outcome === "retried" || OUTCOMES[outcome].isJob) retried += 1;
  }

  async function write({ signal, say }) {
    try {
      while (ended.length < letters.length) {
        signal.throwIfAborted();
        say(`Put back ${count(retried)} of ${total}`);
        await retryNext();
      }
    } catch (error) {
      isInDoubt ||= isUncertain(error);
      const progress = stoppedAfter(retried, keysOf("doubtful").length + (isInDoubt ? 1 : 0), total);
      return { ...step, action: `Retry ${counted(letters.length - ended.length, "job")}`, notice: signal.aborted ? progress : `${error.message} ${progress}` };
    }
    const doubtful = keysOf("doubtful").length;
    const done = `${counted(retried, "job")} put back${doubtful ? `, and probably ${count(doubtful)} more` : ""}.`;
    const others = Object.entries(OUTCOMES).map(([word, { text }]) => names(text, keysOf(word)));
    return others.some(Boolean) ? { content: [paragraphs(done), others] } : { done };
  }

  const step = { content, action: `Retry ${total}`, write };
  return step;
}

const EFFECT = "A job that is put back runs in its old place in the queue, with all its attempts.";
const NAMED = "Of several values with one name only the newest runs; older dead letters of that name are dropped.";

const retryOne = (name, letter) => act(`Retry ${titleOf(letter)}?`, retrying(name, [letter], "retry", [paragraphs(EFFECT, letter.name && NAMED), payloadOf(letter)]), { wide: true });

/** Retry the dead letters that exist now; those of later failures stay. */
function retryAll(name) {
  const read = async ({ signal }) => {
    const letters = await load("letters", { name }, signal);
    if (!letters.length) return { content: paragraphs("No dead letter is left.") };
    const text = `This puts back the ${counted(letters.length, "dead letter")} that the queue has now, except those whose handlers had succeeded.`;
    return retrying(name, letters, "retry-unless-succeeded", paragraphs(text, EFFECT, NAMED));
  };
  return act("Retry all dead letters?", { action: "Try again", read }, { wide: true });
}

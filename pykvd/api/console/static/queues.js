// Queues and schedules. The server runs the code of `pykvctl queue` and `schedule` for this page
// (api/http/queues.py), so the page knows nothing of their keys.

import { act, paragraphs } from "./act.js";
import { call, isDenied, isFinal, unless } from "./api.js";
import { compare, fromBase64, fromShown, prefixRange, show, startsWith, toAddress, toBase64, toText, visible } from "./bytes.js";
import { actions, button, cell, facts, failure, h, note, replace, sheet, since, table, waiting } from "./dom.js";
import { count, counted, now, seconds, size, time } from "./format.js";
import { signals, View } from "./freshness.js";
import { names, pager, refill } from "./list.js";
import { may, permissions, readable } from "./permissions.js";
import { plot } from "./plot.js";
import { addressOf } from "./route.js";
import { preview } from "./value.js";

const LOOK_MS = 3000;
/** Even a search for new keys grows with the store, so the page waits this many times its duration before the next. */
const SEARCH_PAUSE = 20;
const CARDS = 24;
const ROWS = 50;
/** How many points a plot keeps: an hour's. */
const POINTS = 1200;

const ask = (method, body, options) => call(`../ui/queues/${method}`, body, options);
const load = (method, body, signal) => ask(method, body, { signal, waits: true });
const shown = (base64) => show(fromBase64(base64));
const processOf = ({ host, pid }) => `${visible(host)} pid ${pid}`;

/** Several lines as text. The bars keep `visible` from spelling out each line's indentation. */
function text(content, label) {
  const lines = content.split(/\r?\n/).map((line) => visible(`|${line}|`).slice(1, -1));
  return h("pre", { class: "value scroll", tabindex: 0, "aria-label": label }, lines.join("\n"));
}

/** A queue's counts, and a plot of its length. `lengths` keeps the points of each queue while the page is open. */
function queueCard({ name, counts, oldest_ready_s: oldest, workers, note: remark }, lengths, title) {
  const points = [...(lengths.get(name)?.slice(1 - POINTS) ?? []), { at: now(), length: counts.waiting }];
  lengths.set(name, points);
  const drawing = plot("Length", points.map(({ at }) => at), [{ name: "waiting", values: points.map(({ length }) => length) }], { write: count, small: true });
  // A new key makes `refill` replace the plot; if patched, it would keep old listeners.
  drawing.dataset.key = performance.now();
  const numbers = { Waiting: counts.waiting, Running: counts.claimed, Delayed: counts.delayed, Failed: counts.failed, Workers: workers };
  const age = ["Oldest ready job", oldest === null ? "–" : seconds(oldest)];
  return h(
    "section",
    { class: "card queue", "aria-label": shown(name), "data-key": name },
    title,
    facts([...Object.entries(numbers).map(([term, value]) => [term, count(value)]), age]),
    remark && note(remark),
    drawing,
  );
}

export function mount(root, mounted, route, go) {
  const nextSignal = signals(mounted);
  const lengths = new Map();
  const update = ({ path, query }) => (path.length ? showQueue(root, path, lengths, nextSignal()) : showAll(root, query.prefix ?? "", lengths, nextSignal(), go));
  update(route);
  return update;
}

/** An element that shows what `draw(signal)` resolves to, again and again; returns it with its view. */
function follow(signal, draw) {
  const [state, body] = [h("div"), h("div", {}, waiting())];
  const fail = (error) => {
    replace(state, failure(error));
    if (isFinal(error)) replace(body);
  };
  const read = async (attempt) => {
    const content = await draw(attempt);
    attempt.throwIfAborted();
    refill(body, content);
    replace(state);
  };
  const view = new View({ signal, read, fail, everyMs: LOOK_MS, afterWrites: true });
  view.refresh();
  return { element: h("div", {}, state, body), view };
}

/**
 * Adds to `known` the names of the queues or schedules below `prefix` that the user may read; resolves to whether those are all.
 * `known.revisions` has the revision of the last search of each folder, so that the next one reads only the keys put since.
 */
async function search(noun, prefix, known, signal) {
  const allowed = await permissions();
  const isWhole = may(allowed, "read", ...prefixRange(prefix));
  const own = readable(allowed).filter(({ folder, path }) => folder && startsWith(path, prefix));
  const isForeign = (error) => !isWhole && isDenied(error);
  const below = async (folder) => {
    // A search of a large store may take longer than `load` waits.
    const found = await ask(`search-${noun}s`, { prefix: folder, since: known.revisions.get(folder) ?? "0" }, { signal });
    for (const name of found.names) known.names.add(name);
    known.revisions.set(folder, found.revision);
  };
  await Promise.all((isWhole ? [{ path: prefix }] : own).map(({ path }) => below(toBase64(path)).catch(unless(isForeign, null))));
  return isWhole;
}

/** The elements of a list of queues or schedules, of which `draw` gets `size` at a time. Only those are described. */
function listing(noun, size, prefix, signal, draw) {
  const nothing = () => ({ names: new Set(), revisions: new Map(), nextSearch: 0, isWhole: true });
  let latest = nothing();
  document.addEventListener("interrupted", () => (latest = nothing()), { signal });
  const pages = pager(noun, size, () => view.refresh());
  const read = async (known, attempt) => {
    const begun = performance.now();
    if (begun >= known.nextSearch) {
      const isFirst = !known.revisions.size;
      known.isWhole = await search(noun, prefix, known, attempt);
      known.nextSearch = isFirst ? 0 : begun + SEARCH_PAUSE * (performance.now() - begun);
    }
    for (;;) {
      const page = pages.page([...known.names].sort((a, b) => compare(fromBase64(a), fromBase64(b))));
      const entries = await load(`${noun}s`, { names: page }, attempt);
      // A name without an entry has lost its keys. Forget it, and fill the page with later names.
      const gone = page.filter((name) => !entries.some((each) => each.name === name));
      if (!gone.length) return [!known.isWhole && note(`Only the ${noun}s that your roles let you read are shown.`), entries.length ? draw(entries) : note("There are none.")];
      for (const name of gone) known.names.delete(name);
    }
  };
  const { element, view } = follow(signal, (attempt) =>
    read(latest, attempt).catch((error) => {
      // The user's roles may have changed, so search anew.
      if (isDenied(error)) latest = nothing();
      throw error;
    }),
  );
  return [pages.element, element];
}

function showAll(root, prefix, lengths, signal, go) {
  const typed = h("input", { value: prefix, placeholder: "all keys", spellcheck: "false", "aria-keyshortcuts": "/" });
  const onsubmit = (event) => {
    event.preventDefault();
    go(`#/queues?${new URLSearchParams({ prefix: typed.value })}`);
  };
  const card = (queue) => queueCard(queue, lengths, h("h3", {}, h("a", { href: `#/queues/${toAddress(fromBase64(queue.name))}` }, shown(queue.name))));
  const drawQueues = (queues) => h("div", { class: "cards" }, queues.map(card));
  const drawSchedules = (schedules) => table("Schedules", "schedules", ["Name", "When", "Last run", "Next run"], h("tbody", {}, schedules.map(scheduleRow)));
  sheet(
    root,
    "Queues",
    h("form", { class: "line", onsubmit }, h("label", {}, "Names with the prefix ", typed), button("Show", null, { type: "submit" })),
    listing("queue", CARDS, fromShown(prefix), signal, drawQueues),
    h("h2", {}, "Schedules"),
    listing("schedule", ROWS, fromShown(prefix), signal, drawSchedules),
  );
}

function scheduleRow({ name, expression, zone, last_run: last, running, current_run: current, attempts, next_run: next }) {
  const run = (each) => [since(each.started ?? each.period), ` on ${processOf(each)}`, each.seconds > 0 && `, took ${seconds(each.seconds)}`];
  const upcoming = next ? [time(next), " (", since(next), next < now() && ", overdue", ")"] : "not known";
  return h(
    "tr",
    { "data-key": name },
    h("td", { class: "name" }, shown(name)),
    cell("When", h("code", {}, visible(expression ?? "not known")), zone && ` ${visible(zone)}`),
    h("td", { class: "name", "data-label": "Last run" }, last ? run(last) : "never", last?.error && failure({ message: `${attempts ? `Attempt ${attempts}: ` : ""}${visible(last.error)}` })),
    h("td", { class: "name", "data-label": "Next run" }, running ? ["running", current && [", began ", run(current)]] : upcoming),
  );
}

function showQueue(root, path, lengths, signal) {
  const name = toBase64(path);
  const part = (title, total, listed, content) =>
    h("div", { "data-key": title }, h("h2", {}, title), listed.length ? content : note("There are none."), total > listed.length && note(`These are the first ${count(listed.length)} of ${count(total)}.`));

  const { element } = follow(signal, async (attempt) => {
    const [{ summary, workers, waiting: next, delayed, failed }, allowed] = await Promise.all([load("show", { name }, attempt), permissions()]);
    const writes = ({ key }) => may(allowed, "write", fromBase64(key));
    const jobs = (label, rows, ...more) => table(label, "jobs", ["Job", "Payload", "Attempts used", ...more, ""], h("tbody", {}, rows));
    const cancelling = (job) => writes(job) && button("Cancel …", () => cancel(name, job));
    const delayedRow = (job) => jobRow(job, cancelling(job), cell("Due in", job.due_in_s === null ? "not known" : seconds(job.due_in_s)));
    const worker = (each) => h("div", { "data-key": each.id }, h("p", {}, `${processOf(each)} uses ${count(each.jobs.length)} of ${counted(each.slots, "slot")}`), jobs(`Jobs of ${processOf(each)}`, each.jobs.map((job) => jobRow(job))));
    return [
      !summary.exists && note("This queue has no keys."),
      queueCard(summary, lengths),
      part("Workers", 0, workers, workers.map(worker)),
      part("Waiting jobs", summary.counts.waiting, next, jobs("Waiting jobs", next.map((job) => jobRow(job, cancelling(job))))),
      part("Delayed jobs", summary.counts.delayed, delayed, jobs("Delayed jobs", delayed.map(delayedRow), "Due in")),
      part("Dead letters", summary.counts.failed, failed, [
        failed.length > 1 && failed.every(writes) && actions(button(`Retry these ${failed.length} …`, () => retry(name, failed))),
        failed.map((letter) => letterCard(letter, writes(letter) && button("Retry …", () => retry(name, [letter])))),
      ]),
    ];
  });
  sheet(root, show(path), h("p", {}, h("a", { href: "#/queues" }, "All queues")), element);
}

const titleOf = ({ key, name }) => shown(name ?? key);
const link = (job) => h("a", { href: addressOf(fromBase64(job.key), false) }, titleOf(job));

/** The start of a job's payload, and its size if that is not all. */
function payloadOf({ value, size: whole }) {
  const start = fromBase64(value);
  return [text(toText(start) ?? show(start), "Payload"), whole > start.length && note(`The payload has ${size(whole)}.`)];
}

const jobRow = (job, action, due) =>
  h("tr", { "data-key": job.key }, h("td", { class: "name" }, link(job)), h("td", { class: "content" }, preview(fromBase64(job.value))), cell("Attempts used", count(job.attempts)), due, h("td", {}, action));

const letterCard = (letter, action) =>
  h(
    "section",
    { class: "card letter", "aria-label": titleOf(letter), "data-key": letter.key },
    h("div", { class: "line" }, h("h3", {}, link(letter)), action),
    h("p", { class: "failure" }, visible(letter.error ?? "No error is recorded."), letter.host && h("span", { class: "badge" }, processOf(letter))),
    payloadOf(letter),
    letter.traceback && text(letter.traceback.trimEnd(), "Traceback"),
  );

function cancel(name, job) {
  const write = async () => {
    const wasWaiting = await ask("cancel", { name, key: job.key });
    return wasWaiting ? { done: "The job is cancelled." } : { content: paragraphs("The job was no longer waiting, so it may have run, or be running now. It will not run again.") };
  };
  return act(`Cancel ${titleOf(job)}?`, { content: [paragraphs("This deletes the job with this payload:"), payloadOf(job)], harmless: "Keep it", action: "Cancel the job", kind: "danger", write }, { wide: true });
}

function retry(name, letters) {
  const [left, unsent] = [[], [...letters]];
  const write = async ({ signal, say }) => {
    for (; unsent.length && !signal.aborted; unsent.shift()) {
      say(`${count(unsent.length)} left`);
      if (!(await ask("retry", { name, key: unsent[0].key }))) left.push(fromBase64(unsent[0].key));
    }
    const done = `${counted(letters.length - left.length - unsent.length, "job")} put back.`;
    return left.length ? { content: [paragraphs(done), names("Left out, because they are gone, or a newer job has their name:", left)] } : { done };
  };
  const content = [paragraphs("Each becomes a new job behind the waiting ones, with all its attempts."), letters.map((each) => [h("h3", {}, titleOf(each)), payloadOf(each)])];
  return act(`Retry ${counted(letters.length, "dead letter")}?`, { content, action: `Retry ${counted(letters.length, "job")}`, write }, { wide: true });
}

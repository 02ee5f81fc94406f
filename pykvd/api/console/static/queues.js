// The page of all queues and schedules. jobs.js has that of one queue.

import { isDenied, unless } from "./api.js";
import { compare, fromBase64, fromShown, prefixRange, startsWith, toAddress, toBase64, visible } from "./bytes.js";
import { button, cell, failure, h, note, sheet, since, table } from "./dom.js";
import { now, seconds, time } from "./format.js";
import { signals } from "./freshness.js";
import { showQueue } from "./jobs.js";
import { pager } from "./list.js";
import { may, permissions, readable } from "./permissions.js";
import { ask, follow, load, processOf, queueCard, shown, troubles } from "./queue-card.js";

/** Even a search for new keys grows with the store, so the page waits this many times its duration before the next. */
const SEARCH_PAUSE = 20;
const CARDS = 24;
const ROWS = 50;
/** The most queues that are all read to sort them. */
const RANKED = 200;

export function mount(root, mounted, route, go) {
  const nextSignal = signals(mounted);
  const lengths = new Map();
  const update = ({ path, query }) => (path.length ? showQueue(root, path, lengths, nextSignal()) : showAll(root, query.prefix ?? "", lengths, nextSignal(), go));
  update(route);
  return update;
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

const byName = (names) => [...names].sort((a, b) => compare(fromBase64(a), fromBase64(b)));

/** Put the queues in trouble first, and of those the longest; null if there are too many to read them all. */
async function troubledFirst(names, signal) {
  if (names.length > RANKED) return null;
  const backlog = ({ counts }) => counts.waiting + counts.failed;
  const troubled = (await load("queues", { names }, signal)).filter((each) => troubles(each).length > 0);
  return [...new Set([...troubled.sort((a, b) => backlog(b) - backlog(a)).map(({ name }) => name), ...names])];
}

/**
 * The elements of a list of queues or schedules, of which `draw` gets `size` at a time. Only those are described.
 * `rank` sorts the first names that are found. Later names go to the end, so that no entry jumps to another page.
 */
function listing(noun, size, prefix, signal, draw, rank = (names) => names) {
  const nothing = () => ({ names: new Set(), revisions: new Map(), nextSearch: 0, isWhole: true });
  let latest = nothing();
  /** The first names in their order; null if they were too many to rank. */
  let order;
  document.addEventListener("interrupted", () => (latest = nothing()), { signal });
  const pages = pager(noun, size, () => view.refresh());
  const read = async (known, attempt) => {
    const begun = performance.now();
    if (begun >= known.nextSearch) {
      const isFirst = !known.revisions.size;
      known.isWhole = await search(noun, prefix, known, attempt);
      known.nextSearch = isFirst ? 0 : begun + SEARCH_PAUSE * (performance.now() - begun);
    }
    if (order === undefined) order = await rank(byName(known.names), attempt);
    const remarks = [!known.isWhole && `Only the ${noun}s that your roles let you read are shown.`, !order && `More than ${RANKED} are sorted by name; enter a prefix to see those in trouble first.`];
    for (;;) {
      const page = pages.page([...new Set([...(order ?? []), ...byName(known.names)])].filter((name) => known.names.has(name)));
      const entries = await load(`${noun}s`, { names: page }, attempt);
      // A name without an entry has lost its keys. Forget it, and fill the page with later names.
      const gone = page.filter((name) => !entries.some((each) => each.name === name));
      if (!gone.length) return [remarks.map((text) => text && note(text)), entries.length ? draw(entries) : note("There are none.")];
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
    listing("queue", CARDS, fromShown(prefix), signal, drawQueues, troubledFirst),
    h("h2", {}, "Schedules"),
    listing("schedule", ROWS, fromShown(prefix), signal, drawSchedules),
  );
}

function scheduleRow({ name, expression, zone, last_run: last, last_success: success, running, current_run: current, attempts, next_run: next }) {
  const moment = (at) => [time(at), " (", since(at), ")"];
  const run = (each) => [moment(each.started ?? each.period), ` on ${processOf(each)}`, each.seconds > 0 && `, took ${seconds(each.seconds)}`];
  // `attempts` includes the one that is running. If that is the first, the last run belongs to an earlier period.
  const failed = current ? attempts - 1 : attempts;
  return h(
    "tr",
    { "data-key": name },
    h("td", { class: "name" }, shown(name)),
    cell("When", h("code", {}, visible(expression ?? "not known")), zone && ` ${visible(zone)}`),
    h(
      "td",
      { class: "name", "data-label": "Last run" },
      last ? run(last) : "never",
      last?.error && [failure({ message: `${failed ? `Attempt ${failed}: ` : ""}${visible(last.error)}` }), note("Last success: ", success ? run(success) : "never")],
    ),
    h(
      "td",
      { class: "name", "data-label": "Next run" },
      next ? [moment(next), !running && next < now() && ", overdue"] : "not known",
      running && note(attempts > 1 ? `Attempt ${attempts} is running` : "Running", current && [" since ", run(current)]),
    ),
  );
}

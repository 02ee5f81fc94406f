// What the pages of all queues and of one queue share: their requests, their refresh, and a queue's card.
// The server runs the code of `pykvctl queue` and `schedule` for them (api/http/queues.py), so they know nothing of the keys.

import { call, isFinal } from "./api.js";
import { fromBase64, show, visible } from "./bytes.js";
import { facts, failure, h, icon, note, replace, waiting } from "./dom.js";
import { count, now, seconds } from "./format.js";
import { View } from "./freshness.js";
import { refill } from "./list.js";
import { plot } from "./plot.js";

const LOOK_MS = 3000;
/** How many points a plot keeps: an hour's. */
const POINTS = 1200;
/** A queue lags if a ready job has waited for this many seconds. */
const LAG_S = 60;

export const ask = (method, body, options) => call(`../ui/queues/${method}`, body, options);
export const load = (method, body, signal) => ask(method, body, { signal, waits: true });
export const shown = (base64) => show(fromBase64(base64));
export const processOf = ({ host, pid }) => `${visible(host)} pid ${pid}`;

/** What is wrong with a queue, in a few words each. */
export const troubles = ({ counts, oldest_ready_s: oldest, workers }) =>
  [counts.failed > 0 && "has dead letters", oldest >= LAG_S && "lags", counts.waiting > 0 && !workers && "has no worker"].filter(Boolean);

/** A queue's counts, and a plot of its length. `lengths` keeps the points of each queue while the page is open. */
export function queueCard(queue, lengths, title) {
  const { name, counts, oldest_ready_s: oldest, workers, note: remark } = queue;
  const wrong = troubles(queue).join(", ");
  const points = [...(lengths.get(name)?.slice(1 - POINTS) ?? []), { at: now(), length: counts.waiting }];
  lengths.set(name, points);
  const drawing = plot("Length", points.map(({ at }) => at), [{ name: "waiting", values: points.map(({ length }) => length) }], { write: count, small: true, whole: true });
  // A new key makes `refill` replace the plot; if patched, it would keep old listeners.
  drawing.dataset.key = performance.now();
  const numbers = { Waiting: counts.waiting, Running: counts.claimed, Delayed: counts.delayed, Failed: counts.failed, Workers: workers };
  const age = ["Oldest ready job", oldest === null ? "–" : seconds(oldest)];
  return h(
    "section",
    { class: `card queue ${wrong && "troubled"}`, "aria-label": shown(name), "data-key": name },
    title,
    h("p", { class: "troubles" }, wrong && [icon("warning"), wrong]),
    facts([...Object.entries(numbers).map(([term, value]) => [term, count(value)]), age]),
    remark && note(remark),
    drawing,
  );
}

/** An element that shows what `draw(signal)` resolves to, again and again; returns it with its view. */
export function follow(signal, draw) {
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

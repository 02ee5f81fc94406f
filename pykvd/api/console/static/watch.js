// Any prefix as a live table.

import { isDenied, pair, range, stream } from "./api.js";
import { prefixRange, show, toAddress, toBase64, typable } from "./bytes.js";
import { button, failure, h, replace, table } from "./dom.js";
import { count, counted, exact, time } from "./format.js";
import { may, permissions, readable, readableBelow } from "./permissions.js";
import { addressOf } from "./route.js";
import { preview } from "./value.js";

const ROWS = 300;

export function mount(root, route, { go }) {
  let controller = new AbortController();
  let seen = 0;
  let paused = false;
  const held = [];
  const state = h("p", { class: "note", role: "status" });
  const limits = h("p", { class: "note limits" });
  const rows = h("tbody", {});
  const prefix = h("input", { "aria-keyshortcuts": "/", "aria-label": "Prefix", placeholder: "all keys", spellcheck: "false" });
  const pause = button("Pause", () => {
    paused = !paused;
    pause.textContent = paused ? "Resume" : "Pause";
    if (!paused) held.splice(0).forEach(add);
    told();
  });
  const form = h(
    "form",
    {
      class: "line",
      onsubmit: (event) => {
        event.preventDefault();
        go(`#/watch/${toAddress(typable(route.path).read(prefix.value))}`);
      },
    },
    h("label", {}, "Keys with the prefix ", prefix),
    button("Watch", undefined, { type: "submit", kind: "primary" }),
    pause,
    button("Clear", () => rows.replaceChildren()),
  );
  replace(
    root,
    h(
      "div",
      { class: "sheet" },
      h("h1", {}, "Watch"),
      form,
      limits,
      state,
      table("Changes", "changes", ["Time", "Change", "Key", "Value", "Revision"], rows),
    ),
  );

  const told = () => {
    const late = held.length ? `, ${count(held.length)} of them since the pause` : "";
    state.textContent = seen ? `${counted(seen, "change")} seen${late}` : "Waiting for changes …";
  };

  function add({ type, kv, at }) {
    const kind = type === "DELETE" ? "deleted" : kv.version === 1 ? "created" : "written";
    rows.prepend(
      h(
        "tr",
        { class: kind },
        h("td", { title: time(at) }, exact(at)),
        h("td", {}, kind),
        h("td", { class: "name" }, h("a", { href: addressOf(kv.key, false, type === "DELETE" ? { tab: "history" } : {}) }, show(kv.key))),
        h("td", { class: "content" }, preview(kv.value)),
        h("td", { "data-label": "Revision" }, kv.modified),
      ),
    );
    while (rows.childElementCount > ROWS) rows.lastChild.remove();
  }

  /** The ranges of the prefix that the user may watch; says so if that is not all of it. */
  async function permitted(signal) {
    // A watch does not ask for a login; a read does.
    await range({ key: "AA==", count_only: true, serializable: true }, { signal }).catch((error) => isDenied(error) || Promise.reject(error));
    const allowed = await permissions();
    signal.throwIfAborted();
    const ranges = readableBelow(allowed, route.path);
    const links = readable(allowed).map(({ path }) => h("a", { href: `#/watch/${toAddress(path)}` }, show(path)));
    const text = ranges.length ? "Only the keys that your roles let you read are shown." : "Your roles do not let you read these keys.";
    replace(limits, !may(allowed, "read", ...prefixRange(route.path)) && [text, links.length > 0 && [" You can watch:", links]]);
    return ranges.map(([key, end]) => ({ key: toBase64(key), range_end: toBase64(end), start_revision: 0 }));
  }

  /** Follow the ranges until the stream ends. Each keeps the revision from which it resumes. */
  function watch(ranges, signal) {
    const watchers = new Map();
    const receive = (message) => {
      const id = message.watch_id ?? "0";
      if (message.created && !message.canceled) {
        watchers.set(id, ranges[watchers.size]);
        watchers.get(id).start_revision ||= Number(message.header.revision) + 1;
      }
      if (message.canceled) {
        const compacted = Number(message.compact_revision ?? 0);
        if (!compacted) throw new Error(message.cancel_reason);
        for (const each of ranges) each.start_revision = Math.max(each.start_revision, compacted);
        throw new Error("Changes were missed: their history is compacted.");
      }
      for (const event of message.events ?? []) {
        const change = { type: event.type ?? "PUT", kv: pair(event.kv), at: Date.now() };
        watchers.get(id).start_revision = change.kv.modified + 1;
        seen += 1;
        if (!paused) add(change);
        else if (held.push(change) > ROWS) held.shift();
      }
      if (watchers.size === ranges.length) told();
    };
    return stream("watch", ranges.map((each) => ({ create_request: each })), receive, signal);
  }

  async function follow({ signal }) {
    const fail = (error) => signal.aborted || replace(state, failure(error));
    const ranges = await permitted(signal).catch((error) => void fail(error));
    while (ranges?.length && !signal.aborted) {
      const attempt = new AbortController();
      await watch(ranges, AbortSignal.any([signal, attempt.signal])).catch(fail);
      attempt.abort();
      await new Promise((resolve) => setTimeout(resolve, 2000));
    }
  }

  function update(next) {
    controller.abort();
    controller = new AbortController();
    route = next;
    prefix.value = typable(route.path).text;
    seen = 0;
    rows.replaceChildren();
    replace(state);
    follow(controller);
  }

  const again = () => update(route);
  document.addEventListener("session", again);
  update(route);
  return {
    update,
    stop() {
      document.removeEventListener("session", again);
      controller.abort();
    },
  };
}

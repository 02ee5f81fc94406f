// Any prefix as a live table.

import { below, pair, stream } from "./api.js";
import { fromText, show, toText } from "./bytes.js";
import { button, failure, h, replace } from "./dom.js";
import { count, counted, exact, time } from "./format.js";
import { addressOf } from "./route.js";

const ROWS = 300;
const PREVIEW = 200;

function preview(bytes) {
  const text = toText(bytes.subarray(0, PREVIEW)) ?? show(bytes.subarray(0, PREVIEW));
  return bytes.length > PREVIEW ? `${text} …` : text;
}

export function mount(root, route, { go }) {
  let controller = new AbortController();
  let seen = 0;
  let paused = false;
  const held = [];
  const state = h("p", { class: "note", role: "status" });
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
        go(`#/watch/${addressOf(fromText(prefix.value), true).slice("#/keys/".length)}`);
      },
    },
    h("label", {}, "Keys that begin with ", prefix),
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
      state,
      h(
        "div",
        { class: "scroll", tabindex: 0, role: "region", "aria-label": "Changes" },
        h("table", { class: "events changes" }, h("thead", {}, h("tr", {}, ["Time", "Change", "Key", "Value", "Revision"].map((name) => h("th", {}, name)))), rows),
      ),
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
        h("td", {}, h("a", { href: addressOf(kv.key, false, type === "DELETE" ? { tab: "history" } : {}) }, show(kv.key))),
        h("td", {}, preview(kv.value)),
        h("td", {}, kv.modified),
      ),
    );
    while (rows.childElementCount > ROWS) rows.lastChild.remove();
  }

  async function follow() {
    const { signal } = controller;
    let from = 0;
    while (!signal.aborted) {
      try {
        await stream(
          "watch",
          [{ create_request: { ...below(route.path), start_revision: from } }],
          (message) => {
            if (message.created && !message.canceled) {
              // After an interruption resume from this revision, even if no event has arrived.
              from ||= Number(message.header.revision) + 1;
              told();
            }
            if (message.canceled) {
              from = Number(message.compact_revision ?? 0);
              throw new Error(from ? "Changes were missed: their history is compacted." : message.cancel_reason);
            }
            for (const event of message.events ?? []) {
              const change = { type: event.type ?? "PUT", kv: pair(event.kv), at: Date.now() };
              from = change.kv.modified + 1;
              seen += 1;
              if (!paused) add(change);
              else if (held.push(change) > ROWS) held.shift();
            }
            if (message.events) told();
          },
          signal,
        );
      } catch (error) {
        if (!signal.aborted) replace(state, failure(error));
      }
      await new Promise((resolve) => setTimeout(resolve, 2000));
    }
  }

  function update(next) {
    controller.abort();
    controller = new AbortController();
    route = next;
    prefix.value = toText(route.path) ?? show(route.path);
    seen = 0;
    rows.replaceChildren();
    follow();
  }

  update(route);
  return { update, stop: () => controller.abort() };
}

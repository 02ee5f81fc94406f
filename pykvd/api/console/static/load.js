// Who causes the load: clients, users or prefixes over all members, and the last slow requests.

import { call, isDenied } from "./api.js";
import { failure, h, replace, since, table } from "./dom.js";
import { count, seconds, size } from "./format.js";
import { View } from "./freshness.js";

/** The server answers after it has sampled for this long. */
const SAMPLE_S = 2;
const GROUPS = { CLIENT: "Client", USER: "User", PREFIX: "Prefix" };
const percent = new Intl.NumberFormat(undefined, { style: "percent", maximumFractionDigits: 1 });

/** Keys and names with their control and direction characters spelled out. */
const visible = (text = "") => text.replace(/[\p{Cc}\p{Cf}]/gu, (each) => `\\u{${each.codePointAt(0).toString(16)}}`);

const cell = (label, ...content) => h("td", { "data-label": label }, content);

const usageRow = (row) =>
  h(
    "tr",
    {},
    h("td", { class: "content" }, h("code", {}, visible(row.name))),
    cell("Requests/s", count(Math.round(Number(row.requests ?? 0) / SAMPLE_S))),
    cell("Bytes/s", size(Number(row.bytes ?? 0) / SAMPLE_S)),
    cell("Time", percent.format(Number(row.time_us ?? 0) / 1e6 / SAMPLE_S)),
    cell("Watches", count(Number(row.watches ?? 0))),
    cell("Members", visible(row.members.join(", "))),
  );

const slowRow = (each) =>
  h(
    "tr",
    {},
    h("td", {}, since(Number(each.time_ns) / 1e6)),
    cell("Duration", seconds(Number(each.took_us ?? 0) / 1e6)),
    cell("Member", visible(each.member)),
    cell("Client", h("code", {}, visible(each.address))),
    cell("User", visible(each.user)),
    cell("Method", each.method, each.status !== "OK" && h("span", { class: "badge" }, each.status)),
    cell("Size", size(Number(each.request_bytes ?? 0) + Number(each.response_bytes ?? 0))),
    h("td", { class: "content" }, h("code", {}, visible(each.request))),
  );

export function mount(root) {
  let controller = new AbortController();
  const state = h("div", {});
  const usage = h("div", {});
  const slow = h("div", {});
  const choice = h("select", {}, Object.entries(GROUPS).map(([value, title]) => h("option", { value }, title)));
  choice.addEventListener("change", restart);
  replace(
    root,
    h(
      "div",
      { class: "sheet" },
      h("h1", {}, "Load"),
      state,
      h("h2", {}, "Busiest now"),
      h("p", { class: "note" }, "Sampled on all members while this page is open. A time of 100% equals one fully busy member."),
      h("p", {}, h("label", {}, "By ", choice)),
      usage,
      h("h2", {}, "Slow requests"),
      slow,
    ),
  );

  async function showSlow(signal) {
    const { requests = [] } = await call("overview/slow", { limit: 50 }, { signal });
    const columns = ["When", "Duration", "Member", "Client", "User", "Method", "Size", "Request"];
    const rows = h("tbody", {}, requests.toReversed().map(slowRow));
    replace(slow, requests.length ? table("Slow requests", "slow", columns, rows) : h("p", { class: "note" }, "There are none."));
  }

  async function showUsage(signal) {
    const by = choice.value;
    const { rows = [], silent = [] } = await call("overview/top", { by, milliseconds: SAMPLE_S * 1000 }, { signal });
    const columns = [GROUPS[by], "Requests/s", "Bytes/s", "Time", "Watches", "Members"];
    replace(
      usage,
      rows.length ? table("Busiest now", "usage", columns, h("tbody", {}, rows.map(usageRow))) : h("p", { class: "note" }, "No requests and no watches."),
      silent.length > 0 && h("p", { class: "note" }, `No response from ${visible(silent.join(", "))}.`),
    );
  }

  async function read(signal) {
    await showSlow(signal);
    replace(state);
    await showUsage(signal);
  }

  function fail(error) {
    replace(state, isDenied(error) ? h("p", { class: "note limits" }, "Only users with the root role can see the load.") : failure(error));
    replace(usage);
    replace(slow);
    // Each refusal is a line in the audit log, so ask again only after another login.
    if (isDenied(error)) controller.abort();
  }

  function restart() {
    controller.abort();
    controller = new AbortController();
    replace(usage, h("p", { class: "note" }, "Sampling …"));
    new View({ signal: controller.signal, read, fail, everyMs: 0 }).refresh();
  }

  document.addEventListener("session", restart);
  restart();
  return {
    update() {},
    stop() {
      controller.abort();
      document.removeEventListener("session", restart);
    },
  };
}

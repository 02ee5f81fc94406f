// Who causes the load: clients, users or prefixes over all members, and the last slow requests.

import { call, isDenied } from "./api.js";
import { cell, failure, h, note, replace, sheet, since, table } from "./dom.js";
import { count, fromNanos, seconds, size } from "./format.js";
import { signals, View } from "./freshness.js";
import { pager, refill } from "./list.js";

/** The server answers after it has sampled for this long. */
const SAMPLE_S = 2;
/** The most rows that the server reports. */
const MOST = 1000;
const ROWS = 20;
const SLOW = 50;
const GROUPS = { CLIENT: "Client host", CONNECTION: "Connection", USER: "User", PREFIX: "Prefix" };
const percent = new Intl.NumberFormat(undefined, { style: "percent", maximumFractionDigits: 1 });

/** Spell out control and direction characters. The server has escaped the other bytes of keys. */
const visible = (text = "") => text.replace(/[\p{Cc}\p{Cf}]/gu, (each) => `\\u{${each.codePointAt(0).toString(16)}}`);

function sum(name, rows) {
  const total = (field) => [field, rows.reduce((all, row) => all + Number(row[field] ?? 0), 0)];
  return { name, ...Object.fromEntries(["requests", "bytes", "time_us", "watches"].map(total)), members: [...new Set(rows.flatMap((row) => row.members))] };
}

/** Add up the connections of each host: a client that connects for each request has a small share in many rows. */
const byHost = (rows) => [...Map.groupBy(rows, ({ name }) => name.replace(/:\d+$/, ""))].map(([host, own]) => sum(host, own)).sort((a, b) => b.time_us - a.time_us);

const usageRow = (row) =>
  h(
    "tr",
    { "data-key": row.name },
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
    { "data-key": each.time_ns },
    h("td", {}, since(fromNanos(each.time_ns))),
    cell("Duration", seconds(Number(each.took_us ?? 0) / 1e6)),
    cell("Member", visible(each.member)),
    cell("Client", h("code", {}, visible(each.address))),
    cell("User", visible(each.user)),
    cell("Method", each.method),
    cell("Status", each.status),
    cell("Size", size(Number(each.request_bytes ?? 0) + Number(each.response_bytes ?? 0))),
    h("td", { class: "content" }, h("code", {}, visible(each.request))),
  );

export function mount(root, mounted, route, go) {
  const nextSignal = signals(mounted);
  const state = h("div");
  const usage = h("div");
  const slow = h("div");
  let sample = null;
  const pages = pager("row", ROWS, () => drawUsage());
  const choice = h("select", { onchange: () => go(`#/load?by=${choice.value.toLowerCase()}`) }, Object.entries(GROUPS).map(([value, title]) => h("option", { value }, title)));
  const explanation = note("Sampled on all members while this page is open. A time of 100% equals one fully busy member.");
  sheet(root, "Load", state, h("h2", {}, "Busiest now"), explanation, h("p", {}, h("label", {}, "By ", choice)), usage, pages.element, h("h2", {}, "Slow requests"), slow);

  async function showSlow(signal) {
    const { requests = [] } = await call("overview/slow", { limit: SLOW }, { signal });
    const columns = ["When", "Duration", "Member", "Client", "User", "Method", "Status", "Size", "Request"];
    const rows = h("tbody", {}, requests.toReversed().map(slowRow));
    const remark = requests.length ? requests.length === SLOW && `Only the last ${SLOW} are shown; the members' logs have the others.` : "There are none.";
    refill(slow, requests.length > 0 && table("Slow requests", "slow", columns, rows), remark && note(remark));
  }

  function drawUsage() {
    const { rows = [], silent = [] } = sample;
    const columns = [GROUPS[choice.value], "Requests/s", "Bytes/s", "Time", "Watches", "Members"];
    const shown = pages.page(choice.value === "CLIENT" ? byHost(rows) : rows);
    const parts = [h("tbody", {}, shown.map(usageRow)), h("tfoot", {}, usageRow(sum("Total", rows)))];
    refill(
      usage,
      rows.length ? table("Busiest now", "usage", columns, parts) : note("No requests and no watches."),
      rows.length === MOST && note(`Only the ${count(MOST)} busiest connections, users or prefixes are counted, so the total is too low.`),
      silent.length > 0 && note(`No response from ${visible(silent.join(", "))}.`),
    );
  }

  async function read(signal) {
    await showSlow(signal);
    replace(state);
    const by = choice.value === "CONNECTION" ? "CLIENT" : choice.value;
    sample = await call("overview/top", { by, milliseconds: SAMPLE_S * 1000, limit: MOST }, { signal });
    drawUsage();
  }

  function fail(error) {
    replace(state, isDenied(error) ? h("p", { class: "note limits" }, "Only users with the root role can see the load.") : failure(error));
    replace(usage);
    replace(slow);
    pages.page([]);
    // Each refusal is a line in the audit log, so ask again only when the rights have changed.
    if (isDenied(error)) nextSignal();
  }

  function update({ query }) {
    const by = query.by?.toUpperCase();
    choice.value = Object.hasOwn(GROUPS, by) ? by : "CLIENT";
    replace(usage, note("Sampling …"));
    pages.page([]);
    new View({ signal: nextSignal(), read, fail, everyMs: 0 }).refresh();
  }

  update(route);
  return update;
}

// The cluster page: members and their health, the last hour's statistics, and maintenance.

import { call, isFinal, isLacking, QUICK_TIMEOUT_MS, session, unless } from "./api.js";
import { actions, button, facts, failure, h, icon, note, once, replace, sheet } from "./dom.js";
import { count, fromNanos, hex, hour, seconds, size, time } from "./format.js";
import { View } from "./freshness.js";
import { refill } from "./list.js";
import * as maintenance from "./maintenance.js";
import { advice, consoleOf, farewell, members } from "./members.js";
import { lastPermissions, permissions } from "./permissions.js";
import { plot } from "./plot.js";
import { drawQuotas } from "./quotas.js";

const LOOK_MS = 3000;
const PLOT_MS = 10000;
const LINES = 100;

export function mount(root, signal) {
  const summary = note("…");
  const alarms = h("div");
  const table = h("div", { class: "cards" });
  const quotas = h("div");
  const plots = h("div", { class: "plots" });
  const scope = note();
  const log = h("ul", { class: "links log" });
  const tools = actions();
  let drawn = 0;
  /** The members as they were seen last, and the ID of this page's member once that is removed. */
  let [seen, removed] = [null, null];
  sheet(root, "Cluster", summary, alarms, h("h2", {}, "Members"), table, tools, h("h2", {}, "Quotas"), quotas, h("h2", {}, "The last hour"), scope, plots, h("h2", {}, "Cluster events"), log);

  const view = new View({ signal, read, fail, everyMs: LOOK_MS, afterWrites: true });
  const readQuotas = once((admin) => drawQuotas(quotas, admin, signal));
  document.addEventListener("interrupted", () => (drawn = 0), { signal });

  async function read(attempt) {
    const found = await members(attempt);
    const own = found.members.find(({ member }) => member.ID === found.header.member_id);
    if (!own || own.member.ID === removed) return showRemoval(found.header.member_id, seen ?? found.members);
    seen = found.members;
    // Rights and quotas can be read only with a quorum, and the page must show without one.
    const isLed = Boolean(own.status?.leader);
    const { root: admin } = isLed ? await permissions({ waits: false, signal: AbortSignal.timeout(QUICK_TIMEOUT_MS) }).catch(lastPermissions) : lastPermissions();
    if (own.member.ID === removed) return;
    draw(found, admin);
    if (isLed) readQuotas(admin);
    await listen(attempt);
    if (Date.now() - drawn >= PLOT_MS) {
      await recent(attempt);
      drawn = Date.now();
    }
  }

  function empty() {
    for (const part of [summary, table, tools, quotas, scope, plots, log]) replace(part);
  }

  function fail(error) {
    replace(alarms, failure(error));
    if (isFinal(error)) empty();
  }

  function showRemoval(id, all) {
    removed = id;
    empty();
    refill(alarms, farewell(all.filter(({ member }) => member.ID !== id)));
  }

  function draw(found, admin) {
    const all = found.members;
    const here = found.header.member_id;
    const known = all.map(({ status }) => status).filter(Boolean);
    const leader = known.map((status) => status.leader).find((id) => id && id !== "0");
    const name = (id) => all.find(({ member }) => member.ID === id)?.member.name || hex(id);
    const furthest = Math.max(0, ...known.map((status) => Number(status.raftIndex)));
    refill(summary, `Cluster ID ${hex(found.header.cluster_id)} · ${leader ? `leader: ${name(leader)}` : "no leader, so nothing can be written"}`);
    refill(scope, `The plots cover only ${name(here)}, the member that serves this page.`);
    refill(alarms, advice(found, admin));
    // A removed member may stop before the page has asked it again.
    const remove = async (member) => (await maintenance.remove(member, member.ID === here)) && member.ID === here && showRemoval(here, all);
    refill(table, all.map((each) => card(each, { all, here, leader, furthest, admin, remove, whole: found.whole })));
    refill(
      tools,
      button("Add a member …", maintenance.add, { symbol: "plus", disabled: !admin }),
      button("Compact …", maintenance.compact, { disabled: !admin }),
      button("Defragment …", () => maintenance.defragment({ ID: here, name: name(here) }), { disabled: !admin }),
      button("Take a snapshot …", maintenance.snapshot, { disabled: !admin }),
      !admin && h("span", { class: "note" }, `These need the role root, which ${session.user} does not have.`),
    );
  }

  /** The lines of all members' logs about elections and each other, the newest first. */
  async function listen(attempt) {
    const reply = await call("overview/log", { limit: LINES }, { signal: attempt }).catch(unless(isLacking));
    if (!reply) return replace(log, h("li", { class: "note" }, "Only pykvd provides the logs of its members."));
    const lines = (reply.lines ?? []).toReversed().map((each) => ({ ...each, time: fromNanos(each.time_ns) }));
    refill(
      log,
      (reply.silent ?? []).map((name) => h("li", { class: "note" }, `${name} is not responding`)),
      lines.map((each) => h("li", { "data-key": each.time_ns }, h("time", { title: time(each.time) }, hour(each.time)), h("span", {}, h("strong", {}, each.name), ` ${each.text}`))),
      lines.length === LINES && h("li", { class: "note" }, `Only the last ${LINES} are shown; the members' logs have the others.`),
    );
  }

  async function recent(attempt) {
    const reply = await call("overview/recent", {}, { signal: attempt }).catch(unless(isLacking));
    if (!reply) return replace(plots, note("This server keeps no metrics of the last hour; pykvd does. See its /metrics."));
    const samples = (reply.samples ?? []).slice(1);
    const elections = (reply.elections ?? []).map((each) => ({
      time: fromNanos(each.time_ns),
      text: each.leader ? `${each.name || hex(each.leader)} was elected in term ${each.term}` : `the leader was lost in term ${each.term ?? 0}`,
    }));
    if (samples.length < 2) return replace(plots, note("The metrics begin half a minute after the member starts."));
    const moments = samples.map((each) => fromNanos(each.time_ns));
    const step = Number(reply.step_seconds);
    const of = (kind, field, scale) => samples.map((each) => Number(each[kind]?.[field] ?? 0) * scale);
    // An interval without requests has no latency.
    const durations = (kind) => {
      const [median, slowest] = [of(kind, "median_us", 1e-6), of(kind, "slowest_us", 1e-6)];
      const there = (values) => values.map((value, at) => (Number(samples[at][kind]?.requests ?? 0) ? value : null));
      return [{ name: "p50", values: there(median) }, { name: "p99", values: there(slowest) }];
    };
    const wait = { write: (value) => (value ? seconds(value) : "0"), marks: elections };
    replace(
      plots,
      plot("Requests per second", moments, [{ name: "reads", values: of("reads", "requests", 1 / step) }, { name: "writes", values: of("writes", "requests", 1 / step) }], {
        write: (value) => count(value < 10 ? Math.round(value * 10) / 10 : Math.round(value)),
        marks: elections,
      }),
      plot("Write latency", moments, durations("writes"), wait),
      plot("Read latency", moments, durations("reads"), wait),
      plot("Database size", moments, [{ name: "file", values: samples.map((each) => Number(each.db_size ?? 0)) }], { write: size }),
    );
  }

  view.refresh();
}

/** The agreed feature level, and the one that the member could apply if that is higher. */
function featureLevel({ level, highest_level: highest, holds_level: holds }) {
  return `${level}${highest > level ? ` of ${highest}` : ""}${holds ? ", held" : ""}`;
}

function card({ member, status, version, build, error, ...more }, { all, here, leader, furthest, admin, remove, whole }) {
  const leads = member.ID === leader;
  const role = leads ? "leader" : member.isLearner ? "learner (non-voting)" : "follower";
  // Followers of a real etcd do not forward this request to the leader.
  const deaf = !whole && leader !== here;
  const lag = status ? Math.max(0, furthest - Number(status.raftAppliedIndex)) : 0;
  // A member gets its name when it first starts.
  const isAwaited = !status && !member.name;
  const down = whole && !status && !isAwaited;
  const quota = Number(status?.dbSizeQuota ?? 0);
  const used = Number(status?.dbSize ?? 0);
  const name = maintenance.nameOf(member);
  return h(
    "section",
    { class: `card ${down ? "down" : ""}`, "data-key": member.ID, "aria-label": name },
    h("h3", {}, name, member.ID === here && h("span", { class: "badge" }, "serves this page")),
    down ? h("p", { class: "state" }, icon("warning"), "Down: not responding") : h("p", { class: leads ? "role leads" : "role" }, role),
    status
      ? [
          facts([
            ["Version", version ? `pykvd ${version}${build ? `, ${build}` : ""}` : status.version],
            more.level && ["Feature level", featureLevel(more)],
            ["Lag", `${count(lag)} ${lag === 1 ? "entry" : "entries"}`],
            ["Database size", quota ? `${size(used)} of ${size(quota)}` : size(used)],
            ["Free in file", size(Math.max(0, used - Number(status.dbSizeInUse ?? 0)))],
          ]),
          quota > 0 && h("meter", { min: 0, max: quota, high: quota * 0.8, value: used, "aria-label": "Quota usage" }),
        ]
      : note(isAwaited ? "Not started yet, so it is not responding." : whole ? error : "Only pykvd reports the state of the other members."),
    note((member.peerURLs ?? []).join(", ")),
    isAwaited && maintenance.startCommand(member, all.map((each) => each.member)),
    actions(
      member.ID !== here && consoleOf(more),
      admin && member.isLearner && button("Promote …", () => maintenance.promote(member)),
      admin && leader && !member.isLearner && !leads && (status || !whole) && button("Make leader …", () => maintenance.lead(member), deaf && { disabled: true, title: "In etcd only the leader can transfer leadership: open its console" }),
      admin && button("Remove …", () => remove(member)),
    ),
  );
}

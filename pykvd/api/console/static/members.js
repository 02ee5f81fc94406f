// The members of the cluster with their status, and the boxes that explain their alarms.

import { call, isLacking, unless } from "./api.js";
import { button, h } from "./dom.js";
import { hex, size } from "./format.js";
import { compact, nameOf } from "./maintenance.js";

/** A file with this share of its quota would soon raise the alarm again. */
const NEARLY_FULL = 0.9;

/** A member lifts its alarm NOSPACE when its file is below this share of the quota (`SHORT` in common/etcd/quota.py). */
const SHORT = 0.8;

const byName = (a, b) => (a.member.name ?? "").localeCompare(b.member.name ?? "", "en", { numeric: true });

/** The status of each member; with a real etcd, only that of the member that answers. */
export async function members(signal) {
  const reply = await call("overview/members", {}, { signal }).catch(unless(isLacking));
  if (reply) return { ...reply, members: reply.members.sort(byName), whole: true };
  const [list, status] = await Promise.all(["cluster/member/list", "maintenance/status"].map((path) => call(path, {}, { signal })));
  const found = list.members.map((member) => ({ member, status: member.ID === status.header.member_id ? status : null }));
  return { header: status.header, members: found.sort(byName), whole: false };
}

/** A link to the console of a member, if it serves one. */
export const consoleOf = ({ console_url: url = "" }) => /^https?:/.test(url) && h("a", { href: `${url}#/cluster` }, "Open its console");

const sizesOf = (status) => [status?.dbSizeQuota, status?.dbSize, status?.dbSizeInUse].map(Number);

/** Whether a member is at its quota, or near it with space that a defragmentation would free. */
function isFull({ status }) {
  const [quota, file, used] = sizesOf(status);
  return file >= quota || (file >= NEARLY_FULL * quota && used < NEARLY_FULL * file);
}

const box = (title, ...content) => h("div", { class: "alarm", role: "alert" }, h("h2", {}, title), content);

/** How much a full member must free; nothing if it does not tell its quota. */
function shortage({ member, status }) {
  const [quota, file, used] = sizesOf(status);
  if (!(quota > 0)) return null;
  const limit = SHORT * quota;
  const state = `The file of ${nameOf(member)} has ${size(file)}, of a quota of ${size(quota)}.`;
  // One large write can raise the alarm while the file is small.
  if (file < limit) return h("li", {}, `${state} It has room; pykvctl alarm disarm clears the alarm.`);
  const needed = used < limit ? "a defragmentation is enough" : `at least ${size(used - limit)} of keys or history must go`;
  return h("li", {}, `${state} It must get below ${size(limit)}: ${needed}.`);
}

/** Explain the alarms of the members in `found`, and how to clear them. Their status tells of alarms also without a quorum. */
export function advice(found, admin) {
  const raised = (alarm) => found.members.flatMap(({ status }) => status?.errors ?? []).flatMap((text) => text.match(`memberID:(\\d+) +alarm:${alarm}`)?.[1] ?? []);
  const withId = (id) => found.members.find(({ member }) => member.ID === id) ?? { member: { ID: id } };
  const name = (id) => nameOf(withId(id).member);
  const alarmed = [...new Set(raised("NOSPACE"))].map(withId);
  const down = found.whole ? alarmed.filter(({ status }) => !status) : [];
  const full = [...new Set([...alarmed, ...found.members.filter(isFull)])].filter((each) => !down.includes(each)).sort(byName);
  return [
    down.map(({ member }) =>
      box(
        `${nameOf(member)} is down, and its alarm NOSPACE makes the cluster refuse writes`,
        h("p", {}, "Only that member can tell that it has room again, so freeing space does not clear its alarm. Start it, or remove it. If the other members have room, pykvctl alarm disarm lets them take writes now."),
      ),
    ),
    full.length > 0 &&
      box(
        `${new Intl.ListFormat("en").format(full.map(({ member }) => nameOf(member)))} ${full.length > 1 ? "are" : "is"} ${alarmed.length ? "full, and the cluster refuses writes" : "nearly full"}`,
        h("ul", {}, full.map(shortage)),
        h("p", {}, "Compact the history. Members then defragment themselves and clear the alarm. If that frees too little, delete keys and compact again, or raise --quota-backend-bytes. With etcd or --auto-disarm=false, also run pykvctl defrag --cluster and pykvctl alarm disarm."),
        admin && button("Compact …", compact),
      ),
    [...new Set(raised("CORRUPT"))].map((id) =>
      box(`The data of ${name(id)} differ from those of the others`, h("p", {}, "The cluster refuses writes. Find the diverged member with pykvctl endpoint hashkv --cluster, remove it, and add it again with an empty data directory.")),
    ),
  ];
}

/** The box for a page whose member has left the cluster; `others` are as they were seen last. */
export const farewell = (others) =>
  box("This member was removed from the cluster", h("ul", {}, others.map((each) => h("li", {}, `${nameOf(each.member)}: `, consoleOf(each) || `pykvctl ui --endpoints ${each.member.clientURLs ?? "…"}`))));

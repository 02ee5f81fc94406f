// The members of the cluster with their status, and the boxes that explain their alarms.

import { act } from "./act.js";
import { call, isLacking } from "./api.js";
import { button, h } from "./dom.js";
import { hex, size } from "./format.js";
import { compact, defragment, nameOf } from "./maintenance.js";

/** A file with this share of its quota would soon raise the alarm again. */
const NEARLY_FULL = 0.9;

const byName = (a, b) => (a.member.name ?? "").localeCompare(b.member.name ?? "", "en", { numeric: true });

/** The status of each member; with a real etcd, only that of the member that answers. */
export async function members(signal) {
  try {
    const reply = await call("overview/members", {}, { signal });
    return { ...reply, members: reply.members.sort(byName), whole: true };
  } catch (error) {
    if (!isLacking(error)) throw error;
    const [list, status] = await Promise.all([
      call("cluster/member/list", {}, { signal }),
      call("maintenance/status", {}, { signal }),
    ]);
    const found = list.members.map((member) => ({ member, status: member.ID === status.header.member_id ? status : null }));
    return { header: status.header, members: found.sort(byName), whole: false };
  }
}

/** A link to the console of a member, if it has an address for browsers. */
export function consoleOf({ clientURLs = [] }) {
  const url = clientURLs.find((each) => /^https?:/.test(each));
  return url && h("a", { href: `${url}/ui/#/cluster` }, "Open its console");
}

/** Whether a member is at its quota, or near it with space that a defragmentation would free. */
function isFull({ status }) {
  const [quota, file, used] = [status?.dbSizeQuota, status?.dbSize, status?.dbSizeInUse].map(Number);
  return file >= quota || (file >= NEARLY_FULL * quota && used < NEARLY_FULL * file);
}

const namesOf = (names) => `${new Intl.ListFormat("en").format(names)} ${names.length > 1 ? "are" : "is"}`;

/** Clear NOSPACE, unless the next write would raise it again. */
async function disarm({ signal }) {
  const full = (await members(signal)).members.filter(isFull).map(({ member }) => nameOf(member));
  if (full.length) throw new Error(`${namesOf(full)} still full, so writes would fail again. Compact, and defragment each full member first.`);
  const raised = async () => ((await call("maintenance/alarm")).alarms ?? []).filter(({ alarm }) => alarm === "NOSPACE");
  for (const alarm of await raised()) await call("maintenance/alarm", { ...alarm, action: "DEACTIVATE" });
  if ((await raised()).length) throw new Error("The alarm is back. Delete keys and repeat the steps, or raise the quota.");
  return { done: "The alarm is cleared." };
}

/** Explain the `alarms` of the members in `found`, and how to clear them; an `admin` gets a button for each step. */
export function advice(alarms, found, admin) {
  const name = ({ memberID }) => found.members.find(({ member }) => member.ID === memberID)?.member.name || hex(memberID);
  const { NOSPACE = [], CORRUPT = [] } = Object.groupBy(alarms, ({ alarm }) => alarm);
  const box = (title, ...content) => h("div", { class: "alarm", role: "alert" }, h("h2", {}, title), content);
  const here = found.members.find(({ member }) => member.ID === found.header.member_id)?.member;
  const others = found.members.filter((each) => each.member !== here && (isFull(each) || !each.status));
  const other = ({ member, status }) => h("li", { "data-key": member.ID }, `${nameOf(member)}: ${status ? `${size(status.dbSize)}, of which ${size(status.dbSizeInUse)} are in use` : "size unknown"}. `, consoleOf(member));
  return [
    NOSPACE.length > 0 &&
      box(
        `${namesOf(NOSPACE.map(name).sort())} full, and the cluster refuses writes`,
        h("p", {}, "The store has reached the quota (--quota-backend-bytes). Free space by these steps; if much of the file is unused, the last two are enough. Only if they free too little, delete keys and repeat them, or start the members with a higher quota. --auto-compaction-retention keeps history from filling the store again."),
        admin && h("div", { class: "actions" }, button("1. Compact …", compact), here && button(`2. Defragment ${nameOf(here)} …`, () => defragment(here)), button("3. Clear the alarm", () => act("Clear the alarm", { action: "Try again", write: disarm }))),
        others.length > 0 && [h("p", {}, "Step 2 is also needed on these members. Do it in their own consoles, or for all with ", h("code", {}, "pykvctl defrag --cluster"), "."), h("ul", {}, others.map(other))],
      ),
    CORRUPT.map((alarm) =>
      box(`The data of ${name(alarm)} differ from those of the others`, h("p", {}, "The cluster refuses writes. Find the diverged member with pykvctl endpoint hashkv --cluster, remove it, and add it again with an empty data directory.")),
    ),
  ];
}

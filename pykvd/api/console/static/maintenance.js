// Maintenance of a cluster. Each dialog says first what it will do.

import { act, confirm, field, paragraphs } from "./act.js";
import { call, isLacking, isOutOfRange, isPlain, range, serverTime, stream, unless } from "./api.js";
import { fromBase64 } from "./bytes.js";
import { download, h, note, tell } from "./dom.js";
import { hex, now, size } from "./format.js";
import { revisionAt } from "./moment.js";
import { momentOf } from "./past.js";

/** What a compaction can keep: the choice, its age in words, and in seconds. */
const KEPT = [["the last day", "a day", 86400], ["the last hour", "an hour", 3600], ["the last 10 minutes", "10 minutes", 600], ["only the current values", "", 0]];

export const nameOf = (member) => member.name || hex(member.ID);

export const remove = (member, servesPage) =>
  confirm(
    `Remove ${nameOf(member)}?`,
    [
      servesPage && h("strong", {}, "This member serves this page, which then stops working."),
      "The member leaves the cluster permanently and stops. Its data stays on disk, but cannot be used to rejoin.",
      "The cluster refuses if it would lose quorum, and for a few seconds after a member has joined.",
    ],
    `Remove ${nameOf(member)}`,
    () => call("cluster/member/remove", { ID: member.ID }),
    `${nameOf(member)} is removed.`,
  );

export const promote = (member) =>
  confirm(
    `Promote ${nameOf(member)}?`,
    ["The learner becomes a voter: it counts toward the quorum and can be elected leader. It must have caught up first."],
    "Promote",
    () => call("cluster/member/promote", { ID: member.ID }),
    `${nameOf(member)} is now a voter.`,
    "primary",
  );

export function lead(member) {
  const target = { targetID: member.ID };
  // A real etcd has only the second method, which only its leader accepts.
  const transfer = () => call("overview/transfer-leadership", target, { waits: false }).catch((error) => (isLacking(error) ? call("maintenance/transfer-leadership", target) : Promise.reject(error)));
  const texts = ["The current leader steps down. Writes pause briefly, and none is lost."];
  return confirm(`Make ${nameOf(member)} the leader?`, texts, "Transfer leadership", transfer, `${nameOf(member)} is now the leader.`, "primary");
}

/** The command that starts `member`, which was added and has no name yet. `all` are the cluster's members. */
export function startCommand(member, all) {
  const cluster = all.flatMap((each) => (each.peerURLs ?? []).map((url) => `${each.ID === member.ID ? "NAME" : nameOf(each)}=${url}`));
  const peers = member.peerURLs.join(",");
  const command = `pykvd --name NAME --initial-cluster-state existing \\\n  --initial-cluster ${cluster.join(",")} \\\n  --listen-peer-urls ${peers} \\\n  --initial-advertise-peer-urls ${peers}`;
  return [note("To start it, replace NAME, and add its own client address:"), h("pre", { class: "value", tabindex: 0 }, command)];
}

export function add() {
  const url = h("input", { required: true, placeholder: "http://10.0.0.4:2380", pattern: " *(https?|unixs?)://.+", title: "Begin with http:// or https://, as in http://10.0.0.4:2380." });
  const learner = h("input", { type: "checkbox", checked: true });
  const write = async () => {
    const { member, members } = await call("cluster/member/add", { peerURLs: [url.value.trim()], isLearner: learner.checked });
    return { content: [paragraphs("The member is added."), startCommand(member, members)] };
  };
  const content = [
    paragraphs("This registers the new member. Then start it with the flags shown next.", "Adding a voter to a single-member cluster blocks writes until the voter starts. Adding a learner does not."),
    field("Peer URL", url),
    h("label", {}, learner, " As a learner, which does not vote until it is promoted (recommended)"),
  ];
  return act("Add a member", { content, action: "Add", write });
}

/** The revision before which a compaction that keeps `seconds` discards the history; 0 if nothing is that old. */
async function revisionKeeping(seconds, signal) {
  if (!seconds) return (await range({ key: "AA==", count_only: true }, { signal })).revision;
  const { revision = 0, oldest = 0 } = await revisionAt((await serverTime({ signal })) - seconds * 1000, signal).catch(unless(isOutOfRange, {}));
  return revision > Math.max(1, oldest) ? revision : 0;
}

export const compact = () => act("Compact the history", { action: "Try again", read: askWhatToKeep });

/** The form of a compaction. It begins with the longest time to keep that discards anything. */
async function askWhatToKeep({ signal }) {
  const plain = await isPlain();
  const kept = h("select", {}, KEPT.map(([text, , value]) => h("option", { value, disabled: plain && value > 0 }, text)));
  const revisions = await Promise.all(KEPT.map(([, , seconds]) => !(plain && seconds) && revisionKeeping(seconds, signal)));
  kept.selectedIndex = revisions.findIndex(Boolean);
  const review = async ({ signal }) => {
    const [, age, seconds] = KEPT[kept.selectedIndex];
    const revision = await revisionKeeping(seconds, signal);
    if (!revision) throw new Error(`Nothing is older than ${age}. To free space, keep less.`);
    const moment = await momentOf(revision);
    const write = async () => {
      const outcome = await call("kv/compaction", { revision, physical: true }).then(() => "is gone", unless(isOutOfRange, "was compacted already"));
      return { done: `The history before revision ${revision} ${outcome}.` };
    };
    return { content: paragraphs(`This discards the history before revision ${revision}${moment && `, which was written ${moment}`}.`), back: form, action: "Compact", kind: "danger", write };
  };
  const content = [
    paragraphs("Older versions of keys are discarded on all members: they cannot be read, compared or restored any more, nor can keys that were deleted before. Current values are kept."),
    field("Keep ", kept),
    plain && note("etcd does not record times, so you cannot keep a time range."),
  ];
  const form = { content, action: "Review", read: review };
  return form;
}

/** Defragment `member`, which must be the one that serves the page: the request names no member. */
export function defragment(member) {
  const fileSize = async (signal) => {
    const { header, dbSize } = await call("maintenance/status", {}, { signal });
    if (header.member_id !== member.ID) throw new Error("Another member has answered, as behind a load balancer. Run pykvctl defrag --cluster instead.");
    return size(dbSize);
  };
  const write = async ({ signal }) => {
    const before = await fileSize(signal);
    await call("maintenance/defragment");
    return { done: `${nameOf(member)} is defragmented: its file had ${before}, and has ${await fileSize()}.` };
  };
  const content = paragraphs("This rewrites the member's file without its free space, and needs disk space for a second copy. pykvd serves requests meanwhile; etcd blocks them.");
  return act(`Defragment ${nameOf(member)}?`, { content, action: "Defragment", write });
}

/** Where a snapshot goes: a file that the user picks, or else the browser's memory and downloads. */
async function target(name) {
  if (window.showSaveFilePicker) {
    const picked = await window.showSaveFilePicker({ suggestedName: name }).catch(() => Promise.reject(new Error("No file was chosen, so nothing was saved.")));
    const file = await picked.createWritable();
    return { write: (data) => file.write(data), close: () => file.close(), drop: () => file.abort() };
  }
  const parts = [];
  return {
    write: (data) => parts.push(data),
    drop() {},
    close: () => download(name, parts),
  };
}

async function saveSnapshot({ signal, say }) {
  const file = await target(`pykvd-${new Date(now()).toISOString().slice(0, 16).replace(/[-:]/g, "")}.db`);
  // Only a member that is up to date answers a linearizable read.
  const doubt = await call("kv/range", { key: btoa("health"), count_only: true }, { signal: AbortSignal.timeout(2000), waits: false }).then(
    () => "",
    () => " It may be stale: this member could not confirm that it is up to date.",
  );
  let [written, endings] = [0, 0];
  const receive = async ({ blob, remaining_bytes }) => {
    const data = fromBase64(blob);
    await file.write(data);
    written += data.length;
    if (!remaining_bytes) endings += 1;
    say(`${size(written)} written`);
  };
  try {
    await stream("maintenance/snapshot", [{}], receive, signal);
    signal.throwIfAborted();
    // Two messages say that no bytes remain: the last part of the file, and its checksum.
    if (endings < 2) throw new Error(`The response ended early, after ${size(written)}.`);
    await file.close();
  } catch (error) {
    await file.drop();
    if (signal.aborted) tell("Stopped; no snapshot was saved.");
    throw signal.aborted ? error : new Error(`${error.message} No snapshot was saved.`);
  }
  return { done: `The snapshot's size is ${size(written)}.${doubt}` };
}

export function snapshot() {
  const content = paragraphs(
    "All keys with their history, leases, users and roles of this member are written to a file. The server keeps serving meanwhile.",
    "pykvctl snapshot restore creates a new cluster from it.",
  );
  return act("Take a snapshot", { content, action: "Save to a file", read: saveSnapshot });
}

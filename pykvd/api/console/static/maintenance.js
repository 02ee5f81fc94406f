// Maintenance of a cluster. Each dialog says first what it will do.

import { call, isLacking, isPlain, stream } from "./api.js";
import { fromBase64 } from "./bytes.js";
import { button, dialog, download, failure, h, replace, tell } from "./dom.js";
import { hex, size } from "./format.js";
import { revisionAt } from "./past.js";

const nameOf = (member) => member.name || hex(member.ID);

/** Ask for confirmation, run the action, and show the result. `act` gets the dialog's progress element. */
export async function confirm(title, texts, action, act, { kind = "primary", fields = [], done, again = () => {} } = {}) {
  const acted = await dialog(title, (close) => {
    const told = h("div", { role: "status" });
    const go = button(
      action,
      async () => {
        go.disabled = true;
        try {
          const text = await act(told);
          close(typeof text === "string" ? text : (done ?? "Done."));
        } catch (error) {
          replace(told, failure(error));
          go.disabled = false;
        }
      },
      { kind, autofocus: !fields.length },
    );
    return h("div", {}, texts.map((text) => h("p", {}, text)), fields, told, h("footer", {}, button("Cancel", () => close()), go));
  });
  if (acted) {
    tell(acted);
    again();
  }
}

export const remove = (member, again) =>
  confirm(
    `Remove ${nameOf(member)}?`,
    [
      "The member leaves the cluster permanently and stops. Its data stays on disk, but cannot be used to rejoin.",
      "The cluster refuses if it would lose quorum, and for a few seconds after a member has joined.",
    ],
    `Remove ${nameOf(member)}`,
    () => call("cluster/member/remove", { ID: member.ID }),
    { kind: "danger", done: `${nameOf(member)} is removed.`, again },
  );

export const promote = (member, again) =>
  confirm(
    `Promote ${nameOf(member)}?`,
    ["The learner becomes a voter: it counts toward the quorum and can be elected leader. It must have caught up first."],
    "Promote",
    () => call("cluster/member/promote", { ID: member.ID }),
    { done: `${nameOf(member)} is now a voter.`, again },
  );

export const lead = (member, again) =>
  confirm(
    `Make ${nameOf(member)} the leader?`,
    ["The current leader steps down. Writes pause briefly, and none is lost."],
    "Transfer leadership",
    async () => {
      const target = { targetID: member.ID };
      try {
        await call("overview/transfer-leadership", target);
      } catch (error) {
        if (!isLacking(error)) throw error;
        // In a real etcd only the leader accepts this request.
        await call("maintenance/transfer-leadership", target);
      }
    },
    { done: `${nameOf(member)} is now the leader.`, again },
  );

export function add(again) {
  const url = h("input", { type: "url", placeholder: "http://10.0.0.4:2380", autofocus: true });
  const learner = h("input", { type: "checkbox", checked: true });
  return confirm(
    "Add a member",
    ["This registers the new member. Then start it with the flags shown next.", "Adding a voter to a single-member cluster blocks writes until the voter starts. Adding a learner does not."],
    "Add",
    async () => {
      const reply = await call("cluster/member/add", { peerURLs: [url.value.trim()], isLearner: learner.checked });
      const all = reply.members.flatMap((each) => (each.peerURLs ?? []).map((peer) => `${each.name || "NAME"}=${peer}`));
      dialog("Start the new member", () => [
        h("p", {}, "Replace NAME, and add the member's own client address:"),
        h("pre", { class: "value", tabindex: 0 }, `pykvd --name NAME --initial-cluster-state existing \\\n  --initial-cluster ${all.join(",")} \\\n  --listen-peer-urls ${url.value.trim()} \\\n  --initial-advertise-peer-urls ${url.value.trim()}`),
      ]);
      return "The member is added.";
    },
    {
      fields: [
        h("label", { class: "field" }, "Peer URL", url),
        h("label", {}, learner, " As a learner, which does not vote until it is promoted (recommended)"),
      ],
      again,
    },
  );
}

export async function compact(again) {
  const plain = await isPlain();
  const age = h(
    "select",
    { autofocus: true },
    [["the last day", 86400], ["the last hour", 3600], ["the last 10 minutes", 600], ["only the current values", 0]].map(([text, value]) => h("option", { value, disabled: plain && value > 0, selected: plain && !value }, text)),
  );
  return confirm(
    "Compact the history",
    [
      "Older versions of keys are discarded on all members: they cannot be read, compared or restored any more, nor can keys that were deleted before. Current values are kept.",
      "The store reuses the freed space; defragmenting shrinks the file.",
    ],
    "Compact",
    async () => {
      const { header } = await call("kv/range", { key: "AA==", limit: 1, keys_only: true });
      const revision = Number(age.value) ? await revisionAt(Date.now() - Number(age.value) * 1000) : Number(header.revision);
      await call("kv/compaction", { revision, physical: true });
      return `The history before revision ${revision} is gone.`;
    },
    {
      kind: "danger",
      fields: [
        h("label", { class: "field" }, "Keep ", age),
        plain && h("p", { class: "note" }, "etcd does not record times, so you cannot keep a time range."),
      ].filter(Boolean),
      again,
    },
  );
}

export const defragment = async (name, again) => {
  const meanwhile = (await isPlain()) ? "the member blocks requests meanwhile" : "reads and writes continue";
  return confirm(
    `Defragment ${name}?`,
    [
      `This rewrites the member's database file to reclaim free space. It temporarily needs disk space for a second copy; ${meanwhile}.`,
      "The other members are defragmented from their own consoles, or all together by pykvctl defrag --cluster.",
    ],
    "Defragment",
    () => call("maintenance/defragment"),
    { done: `${name} is defragmented.`, again },
  );
};

/** Where a snapshot goes: a file that the user picks, or else the browser's memory and downloads. */
async function target(name) {
  if (window.showSaveFilePicker) {
    const file = await (await window.showSaveFilePicker({ suggestedName: name })).createWritable();
    return { write: (data) => file.write(data), close: () => file.close(), drop: () => file.abort() };
  }
  const parts = [];
  return {
    write: (data) => parts.push(data),
    drop() {},
    close: () => download(name, parts),
  };
}

export const snapshot = () =>
  confirm(
    "Take a snapshot",
    [
      "All keys with their history, leases, users and roles of this member are written to a file. The server keeps serving meanwhile.",
      "pykvctl snapshot restore creates a new cluster from it.",
    ],
    "Save to a file",
    async (told) => {
      const file = await target(`pykvd-${new Date().toISOString().slice(0, 16).replace(/[-:]/g, "")}.db`);
      const controller = new AbortController();
      // Only a member that is up to date answers a linearizable read.
      const doubt = await call("kv/range", { key: btoa("health"), count_only: true }, { signal: AbortSignal.timeout(2000), waits: false }).then(
        () => "",
        () => " It may be stale: this member could not confirm that it is up to date.",
      );
      let written = 0;
      try {
        await stream(
          "maintenance/snapshot",
          [{}],
          async ({ blob }) => {
            const data = fromBase64(blob);
            await file.write(data);
            written += data.length;
            told.textContent = `${size(written)} written`;
          },
          controller.signal,
        );
        await file.close();
      } catch (error) {
        await file.drop();
        throw error;
      }
      return `The snapshot's size is ${size(written)}.${doubt}`;
    },
  );

/** Explain an alarm and how to clear it, with a button for each step. */
export function advice(alarm, name, admin, again) {
  const disarm = button("3. Clear the alarm", () =>
    call("maintenance/alarm", { action: "DEACTIVATE", memberID: alarm.memberID, alarm: alarm.alarm }).then(again, (error) => tell(error.message)),
  );
  if (alarm.alarm === "NOSPACE") {
    return h(
      "div",
      { class: "alarm", role: "alert" },
      h("h2", {}, `${name} is full, and the cluster refuses writes`),
      h("p", {}, "Its store has reached the quota (--quota-backend-bytes). Free space by these steps; if much of the file is unused, the last two are enough. Only if they free too little, delete keys and repeat them, or start the members with a higher quota. --auto-compaction-retention keeps history from filling the store again."),
      admin &&
        h("div", { class: "actions" }, button("1. Compact …", () => compact(again)), button("2. Defragment …", () => defragment(name, again)), disarm),
    );
  }
  return h(
    "div",
    { class: "alarm", role: "alert" },
    h("h2", {}, `The data of ${name} differ from those of the others`),
    h("p", {}, "The cluster refuses writes. Find the diverged member with pykvctl endpoint hashkv --cluster, remove it, and add it again with an empty data directory."),
  );
}

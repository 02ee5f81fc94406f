// The pane of a folder: its keys, and what can be done with all of them.

import { isPlain } from "./api.js";
import { fromText, prefixRange, show } from "./bytes.js";
import { showComparison } from "./compare.js";
import { showDeleted } from "./deleted.js";
import { actions, button, failure, h, note, only, replace, waiting } from "./dom.js";
import { edit, removeAll } from "./edit.js";
import { counted } from "./format.js";
import { keepShowing } from "./freshness.js";
import { showListing } from "./listing.js";
import { askMoment } from "./moment.js";
import { may, permissions } from "./permissions.js";
import { addressOf } from "./route.js";
import { exportFrom, importInto, relocate, upload } from "./transfer.js";

/** Show the folder of `route` in `pane`, below the elements of `heading`. */
export function showFolder(pane, heading, route, go, signal) {
  const { path: prefix, query, revision } = route;
  const separator = fromText(query.sep || "/");
  const from = Number(query.from);
  // A comparison needs the revision from which it starts.
  const current = query.tab === "deleted" || (query.tab === "changes" && from > 0) ? query.tab : "";
  const tabs = h("nav", { class: "tabs", "aria-label": "What to show" });
  const tools = actions();
  const body = h("div", {}, waiting());
  const at = (more) => addressOf(prefix, true, { ...query, tab: "", from: "", ...more });
  replace(pane, heading, h("h1", { class: "key" }, show(prefix) || "All keys"), tabs, tools, body);

  const compare = async () => {
    const moment = await askMoment("Show what has changed since");
    if (!moment) return;
    const [first, last] = [moment, revision || Infinity].toSorted((a, b) => a - b);
    go(at({ tab: "changes", from: first, rev: last === Infinity ? "" : last }));
  };
  const create = async () => {
    const key = await edit({ prefix });
    if (key) go(addressOf(key, false, query));
  };
  const open = (target) => target && go(addressOf(target, true, query));
  const move = (renames) => relocate(prefix, { separator, renames }).then(open);
  const tab = (text, name, action, more) => button(text, action, { "aria-current": current === name && "true", ...more });

  async function read() {
    const [allowed, plain] = await Promise.all([permissions(), isPlain()]);
    signal.throwIfAborted();
    if (!may(allowed, "read", ...prefixRange(prefix))) {
      replace(body, note(prefix.length ? "Your roles do not let you read all keys here." : "The tree shows the keys that your roles let you read."));
      return;
    }
    replace(
      tabs,
      tab("Keys", "", () => go(at())),
      revision
        ? [tab("Compare with now", "now", () => go(at({ rev: "", tab: "changes", from: revision }))), tab("Compare with another time …", "changes", compare)]
        : [tab("Changes since …", "changes", compare), tab("Deleted keys", "deleted", () => go(at({ tab: "deleted" })), only(!plain, "etcd does not list deleted keys; pykvd does"))],
    );
    replace(body);
    if (current === "deleted") keepShowing(signal, (attempt) => showDeleted(body, prefix, { signal: attempt, query }), { afterWrites: true });
    else if (current === "changes") keepShowing(signal, (attempt) => showComparison(body, prefix, { from, to: revision, signal: attempt, query }));
    else list(allowed);
  }

  function list(allowed) {
    const writes = !revision && may(allowed, "write", ...prefixRange(prefix));
    const named = prefix.length > 0;
    const remove = button("Delete …", () => removeAll(prefix, separator), { symbol: "trash" });
    const rename = button("Rename …", () => move(true), { symbol: "edit" });
    const copy = button("Copy …", () => move(false), { symbol: "copy" });
    const save = button("Export …", () => exportFrom(prefix, revision), { symbol: "download" });
    replace(
      tools,
      writes && button("New key", create, { symbol: "plus", kind: "primary" }),
      writes && button("Upload …", () => upload(prefix, { folder: true }), { symbol: "upload" }),
      writes && button("Import …", () => importInto(prefix, separator).then(open), { symbol: "upload" }),
      save,
      named && !revision && (allowed.root || allowed.write.length > 0) && copy,
      named && writes && rename,
      writes && remove,
    );
    const onCount = (keys) => {
      remove.lastChild.textContent = keys ? `Delete ${counted(keys, "key")} …` : "Delete …";
      for (const each of [remove, rename, copy, save]) each.disabled = !keys;
    };
    showListing(body, route, { go, signal, onCount });
  }

  read().catch((error) => signal.aborted || replace(body, failure(error)));
}

// The page of keys: the tree, and beside it the key or folder that is chosen.

import { call, isSamePair, range, times } from "./api.js";
import { EMPTY, fromText, prefixRange, show, toBase64, toText } from "./bytes.js";
import { actions, button, download, facts, failure, h, icon, note, replace, since, tell, waiting } from "./dom.js";
import { edit, remove } from "./edit.js";
import { showFolder } from "./folder.js";
import { count, hex, seconds, size } from "./format.js";
import { keepShowing, signals, View } from "./freshness.js";
import { foldersOf } from "./level.js";
import { Live } from "./live.js";
import { askMoment } from "./moment.js";
import { momentOf, showHistory } from "./past.js";
import { may, permissions, readable } from "./permissions.js";
import { addressOf } from "./route.js";
import { search } from "./search.js";
import { fileName, relocate, upload } from "./transfer.js";
import { Tree } from "./tree.js";
import { views } from "./value.js";

const EXPIRY_MS = 2000;

export function mount(root, mounted, route, go) {
  const pane = h("section", { class: "pane", "aria-label": "Selected key", tabindex: -1 });
  const side = h("section", { class: "side", "aria-label": "All keys" });
  const page = h("div", { class: "split" }, side, pane);
  let tree = null;
  let planted = null;
  let given = null;
  const [nextTree, nextPane, nextSearch] = [signals(mounted), signals(mounted), signals(mounted)];
  const here = (changes) => addressOf(route.path, route.folder, { ...route.query, ...changes });
  root.append(page);

  const separator = h("input", {
    class: "separator",
    value: "/",
    maxlength: 8,
    "aria-label": "Split names at",
    title: "Folder separator in key names",
    onchange: () => go(here({ sep: separator.value === "/" ? "" : separator.value })),
  });
  const found = h("div", { class: "found", hidden: true });
  const box = h("input", {
    type: "search",
    placeholder: "Search keys",
    "aria-label": "Search keys",
    "aria-keyshortcuts": "/",
    autocomplete: "off",
    spellcheck: "false",
  });
  let searched = "";
  let pause = 0;
  /** Resolves when the first result of the search is known. */
  let firstResult = null;
  box.addEventListener("input", () => {
    clearTimeout(pause);
    pause = setTimeout(look, 150);
  });
  box.addEventListener("keydown", async (event) => {
    if (event.key === "ArrowDown" || event.key === "Enter") {
      event.preventDefault();
      // The results on the page may be those of an earlier text.
      const text = box.value;
      if (text !== searched) look();
      await firstResult;
      if (text !== box.value || document.activeElement !== box) return;
      const first = text ? found.querySelector("a") : tree?.items()[0];
      if (event.key === "Enter" && first?.href) first.click();
      else first?.focus();
    } else if (event.key === "Escape") {
      box.value = "";
      look();
    }
  });

  function look() {
    clearTimeout(pause);
    const searching = nextSearch();
    if (searching.aborted) return;
    const text = box.value;
    found.hidden = !text;
    // The URL includes the search too.
    if (text !== searched) go(here({ find: text }), { quiet: true });
    searched = text;
    if (tree) tree.element.hidden = Boolean(text);
    if (!text) return;
    const within = route.folder ? route.path : EMPTY;
    keepShowing(searching, (signal) => (firstResult = search(found, text, { within, revision: route.revision, signal, query: route.query })));
  }

  const chooseTime = async () => {
    const revision = await askMoment("Show the keys as of");
    if (revision) go(here({ rev: revision }));
  };
  const travel = button("Show the keys of another time", chooseTime, { symbol: "clock", quiet: true });
  const banner = h("div", { class: "banner", hidden: true });
  const split = h("label", { class: "split-at" }, "split at ", separator);
  const unread = waiting(h("span", {}, "Without a quorum, ", h("code", {}, "pykvctl get --consistency=s"), " reads a member's local copy, which may be stale."));
  side.append(h("div", { class: "tools" }, icon("search"), box, split, travel), banner, found);

  /** Show that a past revision is displayed, and how to return to the present. */
  async function warn() {
    const { revision } = route;
    banner.hidden = !revision;
    if (!revision) return;
    const when = h("strong", {}, `revision ${revision}`);
    replace(
      banner,
      h("span", {}, "As of ", when),
      h("a", { href: here({ rev: "" }) }, "Back to now"),
    );
    const moment = await momentOf(revision).catch(() => "");
    if (moment) when.textContent = moment;
  }

  async function plant() {
    tree?.element.remove();
    const made = new Tree({
      separator: fromText(separator.value || "/"),
      revision: route.revision,
      signal: nextTree(),
      select: (row) => go(addressOf(row.path, row.folder, route.query)),
    });
    tree = made;
    side.append(unread, made.element);
    // The tree shows its own errors.
    const roots = await permissions().then((allowed) => !may(allowed, "read", ...prefixRange(EMPTY)) && readable(allowed), () => null);
    // A login may have replaced the tree in the meantime.
    if (made === tree) await made.start(roots);
    if (made === tree) unread.remove();
    return made;
  }

  function update(next) {
    const before = given;
    // Links to other keys carry the query, but not what belongs to this one: a search, a page, a change or a view.
    const { find, start = "", value: text = "", at, as, ...query } = next.query;
    route = { ...next, query, listing: { start, text }, at: Number(at), as };
    if (find !== undefined) box.value = searched = find;
    route.revision = Number(route.query.rev) || 0;
    separator.value = route.query.sep ?? "/";
    warn();
    given = `${separator.value} ${route.revision}`;
    const signal = nextPane();
    // Where there is room for one pane only, a folder is shown below the tree.
    page.classList.toggle("chosen", route.chosen && (!route.folder || Boolean(route.query.tab)));
    if (!tree || given !== before) planted = plant();
    // The pane reads at the same time; neither waits for the other.
    planted.then((made) => made === tree && made.reveal(route.path, route.folder));
    const heading = route.path.length > 0 && [backTo(EMPTY, route.query), path(route)];
    if (route.folder) showFolder(pane, heading, route, go, signal);
    else showKey(pane, route, go, signal);
    // Opening a search result keeps the list of results.
    if (!find && box.value && !found.contains(document.activeElement)) box.value = searched = "";
    look();
  }

  update(route);
  return update;
}

/** The folders above, as links. */
function path(route) {
  const folders = [EMPTY, ...foldersOf(route.path, fromText(route.query.sep ?? "/"))];
  const link = (folder, at) => h("a", { href: addressOf(folder, true, route.query) }, at ? show(folder.subarray(folders[at - 1].length)) : "All keys");
  return h("nav", { class: "path", "aria-label": "Folders" }, folders.map(link));
}

/** A link back to the tree, for screens with room for one pane only. */
const backTo = (folder, query) =>
  h("a", { class: "back", href: addressOf(folder, true, { ...query, tab: "" }) }, icon("back"), "Keys");

function showKey(pane, route, go, signal) {
  const key = route.path;
  const head = h("div", { class: "heading" }, h("h1", { class: "key", tabindex: -1 }, show(key)), button("Copy the name", () => copy(toText(key) ?? show(key)), { symbol: "copy", quiet: true }));
  const body = h("div", { "aria-busy": "true" }, waiting());
  let current = null;
  const nextDrawing = signals(signal);
  const { query } = route;
  const folder = foldersOf(key, fromText(query.sep ?? "/")).at(-1) ?? EMPTY;
  const past = query.tab === "history";
  const tab = (name, to, chosen) => h("a", { href: addressOf(key, false, { ...query, tab: to }), "aria-current": chosen ? "true" : undefined }, name);
  const tabs = h("nav", { class: "tabs", "aria-label": "What to show" }, tab("Value", "", !past), tab("History", "history", past));
  replace(pane, backTo(folder, query), path(route), head, tabs, body);
  if (past) {
    replace(body).removeAttribute("aria-busy");
    let chosen = route.at;
    const choose = (revision) => {
      chosen = revision;
      go(addressOf(key, false, { ...query, at: revision }), { quiet: true });
    };
    keepShowing(signal, (attempt) => showHistory(body, key, { chosen, signal: attempt, choose }), { afterWrites: true });
    return;
  }

  const level = {
    revision: 0,
    apply({ type, pair }) {
      if (pair.modified <= (current?.modified ?? 0)) return;
      current = type === "DELETE" ? null : pair;
      draw(type === "DELETE" ? pair.modified : 0).then(() => body.classList.add("changed"));
    },
  };
  const live = new Live({
    signal,
    read,
    fail(error) {
      current = null;
      replace(body, failure(error));
    },
    ranges: () => [{ level, key: toBase64(key), range_end: "" }],
    isPast: route.revision > 0,
  });

  async function read(attempt) {
    const found = await range({ key: toBase64(key), revision: route.revision }, { signal: attempt });
    attempt.throwIfAborted();
    const [pair = null] = found.pairs;
    level.revision = found.revision;
    // An unchanged key is not drawn again, so that the focus and a selection stay.
    if (pair && isSamePair(pair, current)) return;
    current = pair;
    await draw();
  }

  async function draw(deleted = 0) {
    const drawing = nextDrawing();
    body.classList.remove("changed");
    body.removeAttribute("aria-busy");
    const allowed = await permissions();
    const writes = !route.revision && may(allowed, "write", key);
    if (!current) {
      replace(
        body,
        note(deleted ? `Deleted at revision ${deleted}.` : route.revision ? "The key did not exist then." : "There is no such key."),
        writes && actions(button("Create it", () => edit({ prefix: key }), { symbol: "plus" })),
      );
      return;
    }
    const pair = current;
    const written = h("span", {}, `revision ${pair.modified}`);
    const made = h("span", {}, `revision ${pair.created}`);
    const left = h("span", {}, "…");
    replace(
      body,
      facts([
        ["Modified", written],
        ["Created", made],
        ["Version", count(pair.version), "Writes since it was created"],
        ["Size", size(pair.value.length)],
        pair.lease !== "0" && ["Expires", left, `Lease ${hex(pair.lease)}`],
      ]),
      actions(
        writes && button("Edit", () => edit({ pair }), { symbol: "edit", kind: "primary", "aria-keyshortcuts": "e" }),
        writes && button("Upload …", () => upload(key, { folder: false }), { symbol: "upload" }),
        button("Download", () => download(fileName(key), [pair.value]), { symbol: "download" }),
        !route.revision && (allowed.root || allowed.write.length > 0) && button("Copy …", () => move(false), { symbol: "copy" }),
        writes && button("Rename …", () => move(true), { symbol: "edit" }),
        writes && button("Delete …", () => remove(pair), { symbol: "trash" }),
      ),
      viewsOf(pair.value, route.as, chooseView),
    );
    if (pair.lease !== "0") expire(pair.lease, left, drawing);
    const known = await times([pair.modified, pair.created]);
    for (const [element, revision] of [[written, pair.modified], [made, pair.created]]) {
      if (!known.has(revision)) continue;
      element.title = `Revision ${revision}`;
      replace(element, since(known.get(revision)));
    }
  }

  /** The view stays when the value changes, and when the page is loaded again. */
  function chooseView(name) {
    route.as = name;
    go(addressOf(key, false, { ...query, as: name }), { quiet: true });
  }

  /** Show when the lease ends; it may be renewed. */
  function expire(lease, element, signal) {
    const read = async () => {
      const { TTL = 0 } = await call("lease/timetolive", { ID: lease }, { signal });
      element.textContent = TTL > 0 ? `in ${seconds(Number(TTL))}` : "now";
    };
    new View({ signal, read, fail: () => (element.textContent = "with its lease"), everyMs: EXPIRY_MS }).refresh();
  }

  async function move(renames) {
    const target = await relocate(key, { renames });
    if (target) go(addressOf(target, false, query));
  }

  live.refresh();
}

/** The value in the view that suits it, with tabs for the others. */
function viewsOf(value, chosen, choose = () => {}) {
  const all = views(value);
  const names = Object.keys(all);
  const panel = h("div", { role: "tabpanel", class: "panel" });
  const tabs = names.map((name) =>
    h("button", { type: "button", role: "tab", onclick: () => pick(name, true) }, name),
  );
  const list = h("div", { role: "tablist", "aria-label": "View of the value" }, tabs);
  list.addEventListener("keydown", (event) => {
    const by = { ArrowRight: 1, ArrowLeft: -1 }[event.key];
    if (!by) return;
    const next = tabs[(tabs.indexOf(document.activeElement) + by + tabs.length) % tabs.length];
    next.focus();
    next.click();
  });
  async function pick(name, told) {
    tabs.forEach((tab, at) => {
      tab.setAttribute("aria-selected", String(names[at] === name));
      tab.tabIndex = names[at] === name ? 0 : -1;
    });
    panel.setAttribute("aria-label", name);
    replace(panel, await all[name]());
    if (told) choose(name);
  }
  pick(names.includes(chosen) ? chosen : names[0], false);
  const text = toText(value);
  const clip = text !== null && button("Copy the value to the clipboard", () => copy(text), { symbol: "copy", quiet: true });
  return h("div", { class: "views" }, list, clip, panel);
}

async function copy(text) {
  const isCopied = await navigator.clipboard?.writeText(text).then(() => true, () => false);
  tell(isCopied ? "Copied." : "The browser does not allow copying here.");
}

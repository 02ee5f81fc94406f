// The tree of keys: levels that are read when they are opened, page by page, and kept up to date.

import { below, between, counts, isFinal, isFuture } from "./api.js";
import { after, compare, EMPTY, equal, isEnd, prefixEnd, show, toBase64 } from "./bytes.js";
import { failure, h, icon } from "./dom.js";
import { count, counted } from "./format.js";
import { foldersOf, page, pageBefore, rowOf, ROWS } from "./level.js";
import { Live } from "./live.js";

/** How often folders are counted; that also finds what the stream of changes has missed. */
const POLL_MS = 5000;
const FLASH_MS = 900;
/** Folders that appear within this time are counted in one request. */
const COUNT_MS = 100;

const idOf = ({ folder, path }) => `${folder ? "folder" : "key"} ${toBase64(path)}`;

class Row {
  constructor(level, { folder, path, pair, keys }) {
    Object.assign(this, { level, folder, path, pair, child: null });
    this.badge = h("span", { class: "badge" });
    this.name = show(path.subarray(level.prefix.length));
    const icons = folder ? [icon("chevron"), icon("folder")] : [h("span", { class: "icon" }), icon("key")];
    this.line = h("div", { class: "row" }, icons, h("span", { class: "name" }, this.name), this.badge);
    this.element = h(
      "li",
      {
        role: "treeitem",
        tabindex: -1,
        "aria-label": this.name,
        "aria-level": level.depth,
        "aria-selected": "false",
        "aria-expanded": folder ? "false" : undefined,
      },
      this.line,
    );
    this.element.row = this;
    this.mark();
    if (keys) this.hold(keys);
  }

  mark() {
    if (this.folder) return;
    const leased = this.pair.lease !== "0";
    this.badge.replaceChildren(...(leased ? [icon("clock")] : []));
    this.badge.title = leased ? "has a lease" : "";
  }

  /** Apply a write, unless the row has a newer one. */
  take(pair) {
    if (!this.folder && pair.modified > this.pair.modified) this.show(pair);
  }

  /** Show what a read has found, which after a restore may be older than the row. */
  show(pair) {
    if (pair.modified !== this.pair.modified) this.flash();
    this.pair = pair;
    this.mark();
  }

  /** Show how many keys a folder holds; flash when that has changed. */
  hold(keys) {
    if (this.keys !== undefined && this.keys !== keys) this.flash();
    this.keys = keys;
    this.badge.textContent = count(keys);
    this.element.setAttribute("aria-label", `${this.name}, ${counted(keys, "key")}`);
  }

  flash(kind = "changed") {
    const { classList } = this.line;
    if (classList.contains(kind)) {
      if (performance.now() - this.flashed < FLASH_MS) return;
      classList.remove(kind);
      void this.line.offsetWidth; // Begins the animation anew, at the price of a layout.
    }
    classList.remove("changed");
    classList.add(kind);
    this.flashed = performance.now();
  }

  get open() {
    return this.element.getAttribute("aria-expanded") === "true";
  }
}

class Level {
  constructor(tree, prefix, list, depth) {
    Object.assign(this, { tree, prefix, list, depth, rows: [], from: null, next: null, revision: 0 });
    /** The most rows: the pages that the user has read, and one for what others write. */
    this.maxRows = ROWS;
    this.fading = 0;
    this.counting = 0;
    this.more = this.pager("More keys …", () => this.load());
    this.earlier = this.pager("Earlier keys …", () => this.run(() => this.readEarlier()));
  }

  /** An item that stands for the rows that are not read yet. */
  pager(text, load) {
    const attributes = { role: "treeitem", class: "more", tabindex: -1, "aria-level": this.depth, "aria-selected": "false" };
    return Object.assign(h("li", attributes, h("div", { class: "row" }, text)), { load });
  }

  /** Read the next page; from `from` on, if given, in place of what is shown. */
  load(from = null) {
    return this.run(() => this.read(from));
  }

  /** Run one read at a time, and show its error in the list. */
  async run(read) {
    await this.refreshing?.catch(() => {});
    this.list.setAttribute("aria-busy", "true");
    this.loading ??= read()
      .catch((error) => this.tree.signal.aborted || this.fail(error))
      .finally(() => {
        this.loading = null;
        this.list.removeAttribute("aria-busy");
      });
    await this.loading;
  }

  /** Show an error; a final one in place of the rows. */
  fail(error) {
    if (isFinal(error)) {
      this.rows = [];
      this.revision = 0;
      this.list.replaceChildren();
    }
    this.list.querySelector(":scope > .failed")?.remove();
    this.list.append(h("li", { role: "none", class: "failed" }, failure(error)));
  }

  async read(from) {
    const found = await page(this.prefix, { ...this.tree.reading, from: from ?? this.next });
    if (from) {
      this.rows = [];
      this.maxRows = ROWS;
      this.from = from;
      this.list.replaceChildren(this.earlier);
    }
    const rows = found.rows.map((each) => new Row(this, each));
    this.more.remove();
    this.rows.push(...rows);
    this.maxRows += ROWS;
    this.next = found.next;
    this.revision ||= found.revision;
    this.list.append(...rows.map((row) => row.element));
    if (found.next) this.list.append(this.more);
    await this.added(rows);
  }

  async readEarlier() {
    const found = await pageBefore(this.prefix, { ...this.tree.reading, before: this.from });
    const rows = found.rows.map((each) => new Row(this, each));
    this.rows.unshift(...rows);
    this.maxRows += ROWS;
    this.from = found.from;
    this.earlier.after(...rows.map((row) => row.element));
    if (!found.from) this.earlier.remove();
    rows.at(-1)?.line.scrollIntoView({ block: "center" });
    await this.added(rows);
  }

  async added(rows) {
    this.tell();
    this.tree.changed();
    await this.count(rows.filter((row) => !row.keys));
  }

  /** Ask how many keys the folders hold. What the user may not count stays without a number. */
  async count(rows) {
    const folders = rows.filter((row) => row.folder);
    // Counting keys of the past costs a look at each of them.
    if (!folders.length || this.tree.revision) return;
    this.hold(folders, await this.ask(folders.map((row) => below(row.path))));
  }

  hold(folders, found) {
    folders.forEach((row, at) => {
      if (found[at] === undefined) return;
      if (found[at] || this.fixed) row.hold(found[at]);
      else this.remove(row);
    });
  }

  ask(ranges) {
    return counts(ranges, this.tree.signal).catch(() => []);
  }

  /** Count all that is shown here; if a count does not match, read it again. */
  async check() {
    const folders = this.rows.filter((row) => row.folder);
    const named = new Set(folders.map((row) => toBase64(row.path)));
    // A key whose name is that of a folder is counted with the folder.
    const keys = this.rows.filter((row) => !row.folder && !named.has(toBase64(row.path))).length;
    const whole = between(this.from ?? after(this.prefix), this.next ?? prefixEnd(this.prefix));
    const found = await this.ask([...folders.map((row) => below(row.path)), ...(this.fixed ? [] : [whole])]);
    if (!found.length) return;
    this.hold(folders, found);
    const sum = found.slice(0, folders.length).reduce((all, each) => all + each, keys);
    if (!this.fixed && sum !== found.at(-1)) await this.refresh();
  }

  /** Read what is shown again, and change what differs. */
  async refresh() {
    if (this.fixed || this.loading || this.refreshing) return;
    await (this.refreshing = this.mend().finally(() => (this.refreshing = null)));
  }

  /** Read what is shown again after a break, whatever other reads are under way: they may be from before it. */
  async reload() {
    while (this.loading || this.refreshing) await (this.loading ?? this.refreshing).catch(() => {});
    try {
      await this.refresh();
    } catch (error) {
      if (!isFinal(error) || isFuture(error)) throw error;
      this.fail(error);
      return;
    }
    this.list.querySelector(":scope > .failed")?.remove();
    await this.count(this.rows);
  }

  async mend() {
    const rows = [];
    let found = { next: this.from };
    do {
      found = await page(this.prefix, { ...this.tree.reading, from: found.next });
      rows.push(...found.rows);
    } while (found.next && rows.length < this.rows.length);
    const old = new Map(this.rows.map((row) => [idOf(row), row]));
    const added = [];
    this.rows = rows.map((each) => {
      const row = old.get(idOf(each)) ?? new Row(this, each);
      if (!old.delete(idOf(row))) added.push(row);
      else if (each.pair) row.show(each.pair);
      return row;
    });
    for (const row of old.values()) this.fade(row);
    this.next = found.next;
    this.revision = found.revision;
    this.more.remove();
    if (this.next) this.list.append(this.more);
    let before = this.next ? this.more : null;
    for (const row of this.rows.toReversed()) {
      if (!row.element.isConnected) this.list.insertBefore(row.element, before);
      before = row.element;
    }
    for (const row of added) row.flash();
    await this.added(added);
  }

  /** Show a notice if the level is empty. */
  tell() {
    this.list.querySelector(":scope > .empty")?.remove();
    if (!this.rows.length && !this.from) this.list.append(h("li", { role: "none", class: "empty" }, "No keys here"));
  }

  remove(row) {
    this.rows = this.rows.filter((each) => each !== row);
    this.fade(row);
    // What is written there from now on makes a new row.
    if (row.folder) this.tree.changed();
  }

  fade(row) {
    if (this.fading >= ROWS) {
      this.drop(row, 1);
      return;
    }
    this.fading += 1;
    row.flash("deleted");
    setTimeout(() => {
      this.fading -= 1;
      this.drop(row, 1);
      this.tell();
    }, FLASH_MS);
  }

  /** Take a row off the page; its focus moves by `step`. */
  drop(row, step) {
    if (row.element.contains(document.activeElement)) this.tree.step(row.element, step);
    row.element.remove();
  }

  /** Leave the rows that have no room to "More keys". */
  trim() {
    // A read that is under way goes on from where the rows ended.
    if (this.rows.length <= this.maxRows || this.loading || this.refreshing) return;
    this.next = this.rows[this.maxRows].path;
    while (compare(this.rows.at(-1).path, this.next) >= 0) this.drop(this.rows.pop(), -1);
    if (!this.more.isConnected) this.list.append(this.more);
    this.tree.changed();
  }

  /** The ranges whose changes concern this level itself: its keys, and the gaps between its folders. */
  ranges() {
    const ranges = [];
    let start = this.from ?? this.prefix;
    for (const row of this.rows) {
      if (!row.folder) continue;
      if (compare(start, row.path) < 0) ranges.push([start, row.path]);
      start = prefixEnd(row.path);
    }
    const end = this.next ?? prefixEnd(this.prefix);
    if (isEnd(end) || compare(start, end) < 0) ranges.push([start, end]);
    return ranges.map(([key, end]) => ({ level: this, ...between(key.length ? key : after(EMPTY), end) }));
  }

  /** Apply the put or deletion of a key. */
  apply({ type, pair }) {
    // The stream covers the rows that were trimmed until it is renewed.
    if (this.next && compare(pair.key, this.next) >= 0) return;
    const made = rowOf(pair, this.prefix, this.tree.separator);
    const at = this.rows.findIndex((row) => row.folder === made.folder && equal(row.path, made.path));
    if (type === "DELETE") {
      if (at >= 0 && !made.folder && pair.modified > this.rows[at].pair.modified) this.remove(this.rows[at]);
      return;
    }
    if (at >= 0) {
      this.rows[at].take(pair);
      return;
    }
    const row = new Row(this, made);
    let index = this.rows.findIndex((each) => compare(each.path, made.path) > 0);
    if (index < 0) index = this.rows.length;
    const before = this.rows[index]?.element ?? (this.next ? this.more : null);
    this.rows.splice(index, 0, row);
    this.list.querySelector(":scope > .empty")?.remove();
    this.list.insertBefore(row.element, before);
    row.flash();
    if (made.folder) {
      this.counting ||= setTimeout(() => {
        this.counting = 0;
        this.count(this.rows.filter((each) => each.keys === undefined));
      }, COUNT_MS);
      this.tree.changed();
    }
    this.trim();
  }
}

/**
 * `select(row)` is called when the user picks a key or folder.
 * At a `revision` other than 0 the tree is that of the past, which only a restore changes.
 */
export class Tree {
  constructor({ select, separator, revision, signal }) {
    Object.assign(this, { select, separator, revision, signal, reading: { separator, revision, signal } });
    this.element = h("ul", { role: "tree", class: "tree", "aria-label": "Keys", tabindex: 0 });
    this.element.addEventListener("click", (event) => this.click(event));
    this.element.addEventListener("keydown", (event) => this.press(event));
    this.element.addEventListener("focus", () => this.items()[0]?.focus());
    this.levels = new Set();
    this.live = new Live({
      signal: this.signal,
      read: () => this.reload(),
      fail: (error) => this.root.fail(error),
      ranges: () => this.ranges(),
      isPast: revision > 0,
    });
    setTimeout(() => this.poll(), POLL_MS);
    document.addEventListener("contact", () => (this.interrupted = true), { signal: this.signal });
  }

  /** Show all keys, or these rows: what the user may read. */
  async start(roots) {
    this.root = this.level(EMPTY, this.element, 1);
    if (roots) {
      Object.assign(this.root, { next: EMPTY, ranges: () => [], fixed: true, rows: roots.map((each) => new Row(this.root, each)) });
      this.element.append(...this.root.rows.map((row) => row.element));
    }
    await (roots ? this.root.count(this.root.rows) : this.root.load());
    const folders = this.root.rows.filter((row) => row.folder);
    if (folders.length === 1 && this.root.rows.length === 1) await this.expand(folders[0]);
  }

  level(prefix, list, depth) {
    const level = new Level(this, prefix, list, depth);
    this.levels.add(level);
    return level;
  }

  /** The levels of the open folders, also while search results cover the tree. */
  open() {
    return [...this.levels].filter((level) => level.list.isConnected && !level.list.closest('[role="group"][hidden]'));
  }

  /** What to follow: the folders that were opened last come first. */
  ranges() {
    const read = this.open().filter((level) => level.revision);
    return read.toReversed().flatMap((level) => level.ranges());
  }

  /** Read the open folders again. Closed ones are forgotten, and read when they are opened. */
  async reload() {
    for (const { row } of this.element.querySelectorAll('[aria-expanded="false"]')) {
      row.child?.list.remove();
      row.child = null;
    }
    this.levels = new Set(this.open());
    for (const level of this.open()) await level.reload();
  }

  changed() {
    if (!this.element.querySelector('[tabindex="0"]')) this.items()[0]?.setAttribute("tabindex", 0);
    this.live.renew();
  }

  async poll() {
    if (this.signal.aborted) return;
    this.interrupted = false;
    const begun = performance.now();
    if (!this.revision && !document.hidden) {
      for (const level of this.open()) await level.check().catch(() => {});
    }
    // Counting is slow on a large etcd, so it is done less often there; waiting for a server does not count.
    const taken = this.interrupted ? 0 : performance.now() - begun;
    setTimeout(() => this.poll(), Math.max(POLL_MS, 20 * taken));
  }

  /** Open a folder; resolves when its first page is read, also if an earlier call has opened it. */
  async expand(row) {
    if (!row.folder || row.open) return row.firstRead;
    row.element.setAttribute("aria-expanded", "true");
    if (row.child) {
      row.child.list.hidden = false;
      this.changed();
      return row.firstRead;
    }
    const list = h("ul", { role: "group" });
    row.element.append(list);
    row.child = this.level(row.path, list, row.level.depth + 1);
    return (row.firstRead = row.child.load());
  }

  collapse(row) {
    row.element.setAttribute("aria-expanded", "false");
    if (row.child) row.child.list.hidden = true;
    this.live.renew();
  }

  /** Open the folders that lead to a key or prefix and mark it, and no other row; read from there if it is far down. */
  async reveal(path, folder) {
    const marked = this.element.querySelector('[aria-selected="true"]')?.row;
    if (marked && marked.folder === folder && equal(marked.path, path)) return;
    marked?.element.setAttribute("aria-selected", "false");
    if (!path.length) return;
    let level = this.root;
    const folders = foldersOf(path, this.separator);
    if (folder) folders.push(path);
    for (const [at, each] of [...folders, path].entries()) {
      const isFolder = at < folders.length;
      if (!isFolder && folder) break;
      const find = () => level.rows.find((row) => row.folder === isFolder && equal(row.path, each));
      let row = find();
      if (level.fixed && !row) {
        // What lies above the folders that the user may read is not shown.
        if (isFolder) continue;
        return;
      }
      const unread = (level.next && compare(each, level.next) >= 0) || (level.from && compare(each, level.from) < 0);
      if (!row && unread) {
        await level.load(each);
        row = find();
      }
      if (!row && isFolder && !this.revision && rowOf({ key: after(each) }, level.prefix, this.separator).folder) {
        // It is newer than the level. A folder without keys goes away when they are counted.
        level.apply({ type: "PUT", pair: { key: after(each), lease: "0", modified: 0 } });
        row = find();
      }
      if (!row) return;
      const last = folder ? at === folders.length - 1 : !isFolder;
      if (last) this.mark(row);
      if (isFolder) await this.expand(row);
      if (last) return;
      level = row.child;
    }
  }

  choose(row) {
    this.mark(row);
    if (row.folder) this.expand(row);
    this.select(row);
  }

  mark(row) {
    this.element.querySelector('[aria-selected="true"]')?.setAttribute("aria-selected", "false");
    row.element.setAttribute("aria-selected", "true");
    this.tab(row.element);
    row.line.scrollIntoView({ block: "nearest" });
  }

  tab(element) {
    for (const each of this.element.querySelectorAll('[tabindex="0"]')) each.setAttribute("tabindex", -1);
    element.setAttribute("tabindex", 0);
    this.element.setAttribute("tabindex", -1);
  }

  items() {
    return [...this.element.querySelectorAll('[role="treeitem"]')].filter(
      (element) => !element.parentElement.closest("[hidden]"),
    );
  }

  step(element, by) {
    const items = this.items();
    const next = items[items.indexOf(element) + by];
    if (next) {
      this.tab(next);
      next.focus();
    }
  }

  click(event) {
    const item = event.target.closest('[role="treeitem"]');
    if (!item || !this.element.contains(item)) return;
    const { row } = item;
    const isToggle = event.target.closest(".icon-chevron");
    if (item.load) item.load();
    else if (row.open && (isToggle || item.ariaSelected === "true")) this.collapse(row);
    else if (isToggle) this.expand(row);
    else this.choose(row);
  }

  press(event) {
    const item = event.target.closest('[role="treeitem"]');
    if (!item || event.altKey || event.ctrlKey || event.metaKey) return;
    const { row } = item;
    const moves = {
      ArrowDown: () => this.step(item, 1),
      ArrowUp: () => this.step(item, -1),
      Home: () => this.step(this.items()[0], 0),
      End: () => this.step(this.items().at(-1), 0),
      ArrowRight: () => this.enter(item),
      ArrowLeft: () => {
        if (row?.open) this.collapse(row);
        else this.step(item.parentElement.closest('[role="treeitem"]') ?? item, 0);
      },
      Enter: () => (item.load ? this.loadMore(item) : this.choose(row)),
    };
    moves[" "] = moves.Enter;
    if (!moves[event.key]) return;
    event.preventDefault();
    moves[event.key]();
  }

  enter({ row }) {
    if (!row?.folder) return;
    if (row.open) this.step(row.element, 1);
    else this.expand(row);
  }

  async loadMore(item) {
    const [previous, next] = [item.previousElementSibling, item.nextElementSibling];
    await item.load();
    if (previous) this.step(previous, 1);
    else this.step(next, -1);
  }
}

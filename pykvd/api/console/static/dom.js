// Makes elements. Text reaches the page as text nodes only: whatever a key holds, it is shown.

import { visible } from "./bytes.js";
import { ago, time } from "./format.js";

const SVG = "http://www.w3.org/2000/svg";

/** Set the listener of an event, in place of an earlier one. */
export function listen(element, type, listener) {
  element.listeners ??= {};
  if (!element.listeners[type]) element.addEventListener(type, (event) => element.listeners[type](event));
  element.listeners[type] = listener;
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("on")) listen(element, name.slice(2), value);
    else if (name === "value") element.value = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  // One at a time: the rows of a large value are more than a call takes arguments.
  for (const child of children.flat(Infinity)) {
    if (child !== null && child !== undefined && child !== false) element.append(child);
  }
  return element;
}

/** An element with attributes (`onclick` and the like are listeners) and children. */
export const h = (tag, attributes, ...children) =>
  fill(document.createElement(tag), attributes, children);

export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS(SVG, tag), attributes, children);

const spelled = (text, kind = "") => h("span", { class: `blank ${kind}` }, visible(text));

/** A text in which line ends with a carriage return are shown as \xNN, and still break the line. */
const withReturns = (text) => text.split(/(\r\n?)/).flatMap((part, at) => (at % 2 ? [spelled(part, "return"), "\n"] : part));

/** A text whose carriage returns, and whose spaces and tabs at the `start` and the `end`, are shown as \xNN; line breaks stay. */
export function marked(text, { start = true, end = true } = {}) {
  const mark = (blank) => blank.split(/([\r\n]+)/).flatMap((run, at) => (at % 2 || !run ? withReturns(run) : spelled(run)));
  const to = end ? text.trimEnd().length : text.length;
  const from = start ? Math.min(to, text.length - text.trimStart().length) : 0;
  return [...mark(text.slice(0, from)), ...withReturns(text.slice(from, to)), ...mark(text.slice(to))];
}

const SHAPES = {
  folder: "M2 4.5h4l1.5 1.5H14v7H2z",
  key: "M4 2.5h5.5L12 5v8.5H4zM9.5 2.5V5H12",
  chevron: "M6 4l4 4-4 4",
  clock: "M8 2.5a5.5 5.5 0 1 0 0 11 5.5 5.5 0 0 0 0-11zM8 5v3.2l2 1.3",
  plus: "M8 3v10M3 8h10",
  edit: "M3 13l.6-2.8L10.8 3 13 5.2 5.8 12.4zM9.5 4.3l2.2 2.2",
  trash: "M3 4.5h10M6.5 4.5V3h3v1.5M4.5 4.5l.5 8.5h6l.5-8.5",
  copy: "M5.5 5.5h7v7h-7zM3.5 10.5v-7h7",
  close: "M4 4l8 8M12 4l-8 8",
  search: "M7 3a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM10 10l3.5 3.5",
  refresh: "M12.5 8a4.5 4.5 0 1 1-1.3-3.2M12.5 2.5v3h-3",
  back: "M7 4L3 8l4 4M3 8h10",
  warning: "M8 2.2l6.3 11.3H1.7zM8 6.5v3.3M8 11.6v.1",
  check: "M3 8.5l3.2 3.2L13 4.8",
  download: "M8 2.5v8M4.8 7.5L8 10.7l3.2-3.2M3 13.5h10",
  upload: "M8 11V3M4.8 6L8 2.8 11.2 6M3 13.5h10",
};

export const icon = (name) =>
  svg(
    "svg",
    { class: `icon icon-${name}`, viewBox: "0 0 16 16", "aria-hidden": "true" },
    svg("path", { d: SHAPES[name] }),
  );

/** Let calls share the run of `action` that has not finished yet, so that a double click acts once. */
export function once(action) {
  let running = null;
  return (...given) => (running ??= Promise.resolve(action(...given)).finally(() => (running = null)));
}

/** A button with an icon and a text; `quiet` leaves the text to screen readers and tooltips. */
export const button = (text, onclick, { symbol, quiet, kind = "", ...more } = {}) =>
  h(
    "button",
    {
      type: "button",
      class: `${kind} ${quiet ? "quiet" : ""}`,
      onclick: onclick && once(onclick),
      "aria-label": quiet ? text : undefined,
      title: quiet ? text : undefined,
      ...more,
    },
    symbol && icon(symbol),
    quiet ? null : text,
  );

/** Attributes that disable a button which a real etcd does not support, with the reason. */
export const only = (there, why) => (there ? {} : { disabled: true, title: why });

export function replace(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter(Boolean));
  return element;
}

/** Show how long ago a time (milliseconds since the epoch) was; the text keeps updating. */
export const since = (moment) => h("time", { "data-moment": moment, title: time(moment) }, ago(moment));

setInterval(() => {
  for (const each of document.querySelectorAll("time[data-moment]")) {
    const text = ago(Number(each.dataset.moment));
    if (each.textContent !== text) each.textContent = text;
  }
}, 5000);

const announcer = h("div", { class: "toast", role: "status" });
const offered = h("div", { class: "toast offer", role: "status" });
document.body.append(h("aside", { class: "toasts", "aria-label": "Messages" }, announcer, offered));
let hiding = 0;

/** Show a notice for a few seconds; screen readers announce it too. An empty text removes it. */
export function tell(text) {
  replace(announcer, text);
  clearTimeout(hiding);
  hiding = setTimeout(() => replace(announcer), 5000);
}

/** Show a notice with the button `action`, until it is dismissed or replaced. Without a text, remove it. */
export function offer(text, action) {
  if (text) tell("");
  replace(offered, text && [h("span", {}, text), action, button("Dismiss", () => offer(), { symbol: "close", quiet: true })]);
}

/** Show an error. */
export const failure = (error) => h("p", { class: "failure", role: "alert" }, error.message ?? String(error));

/** A note that screen readers announce when it changes. */
export const statusLine = (text) => h("p", { class: "note", role: "status" }, text);

export const note = (...content) => h("p", { class: "note" }, content);

/** Stands in for what is being read; it shows only when that takes long. */
export const waiting = (...more) => h("p", { class: "note waiting" }, "Reading …", more);

/** Save `parts` as a file in the browser's downloads. */
export function download(name, parts) {
  // Without this type browsers add an extension of their own choice.
  const address = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  h("a", { href: address, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(address), 60000);
}

export const actions = (...buttons) => h("div", { class: "actions" }, buttons);

/** The frame of a page with one column. */
export const sheet = (root, title, ...content) => replace(root, h("div", { class: "sheet" }, h("h1", {}, title), content));

/** A list of `[term, value, tooltip]`. */
export const facts = (rows) =>
  h("dl", { class: "facts" }, rows.filter(Boolean).map(([term, value, title]) => h("div", { title }, h("dt", {}, term), h("dd", {}, value))));

/** A table cell that has its `label` on a phone, where the table has no head. */
export const cell = (label, ...content) => h("td", { "data-label": label }, content);

/** A table that scrolls on its own; on a phone each row becomes a block. */
export const table = (label, kind, columns, rows) =>
  h(
    "div",
    { class: `scroll ${kind}`, tabindex: 0, role: "region", "aria-label": label },
    h("table", { class: "events" }, h("thead", {}, h("tr", {}, columns.map((name) => h(name ? "th" : "td", {}, name)))), rows),
  );

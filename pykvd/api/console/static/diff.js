// Differences of two texts, line by line (Myers 1986), side by side.

import { h, marked } from "./dom.js";

const EDITS_MAX = 1500;
const CONTEXT = 3;
/** Unchanged runs up to this length are shown in full. */
const SHORT = 4;

/** A text as `{lines, ends}`. CRLF, CR and LF each end a line; the last line has no end, and may be empty. */
export function splitLines(text) {
  return { lines: text.split(/\r\n|\r|\n/), ends: text.match(/\r\n|\r|\n/g) ?? [] };
}

/** Steps that lead from `a` to `b`: `[sign, line]` with " ", "-" or "+". */
export function lines(a, b) {
  let start = 0;
  while (start < a.length && start < b.length && a[start] === b[start]) start += 1;
  let end = 0;
  while (end < a.length - start && end < b.length - start && a.at(-1 - end) === b.at(-1 - end)) end += 1;
  const same = (line) => [" ", line];
  return [
    ...a.slice(0, start).map(same),
    ...middle(a.slice(start, a.length - end), b.slice(start, b.length - end)),
    ...a.slice(a.length - end).map(same),
  ];
}

function middle(a, b) {
  /** The path that reaches furthest on each diagonal `k = x - y`, as a linked list of steps. */
  const furthest = new Map([[1, { x: 0 }]]);
  for (let edits = 0; edits <= EDITS_MAX; edits += 1) {
    for (let k = -edits; k <= edits; k += 2) {
      const adds = k === -edits || (k !== edits && furthest.get(k - 1).x < furthest.get(k + 1).x);
      let path = furthest.get(adds ? k + 1 : k - 1);
      const extend = (x, sign, line) => (path = { x, step: [sign, line], before: path });
      if (!adds) extend(path.x + 1, "-", a[path.x]);
      else if (edits) extend(path.x, "+", b[path.x - k - 1]);
      while (path.x < a.length && a[path.x] === b[path.x - k]) extend(path.x + 1, " ", a[path.x]);
      furthest.set(k, path);
      if (path.x < a.length || path.x - k < b.length) continue;
      const steps = [];
      for (; path.step; path = path.before) steps.push(path.step);
      return steps.reverse();
    }
  }
  // Too different to be worth the time.
  return [...a.map((line) => ["-", line]), ...b.map((line) => ["+", line])];
}

/** Rows of both sides, `[[number, line, sign], [number, line, sign]]`; null for long equal parts. */
function rows(steps) {
  const found = [];
  let [left, right, removed, added] = [0, 0, [], []];
  const settle = () => {
    for (let at = 0; at < Math.max(removed.length, added.length); at += 1) found.push([removed[at], added[at]]);
    [removed, added] = [[], []];
  };
  for (const [sign, line] of steps) {
    if (sign === " ") settle();
    if (sign !== "+") removed.push([(left += 1), line, sign]);
    if (sign !== "-") added.push([(right += 1), line, sign]);
    if (sign === " ") settle();
  }
  settle();
  const changed = found.map(([a, b]) => a?.[2] !== " " || b?.[2] !== " ");
  const near = new Set();
  changed.forEach((is, at) => {
    for (let each = at - CONTEXT; is && each <= at + CONTEXT; each += 1) near.add(each);
  });
  const shown = [];
  for (let at = 0; at < found.length; at += 1) {
    let end = at;
    while (end < found.length && !near.has(end)) end += 1;
    if (end - at > SHORT) shown.push(null);
    else shown.push(...found.slice(at, end));
    if (end < found.length) shown.push(found[end]);
    at = end;
  }
  return shown;
}

const endsLine = (text) => text.endsWith("\n") || text.endsWith("\r");

/** The lines of a text, with their ends unless those are LF. The end of the last one counts only if `other` lacks it. */
function linesOf(text, other) {
  const split = splitLines(text);
  const found = split.lines.map((line, at) => (split.ends[at]?.startsWith("\r") ? line + split.ends[at] : line));
  if (!text || (endsLine(text) && (!other || endsLine(other)))) found.pop();
  return found;
}

const cells = (side, name) => {
  if (!side) return [h("td", { class: "number none" }), h("td", { class: "none" })];
  const [number, line, sign] = side;
  const changed = sign !== " ";
  const kind = sign === "-" ? "removed" : sign === "+" ? "added" : "";
  return [
    h("td", { class: `number ${kind}` }, number),
    h("td", { class: kind }, changed && h("span", { class: "hidden" }, `${name}: `), marked(line, { start: changed && number === 1, end: changed })),
  ];
};

/** Both texts side by side, without the long parts that are the same. */
export function sideBySide(before, after, [left, right]) {
  const steps = lines(linesOf(before, after), linesOf(after, before));
  return h(
    "div",
    { class: "scroll", tabindex: 0, role: "region", "aria-label": "Differences" },
    h(
      "table",
      { class: "diff" },
      h("colgroup", {}, ["number", "text", "number", "text"].map((name) => h("col", { class: name }))),
      h("thead", {}, h("tr", {}, h("th", { colspan: 2 }, left), h("th", { colspan: 2 }, right))),
      h(
        "tbody",
        {},
        rows(steps).map((row) =>
          row
            ? h("tr", { class: row[0]?.[2] === " " && "same" }, cells(row[0], "removed"), cells(row[1], "added"))
            : h("tr", { class: "gap" }, h("td", { colspan: 4 }, "⋯")),
        ),
      ),
    ),
  );
}

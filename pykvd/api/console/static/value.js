// A value as people read it: JSON, YAML, text, hexadecimal, or what Kubernetes stores.

import { EMPTY, equal, hexDump, show, startsWith, toText, visible } from "./bytes.js";
import { sideBySide } from "./diff.js";
import { button, facts, h, marked, note } from "./dom.js";
import { hex, size } from "./format.js";
import { highlight, jsonFault, languageOf, TOKENS, yamlFault, yamlLibrary } from "./syntax.js";

const PIECE = 64 * 1024;
const PREVIEW = 200;
const KUBERNETES = new Uint8Array([0x6b, 0x38, 0x73, 0]);

/** JSON with one member a line. Its tokens stay as they are, so that long numbers keep their digits; so does a last line end. */
export function formatJson(text) {
  let depth = 0;
  let made = "";
  let last = "";
  const line = () => `\n${"  ".repeat(depth)}`;
  for (const [token] of text.matchAll(TOKENS)) {
    const opened = last === "{" || last === "[";
    if (token === "}" || token === "]") {
      depth -= 1;
      made += opened ? token : line() + token;
    } else {
      if (opened || last === ",") made += line();
      made += token === ":" ? ": " : token;
      if (token === "{" || token === "[") depth += 1;
    }
    last = token;
  }
  return text.endsWith("\n") ? `${made}\n` : made;
}

const isStructured = (text) => /^\s*[[{]/.test(text) && !jsonFault(text);

/** Control characters that are not white space. */
const BINARY = /[\0-\x08\x0e-\x1f\x7f]/;
const INVISIBLE = /(?![\t\n\r])[\p{Cc}\p{Cf}]/gu;

/** Two values side by side, in hexadecimal if text would hide bytes. JSON is formatted, unless that would hide a CR or the whole difference. */
function valueDiff(before, after, titles) {
  const texts = [before, after].map(toText);
  const isBinary = texts.some((text) => text === null || BINARY.test(text));
  if (isBinary || texts[0].replace(INVISIBLE, "") === texts[1].replace(INVISIBLE, "")) return sideBySide(hexDump(before), hexDump(after), titles);
  const formatted = texts.map((text) => (isStructured(text) ? formatJson(text) : text));
  const hides = formatted[0] === formatted[1] || texts.some((text) => text.includes("\r"));
  return sideBySide(...(hides ? texts : formatted), titles);
}

/** The one review of a key: how its `{value, lease}` changes; a missing side is no key. A `ttl` stands for a new lease. */
export function pairDiff(before, after, titles = ["Current", "New"]) {
  const [old, now] = [before, after].map((pair) => pair?.value ?? EMPTY);
  const [from, to] = [before, after].map((pair) => (pair?.ttl ? `a new one with a TTL of ${pair.ttl} s` : pair?.lease && pair.lease !== "0" ? hex(pair.lease) : "none"));
  const lease = from === to ? from !== "none" && `${from}, as before` : `${from} → ${to}`;
  return [
    equal(old, now) ? note(before && after ? "The value stays the same." : "The value is empty.") : valueDiff(old, now, titles),
    lease && h("p", {}, `Lease: ${lease}`),
  ];
}

/** The fields of a protobuf message, by number; null if the bytes are not a message. */
function fields(bytes) {
  const found = new Map();
  let at = 0;
  const varint = () => {
    let value = 0;
    for (let shift = 1; at < bytes.length; shift *= 128) {
      const byte = bytes[at++];
      value += (byte & 127) * shift;
      if (byte < 128) return value;
    }
    return NaN;
  };
  while (at < bytes.length) {
    const tag = varint();
    const kind = tag % 8;
    let value;
    if (kind === 0) value = varint();
    else if (kind === 2) {
      const length = varint();
      value = bytes.subarray(at, at + length);
      at += length;
    } else if (kind === 1 || kind === 5) at += kind === 1 ? 8 : 4;
    else return null;
    if (Number.isNaN(tag) || !(at <= bytes.length)) return null;
    const number = Math.floor(tag / 8);
    if (!found.has(number)) found.set(number, value);
  }
  return found;
}

/** Kind, version, name and namespace of an object that Kubernetes stored as protobuf; else null. */
function kubernetes(bytes) {
  if (!startsWith(bytes, KUBERNETES)) return null;
  const unknown = fields(bytes.subarray(4));
  const type = unknown?.get(1) instanceof Uint8Array && fields(unknown.get(1));
  if (!type) return null;
  const text = (value) => (value instanceof Uint8Array ? (toText(value) ?? "") : "");
  const raw = unknown.get(2) instanceof Uint8Array ? fields(unknown.get(2)) : null;
  const meta = raw?.get(1) instanceof Uint8Array ? fields(raw.get(1)) : null;
  return {
    kind: text(type.get(2)),
    version: text(type.get(1)),
    name: text(meta?.get(1)),
    namespace: text(meta?.get(3)),
    uid: text(meta?.get(5)),
  };
}

/** Show a long text, or bytes, `length` units at a time: browsers are slow with megabytes at once. */
function pieces(text, paint, length = PIECE) {
  const block = h("pre", { class: "value", tabindex: 0, "aria-label": "Value" });
  let shown = 0;
  const more = button("", add);
  function add() {
    // A CRLF stays in one piece.
    const end = shown + length + (text.startsWith?.("\r\n", shown + length - 1) ? 1 : 0);
    for (const part of [paint(text.slice(shown, end), { at: shown, start: !shown, end: end >= text.length })].flat()) block.append(part);
    shown = end;
    more.hidden = shown >= text.length;
    more.textContent = `Show more (${size(text.length - shown)} left)`;
  }
  add();
  return h("div", {}, block, more);
}

/** JSON as YAML. Parsing would round numbers, and merge or reorder names, so placeholders stand in for both. */
function jsonToYaml(text, dump) {
  const mark = `x${Math.random().toString(36).slice(2)}x`;
  const stored = [];
  const masked = formatJson(text).replace(TOKENS, (token, at, all) => {
    const name = all[at + token.length] === ":" && dump(JSON.parse(token), { lineWidth: -1 }).trimEnd();
    if (!name && !/^[-\d]/.test(token)) return token;
    return `"${mark}${stored.push(name && !name.includes("\n") ? name : token) - 1}"`;
  });
  return dump(JSON.parse(masked), { lineWidth: 100 }).replace(new RegExp(`${mark}(\\d+)`, "g"), (_, index) => stored[index]);
}

async function yaml(text) {
  const paint = (piece) => highlight(piece, "YAML");
  if (isStructured(text)) return pieces(jsonToYaml(text, (await yamlLibrary()).dump), paint);
  const fault = await yamlFault(text);
  return h("div", {}, fault && note(`Not valid YAML: ${fault}`), pieces(text, paint));
}

/** The text of the first bytes of a value, or null. The cut may fall inside a character, which has up to four bytes. */
export const textOfStart = (start) => [0, 1, 2, 3].map((less) => toText(start.subarray(0, start.length - less))).find((each) => each !== null) ?? null;

/** A value in one short line. */
export function preview(bytes) {
  const found = kubernetes(bytes);
  if (found) return `${found.kind} ${[found.namespace, found.name].filter(Boolean).join("/")}`;
  const isCut = bytes.length > PREVIEW;
  const text = isCut ? textOfStart(bytes.subarray(0, PREVIEW)) : toText(bytes);
  const more = isCut ? " …" : "";
  if (text === null) return show(bytes.subarray(0, PREVIEW)) + more;
  // Spaces at the ends stay, so that they are marked.
  const squeeze = (run, at, all) => (at && at + run.length < all.length ? " " : run.replace(/[\r\n]/g, ""));
  return visible((text + more).replace(/\s+/g, squeeze));
}

function object(found) {
  return h("div", {}, facts(Object.entries(found).filter(([, value]) => value)), note("Kubernetes stores this object as protobuf; kubectl shows all of it."));
}

/** The views that suit a value, `{name: () => element}`, the best one first. */
export function views(bytes) {
  const text = toText(bytes);
  const found = kubernetes(bytes);
  const all = {};
  if (found) all.Object = () => object(found);
  if (text !== null && !text.includes("\0")) {
    const structured = isStructured(text);
    if (structured) all.JSON = () => pieces(formatJson(text), (piece) => highlight(piece, "JSON"));
    if (languageOf(text) === "YAML") all.YAML = () => yaml(text);
    all.Text = () => pieces(text, marked);
    if (structured || text.includes(":")) all.YAML = () => yaml(text);
  }
  all.Hex = () => pieces(bytes, (piece, { at }) => `${hexDump(piece, at)}\n`, PIECE / 4);
  return all;
}

// The files of `pykvctl export` and `import`: a JSON or YAML mapping of keys to values, or JSON Lines
// of `{"key": ..., "value": ...}`. Binary data is `!!binary` in YAML and `{"base64": ...}` in JSON,
// or `base64:...` as the name in a JSON object.

import { fromBase64, fromText, show, toBase64, toText } from "./bytes.js";
import { jsonFault, yamlLibrary } from "./syntax.js";

/** Names of the formats, by file extension. */
export const FORMATS = { yaml: "YAML", json: "JSON", jsonl: "JSON Lines" };
const BINARY_KEY = "base64:";
const NESTED = "a value must be text; put a nested document into quotes";
/** What follows a key whose value is a comment. */
const COMMENT_AS_VALUE = /["']?[ \t]*:[ \t]+#\S/y;

const textIn = (bytes) => (bytes.includes(0) ? null : toText(bytes));

function jsonValue(bytes) {
  const text = textIn(bytes);
  return text === null ? `{"base64": "${toBase64(bytes)}"}` : JSON.stringify(text);
}

function jsonName(key) {
  const text = textIn(key);
  return JSON.stringify(text === null || text.startsWith(BINARY_KEY) ? BINARY_KEY + toBase64(key) : text);
}

/** The parts of a file with the pairs that `batches` yields. */
export async function writeExport(format, batches) {
  const { dump, DUMP_SCHEMA, realMapTag } = format === "yaml" ? await yamlLibrary() : {};
  const write = {
    json: (pairs, first) => (first ? "{" : ",") + pairs.map(({ key, value }) => `\n  ${jsonName(key)}: ${jsonValue(value)}`).join(","),
    jsonl: (pairs) => pairs.map(({ key, value }) => `{"key": ${jsonValue(key)}, "value": ${jsonValue(value)}}\n`).join(""),
    yaml(pairs) {
      const mapping = new Map(pairs.map(({ key, value }) => [textIn(key) ?? key, textIn(value) ?? value]));
      // The next batch continues the document, so it must not be ended.
      return dump(mapping, { lineWidth: -1, schema: DUMP_SCHEMA.withTags(realMapTag) }).replace(/\n\.\.\.\n$/, "\n");
    },
  }[format];
  const parts = [];
  for await (const pairs of batches) {
    // The browser may keep a blob on disk.
    if (pairs.length) parts.push(new Blob([write(pairs, !parts.length)]));
  }
  if (!parts.length) return format === "jsonl" ? [] : ["{}\n"];
  return format === "json" ? [...parts, "\n}\n"] : parts;
}

class LineError extends Error {
  constructor(line, message) {
    super(`line ${line}: ${message}`);
  }
}

/** A function that gives the line of a position in `text`; positions must not decrease. */
function lineCounter(text) {
  let [line, end] = [1, text.indexOf("\n")];
  return (position) => {
    for (; end >= 0 && end < position; end = text.indexOf("\n", end + 1)) line += 1;
    return line;
  };
}

function bytesOf(text, isBase64, line) {
  if (!text.isWellFormed()) throw new LineError(line, "half of a surrogate pair");
  try {
    return isBase64 ? fromBase64(text) : fromText(text);
  } catch {
    throw new LineError(line, "bad base64");
  }
}

/** Tokenize JSON text. JSON.parse reports no lines, hides duplicate names and rounds numbers. */
class JsonReader {
  constructor(text) {
    this.tokens = text.matchAll(/"[^"\\\n]*(?:\\.[^"\\\n]*)*"|[\w.+-]+|\S/g);
    this.lineOf = lineCounter(text);
    this.line = 1;
    this.take();
  }

  /** Move on to the next token, which is empty at the end; returns the one before. */
  take() {
    const taken = this.token;
    const { value } = this.tokens.next();
    this.token = value?.[0] ?? "";
    if (value) this.line = this.lineOf(value.index);
    return taken;
  }

  expect(wanted, holds = this.token === wanted) {
    if (!holds) throw new LineError(this.line, `expected ${wanted}, found ${this.token.slice(0, 30) || "the end of the file"}`);
    return this.take();
  }

  string() {
    return JSON.parse(this.expect("text in double quotes", this.token[0] === '"' && !jsonFault(this.token)));
  }

  /** The names of an object, as `[name, line]`; the caller reads the value of each. */
  *names() {
    this.expect("{");
    for (let first = true; this.token !== "}"; first = false) {
      if (!first) this.expect("a comma or }", this.token === ",");
      const { line } = this;
      const name = this.string();
      this.expect(":");
      yield [name, line];
    }
    this.take();
  }

  /** A value; numbers and booleans are taken as they are written. */
  data() {
    const { token, line } = this;
    if (/^(true|false|-?\d[\d.eE+-]*)$/.test(token)) return fromText(this.take());
    if (token !== "{" && token !== "[") return bytesOf(this.string(), false, line);
    const names = this.names();
    const text = token === "{" && names.next().value?.[0] === "base64" ? this.string() : null;
    if (text === null || !names.next().done) throw new LineError(line, NESTED);
    return bytesOf(text, true, line);
  }
}

function* json(text) {
  const reader = new JsonReader(text);
  for (const [name, line] of reader.names()) {
    const binary = name.startsWith(BINARY_KEY);
    yield { line, key: bytesOf(binary ? name.slice(BINARY_KEY.length) : name, binary, line), value: reader.data() };
  }
  reader.expect("the end of the file", !reader.token);
}

function* jsonLines(text) {
  for (const reader = new JsonReader(text); reader.token; ) {
    const { line } = reader;
    const fields = Array.from(reader.names(), ([name]) => [name, reader.data()]);
    const { key, value } = Object.fromEntries(fields);
    if (fields.length !== 2 || !key || !value) throw new LineError(line, 'expected exactly the fields "key" and "value"');
    yield { line, key, value };
  }
}

/** Reads the parser's events, in which `no`, `007` and `1e3` are still text. */
function* yaml(text, { EVENT_ID, getScalarValue, parseEvents }) {
  let events;
  try {
    events = parseEvents(text, {});
  } catch (error) {
    throw new LineError((error.mark?.line ?? 0) + 1, error.reason ?? error.message);
  }
  const lineOf = lineCounter(text);
  const startOf = (event) => lineOf(event?.start ?? event?.valueStart ?? event?.anchorStart ?? 0);
  const data = (event, line) => {
    if (event.type !== EVENT_ID.SCALAR) throw new LineError(line, event.type === EVENT_ID.ALIAS ? "aliases are not supported" : NESTED);
    const tag = event.tagStart < 0 ? "!!str" : text.slice(event.tagStart, event.tagEnd);
    if (tag !== "!!str" && tag !== "!!binary") throw new LineError(line, `unknown tag ${tag}; put the value into quotes`);
    if (event.anchorStart >= 0 && event.valueStart < 0 && event.tagStart < 0) throw new LineError(line, "& begins an anchor; put the value into quotes");
    return bytesOf(getScalarValue(text, event), tag === "!!binary", line);
  };
  const marks = (word) => text.match(new RegExp(`^# ${word} of pykvctl export\\s*$`, "gm"))?.length ?? 0;
  if (marks("begin") > marks("end")) throw new LineError(lineOf(text.length - 1), "the export is cut off; if it is whole, append the line `# end of pykvctl export`");
  if (!events.length) return;
  if (events[1].type !== EVENT_ID.MAPPING) throw new LineError(startOf(events[1]), "expected `key: value`");
  let at = 2;
  for (; events[at].type !== EVENT_ID.POP; at += 2) {
    const line = startOf(events[at]);
    const [key, value] = [data(events[at], line), data(events[at + 1], line)];
    // YAML takes the value in `color: #ff0000` for a comment.
    COMMENT_AS_VALUE.lastIndex = events[at].valueEnd;
    if (!value.length && COMMENT_AS_VALUE.test(text)) throw new LineError(line, "# begins a comment; put the value into quotes");
    yield { line, key, value };
  }
  // A closing `---` begins a document too, but an empty one.
  const more = events.slice(at).find((event) => (event.start ?? event.valueStart ?? event.anchorStart) >= 0);
  if (more) throw new LineError(startOf(more), "a second document begins");
}

/** The text of a file in UTF-8, or in UTF-16 with a byte order mark, as PowerShell writes it. */
async function textOf(file) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const encoding = { 0xff: "utf-16le", 0xfe: "utf-16be" }[bytes[0]] ?? "utf-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    const text = new TextDecoder(encoding).decode(bytes);
    throw new LineError(lineCounter(text)(text.indexOf("\ufffd")), "this is not UTF-8");
  }
}

/** The keys of a file, as `{line, key, value}`. Throws an error that names the file and the line. */
export async function readExport(file) {
  try {
    const text = await textOf(file);
    const isLines = file.name.endsWith(".jsonl") || (/^\s*\{[ \t]*"(key|value)"\s*:/.test(text) && !file.name.endsWith(".json"));
    const found = isLines ? jsonLines(text) : /^\s*\{/.test(text) ? json(text) : yaml(text, await yamlLibrary());
    const pairs = new Map();
    for (const pair of found) {
      const earlier = pairs.get(toBase64(pair.key));
      if (earlier) throw new LineError(pair.line, `${show(pair.key)} is already in line ${earlier.line}`);
      if (!pair.key.length) throw new LineError(pair.line, "the key is empty");
      pairs.set(toBase64(pair.key), pair);
    }
    return [...pairs.values()];
  } catch (error) {
    throw new Error(`${file.name}, ${error.message}`);
  }
}

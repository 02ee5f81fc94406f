// The files of `pykvctl export` and `import`: one record for each key, `{key, value}`, as a JSON or
// YAML list or as JSON Lines. Bytes that are not UTF-8 stand in `key_base64` or `value_base64`.

import { fromBase64, fromText, show, toBase64, toText } from "./bytes.js";
import { jsonFault, jsonFaultPosition, TOKENS, yamlLibrary } from "./syntax.js";

/** Names by extension. */
export const FORMATS = { json: "JSON", yaml: "YAML", jsonl: "JSON Lines" };

function recordOf(pair) {
  const field = (name) => {
    const text = toText(pair[name]);
    return text === null ? [`${name}_base64`, toBase64(pair[name])] : [name, text];
  };
  return Object.fromEntries([field("key"), field("value")]);
}

/** The parts of a file with the pairs that `batches` yields. */
export async function writeExport(format, batches) {
  const { dump } = format === "yaml" ? await yamlLibrary() : {};
  const write = {
    json: (records, first) => `${first ? "[" : ","}\n${records.map((each) => `  ${JSON.stringify(each)}`).join(",\n")}`,
    jsonl: (records) => records.map((each) => `${JSON.stringify(each)}\n`).join(""),
    yaml: (records) => dump(records, { lineWidth: -1 }),
  }[format];
  const parts = [];
  for await (const pairs of batches) {
    // The browser may keep a blob on disk.
    if (pairs.length) parts.push(new Blob([write(pairs.map(recordOf), !parts.length)]));
  }
  if (!parts.length) return format === "jsonl" ? [] : ["[]\n"];
  return format === "json" ? [...parts, "\n]\n"] : parts;
}

class LineError extends Error {
  constructor(line, message) {
    super(`line ${line}: ${message}`);
  }
}

const LIST = "expected a list of records with a key and a value";

/** A function that gives the line of a position in `text`; positions must not decrease. */
function lineCounter(text) {
  let [line, end] = [1, text.indexOf("\n")];
  return (position) => {
    for (; end >= 0 && end < position; end = text.indexOf("\n", end + 1)) line += 1;
    return line;
  };
}

function* jsonLines(text) {
  for (const [at, line] of text.split("\n").entries()) {
    if (!line.trim()) continue;
    if (jsonFault(line)) throw new LineError(at + 1, "this is not a JSON record on one line");
    yield [at + 1, JSON.parse(line)];
  }
}

function* json(text) {
  const lineOf = lineCounter(text);
  if (jsonFault(text)) throw new LineError(lineOf(jsonFaultPosition(text)), "this is not valid JSON");
  const records = JSON.parse(text);
  let [depth, at] = [0, 0];
  for (const { 0: token, index } of text.matchAll(TOKENS)) {
    if (token === "]" || token === "}") depth -= 1;
    else if (depth === 1 && token !== ",") yield [lineOf(index), records[at++]];
    if (token === "[" || token === "{") depth += 1;
  }
}

/** All scalars are text: `no`, `007` and `1e3` stay as they are written. */
function* yaml(text, { EVENT_ID, FAILSAFE_SCHEMA, load, parseEvents }) {
  let records;
  try {
    records = load(text, { schema: FAILSAFE_SCHEMA });
  } catch (error) {
    throw new LineError((error.mark?.line ?? 0) + 1, error.reason ?? error.message);
  }
  if (!Array.isArray(records)) throw new LineError(1, LIST);
  const lineOf = lineCounter(text);
  let [depth, at] = [0, 0];
  for (const { type, start, valueStart } of parseEvents(text, {})) {
    if (type === EVENT_ID.POP) depth -= 1;
    else if (depth === 2) yield [lineOf(start ?? valueStart), records[at++]];
    if ([EVENT_ID.DOCUMENT, EVENT_ID.SEQUENCE, EVENT_ID.MAPPING].includes(type)) depth += 1;
  }
}

function pairOf(line, record) {
  if (record?.constructor !== Object) throw new LineError(line, LIST);
  const unknown = Object.keys(record).find((name) => !/^(key|value)(_base64)?$/.test(name));
  if (unknown) throw new LineError(line, `unknown field ${unknown}`);
  const field = (name) => {
    const given = [name, `${name}_base64`].filter((each) => each in record);
    if (given.length !== 1) throw new LineError(line, `expected either ${name} or ${name}_base64`);
    const text = record[given[0]];
    if (typeof text !== "string" || !text.isWellFormed()) throw new LineError(line, `${given[0]} must be a string`);
    try {
      return given[0] === name ? fromText(text) : fromBase64(text);
    } catch {
      throw new LineError(line, `${given[0]} is not base64`);
    }
  };
  const pair = { line, key: field("key"), value: field("value") };
  if (!pair.key.length) throw new LineError(line, "the key is empty");
  return pair;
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
    if (!text.trim()) throw new LineError(1, "the file is empty");
    const first = /\.ya?ml$/i.test(file.name) ? "" : text.trimStart()[0];
    const records = first === "{" ? jsonLines(text) : first === "[" ? json(text) : yaml(text, await yamlLibrary());
    const pairs = new Map();
    for (const [line, record] of records) {
      const pair = pairOf(line, record);
      const earlier = pairs.get(toBase64(pair.key));
      if (earlier) throw new LineError(line, `${show(pair.key)} is already in line ${earlier.line}`);
      pairs.set(toBase64(pair.key), pair);
    }
    return [...pairs.values()];
  } catch (error) {
    throw new Error(`${file.name}, ${error.message}`);
  }
}

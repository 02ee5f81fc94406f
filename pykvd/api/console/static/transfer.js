// Rename, copy, upload, export and import: what each asks for, and the plan that it makes.

import { act, field, keyField, paragraphs } from "./act.js";
import { between, range } from "./api.js";
import { after, compare, concat, EMPTY, endsWith, equal, fromShown, fromText, prefixRange, show, startsWith, toBase64 } from "./bytes.js";
import { change } from "./changes.js";
import { download, h, replace } from "./dom.js";
import { consent } from "./edit.js";
import { FORMATS, readExport, writeExport } from "./exports.js";
import { count, counted, size } from "./format.js";
import { foldersOf } from "./level.js";
import { some } from "./list.js";
import { readKeys, scan, sizeOf } from "./scan.js";

/** A plan is held in the browser's memory. */
const KEYS_MAX = 100000;
const BYTES_MAX = 128 * 1024 * 1024;

const tooMuch = () => new Error(`The console changes at most ${count(KEYS_MAX)} keys or ${size(BYTES_MAX)} at once. Use pykvctl export and pykvctl import.`);

const byKey = (pairs) => new Map(pairs.map((pair) => [toBase64(pair.key), pair]));

/** All pairs of a range: `{pairs, revision}`. */
async function readAll(bounds, signal) {
  const pairs = [];
  let [bytes, revision] = [0, 0];
  for await (const part of scan(bounds, { signal })) {
    bytes += sizeOf(part.pairs);
    if (part.count > KEYS_MAX || bytes > BYTES_MAX) throw tooMuch();
    pairs.push(...part.pairs);
    revision = part.revision;
  }
  return { pairs, revision };
}

/** The pairs that these keys have now, by key in base64. */
async function current(keys, signal) {
  if (!keys.length) return new Map();
  // Reading a range takes far fewer requests, unless it holds many other keys.
  const sorted = keys.toSorted(compare);
  const span = [sorted[0], after(sorted.at(-1))];
  const counting = range({ ...between(...span), count_only: true }, { signal });
  if (await counting.then(({ count: held }) => held <= keys.length, () => false)) {
    const wanted = new Set(keys.map(toBase64));
    return byKey((await readAll(span, signal)).pairs.filter(({ key }) => wanted.has(toBase64(key))));
  }
  return byKey((await readKeys(keys.map((key) => ({ key })), { signal })).filter(Boolean));
}

/** Steps that give keys these values. A key that has its value is left alone; one with a lease keeps it. */
async function writing(wanted, signal) {
  const now = await current(wanted.map(({ key }) => key), signal);
  const all = wanted.map(({ key, value }) => {
    const old = now.get(toBase64(key));
    return { key, value, old, lease: old?.lease };
  });
  const steps = all.filter(({ old, value }) => !old || !equal(old.value, value));
  return { steps, notes: steps.length < all.length ? [`Unchanged: ${counted(all.length - steps.length, "key")}.`] : [] };
}

/** Name the keys that other clients have written into a range while it was renamed to `targets`. */
async function leftBehind(source, targets) {
  const { pairs } = await range({ ...between(...source), keys_only: true, limit: 2 * KEYS_MAX });
  const own = new Set(targets.map(toBase64));
  const names = pairs.filter(({ key }) => !own.has(toBase64(key))).map(({ key }) => show(key));
  return names.length > 0 && `Written meanwhile, and still under the old name: ${some(names)}. Stop the client that writes there, and rename again.`;
}

/** Rename or copy a key, or with a `separator` all keys of a folder. Resolves to the new name if that was done. */
export async function relocate(path, { separator, renames }) {
  const folder = Boolean(separator);
  const action = renames ? "Rename" : "Copy";
  const name = h("input", { value: show(path), required: true });
  const typed = () => {
    const bytes = fromShown(name.value);
    // A folder stays one: else its new name would run into the names of its keys.
    return folder && endsWith(path, separator) && !endsWith(bytes, separator) ? concat(bytes, separator) : bytes;
  };
  const source = folder ? prefixRange(path) : [path, after(path)];
  const prepare = async (signal) => {
    const target = typed();
    if (equal(target, path)) throw new Error("Enter another name.");
    const { pairs, revision } = await readAll(source, signal);
    const keys = pairs.map(({ key }) => concat(target, key.subarray(path.length)));
    const now = await current(keys, signal);
    const both = folder && [...now.values()].find(({ key }) => startsWith(key, path));
    if (both) throw new Error(`${show(both.key)} would be both a source and a destination. Choose another prefix.`);
    const all = pairs.map((pair, at) => ({ key: keys[at], old: now.get(toBase64(keys[at])), value: pair.value, lease: pair.lease, from: renames ? pair : null }));
    const steps = all.filter(({ old, value, lease }) => renames || !old || !equal(old.value, value) || old.lease !== lease);
    const notes = [renames && "The history stays with the old names.", pairs.some(({ lease }) => lease !== "0") && "Keys with a lease stay attached to it."];
    return renames ? { steps, revision, ranges: [source], notes, check: () => leftBehind(source, keys) } : { steps, notes };
  };
  const wider = folder && renames && consent(path, separator).label;
  return (await change(`${action} ${show(path)}`, [keyField(folder ? "New prefix" : "New name", name), wider], action, prepare)) && typed();
}

/** Write files as keys below a folder, or one file as the value of a key. */
export function upload(path, { folder }) {
  const input = h("input", { type: "file", multiple: folder, required: true });
  const prepare = async (signal) => {
    const files = [...input.files];
    if (files.reduce((sum, file) => sum + file.size, 0) > BYTES_MAX) throw tooMuch();
    const read = async (file) => ({ key: folder ? concat(path, fromText(file.name)) : path, value: new Uint8Array(await file.arrayBuffer()) });
    return writing(await Promise.all(files.map(read)), signal);
  };
  const content = field(folder ? "Files; each becomes a key with the name of the file" : "File with the new value", input);
  return change(`Upload to ${show(path) || "the root"}`, content, "Upload", prepare);
}

/** The folders that hold all `pairs`, from the root down. */
function commonFolders(pairs, separator) {
  return [EMPTY, separator, ...foldersOf(pairs[0].key, separator)].filter((folder) => pairs.every(({ key }) => startsWith(key, folder)));
}

/** The keys of an export, as `{line, key, value}`; at least one. */
async function readImport(file) {
  if (file.size > BYTES_MAX) throw tooMuch();
  const pairs = await readExport(file);
  if (!pairs.length) throw new Error(`${file.name} has no keys.`);
  if (pairs.length > KEYS_MAX) throw tooMuch();
  return pairs;
}

/** Steps that delete the `pairs` without a lease that are not `wanted`. */
function pruning(pairs, wanted) {
  const kept = byKey(wanted);
  const all = [...wanted, ...pairs.filter(({ key }) => !kept.has(toBase64(key)))].sort((a, b) => compare(a.key, b.key));
  return all.flatMap((old, at) => (old.lease === "0" ? { key: old.key, old, value: null, follows: all[at - 1]?.lease === "0" } : []));
}

/** Write the keys of an export, with their prefix From replaced by To, which is `prefix` at first. Resolves to To if that was done. */
export async function importInto(prefix, separator) {
  const input = h("input", { type: "file", required: true, onchange: readFile });
  const from = h("select", { onchange: choose });
  const to = h("input", { value: show(prefix), placeholder: "the root", oninput: showChoices });
  const prune = h("input", { type: "checkbox", onchange: showChoices });
  const wider = h("div");
  /** The file's pairs, a promise that they are read, and the prefixes that From offers after its empty choice. */
  let [pairs, reading, sources] = [[], null, []];
  let isChosen = false;
  const source = () => sources[from.selectedIndex - 1];

  function target() {
    const typed = fromShown(to.value);
    // A folder stays one: else its new name would run into the names of its keys.
    const runsOn = source() && !equal(source(), typed) && !startsWith(pairs[0].key.subarray(source().length), separator);
    return runsOn && typed.length && !endsWith(typed, separator) ? concat(typed, separator) : typed;
  }

  function readFile() {
    const [file] = input.files;
    [pairs, sources, isChosen] = [[], [], false];
    reading = file && readImport(file).then((read) => file === input.files[0] && (pairs = read));
    // The review shows what is wrong with the file.
    reading?.catch(() => {}).then(showChoices);
  }

  function choose() {
    isChosen = Boolean(source());
    showChoices();
  }

  /** Until the user chooses, From is To if all keys lie below To, and empty otherwise. */
  function showChoices() {
    if (!isChosen) {
      const typed = fromShown(to.value);
      const folders = pairs.length ? commonFolders(pairs, separator) : [];
      const holdsAll = pairs.length > 0 && pairs.every(({ key }) => startsWith(key, typed));
      sources = holdsAll && !folders.some((each) => equal(each, typed)) ? [...folders, typed] : folders;
      replace(from, h("option"), sources.map((each) => h("option", { selected: equal(each, typed) }, show(each) || "the root")));
    }
    replace(wider, prune.checked && consent(target(), separator).label);
  }

  async function prepare(signal) {
    await reading;
    const folder = target();
    if (!source()) {
      const outside = pairs.find(({ key }) => !startsWith(key, folder));
      const reason = outside ? `${input.files[0].name}, line ${outside.line}: ${show(outside.key)} is not below ${show(folder)}. ` : "";
      throw new Error(`${reason}Choose under From which folder of the file becomes ${show(folder) || "the root"}.`);
    }
    const wanted = pairs.map(({ key, value }) => ({ key: concat(folder, key.subarray(source().length)), value }));
    const [given, made] = [pairs[0].key, wanted[0].key].map((key) => h("code", {}, show(key)));
    const plan = { ...(await writing(wanted, signal)), details: h("p", {}, "The file's first key, ", given, ", becomes ", made, ".") };
    if (!prune.checked) return plan;
    const found = await readAll(prefixRange(folder), signal);
    return { ...plan, steps: [...pruning(found.pairs, wanted), ...plan.steps], revision: found.revision, ranges: [prefixRange(folder)] };
  }

  const fields = [
    field("File of the console or of pykvctl export: JSON, YAML or JSON Lines", input),
    field("From ", from),
    keyField("To", to),
    h("label", {}, prune, " Delete the keys in that folder that the file does not have, except those with a lease"),
    wider,
  ];
  return (await change("Import", fields, "Import", prepare)) && target();
}

/** The last part of a key or prefix, as the name of a file. */
export const fileName = (path) => show(path).split("/").findLast(Boolean) ?? "keys";

/** Save the keys below `prefix`, as they are at one revision, in a file. */
export function exportFrom(prefix, revision) {
  const format = h("select", {}, Object.entries(FORMATS).map(([value, name]) => h("option", { value }, name)));
  const leased = h("input", { type: "checkbox" });
  const save = async ({ signal, say }) => {
    let [read, keys, at] = [0, 0, 0];
    async function* parts() {
      for await (const part of scan(prefixRange(prefix), { revision, signal })) {
        say(`${count(read)} of ${counted(read + part.count, "key")} read`);
        const pairs = part.pairs.filter(({ lease }) => leased.checked || lease === "0");
        [read, keys, at] = [read + part.pairs.length, keys + pairs.length, part.revision];
        yield pairs;
      }
    }
    download(`${fileName(prefix)}.${format.value}`, await writeExport(format.value, parts()));
    return { done: `${counted(keys, "key")} exported at revision ${at}.${read > keys ? ` Left out: ${counted(read - keys, "key")} with a lease.` : ""}` };
  };
  const content = [
    paragraphs("The file has the keys and values of one revision. pykvctl import reads it too."),
    field("Format ", format),
    h("label", {}, leased, " Include keys with a lease; an import makes them permanent"),
  ];
  return act(`Export ${show(prefix) || "all keys"}`, { content, action: "Export", read: save });
}

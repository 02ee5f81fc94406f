// Recognises, checks and highlights JSON and YAML. Highlighting also works on text that is broken.

import { h } from "./dom.js";

export const TOKENS = /"(?:[^"\\\n]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g;

/** The start of JSON, but not an INI or TOML section such as [db]. */
const JSON_START = /^\s*(\{|(\[\s*)+([\]{"]|(-?[\d.e+]+|true|false|null)\s*([,\]]|$)|$))/;

/** Load the library. As in start.js, a failed load is repeated. */
export const yamlLibrary = (tries = 10) =>
  import("./vendor/js-yaml.js").catch((error) => (tries ? new Promise((resolve) => setTimeout(resolve, 300)).then(() => yamlLibrary(tries - 1)) : Promise.reject(error)));

/** "JSON", "YAML" or "Text", by the extension of `name` or else by how the text begins. */
export function languageOf(text, name = "") {
  if (/\.ya?ml$/i.test(name)) return "YAML";
  if (/\.json$/i.test(name) || JSON_START.test(text)) return "JSON";
  const first = text.slice(0, 4096).split("\n").find((line) => !/^\s*(#|$)/.test(line)) ?? "";
  return /^\s*(---|- |("[^"]*"|'[^']*'|[\w./-]+):(\s|$))/.test(first) ? "YAML" : "Text";
}

/** Why a text is not valid JSON; empty if it is valid. */
export function jsonFault(text) {
  try {
    JSON.parse(text);
    return "";
  } catch (error) {
    return error.message;
  }
}

/** Why a text is not valid YAML; empty if it is valid. */
export async function yamlFault(text) {
  const { loadAll } = await yamlLibrary();
  try {
    loadAll(text);
    return "";
  } catch ({ reason, mark, message }) {
    // Tags such as !Ref are defined by the application that reads the value.
    if (/^unknown .*tag/.test(reason)) return "";
    return mark ? `line ${mark.line + 1}: ${reason}` : message;
  }
}

const token = (kind, text) => (kind ? h("span", { class: `token-${kind}` }, text) : text);

function kindOf(scalar) {
  if (/^-?\d[\d.eE+-]*$/.test(scalar)) return "number";
  if (/^(true|false|null|~)$/.test(scalar)) return "word";
  return /^["']/.test(scalar) ? "string" : "";
}

function json(text) {
  const parts = [];
  let at = 0;
  for (const { 0: found, index } of text.matchAll(TOKENS)) {
    const kind = text[index + found.length] === ":" ? "member" : kindOf(found);
    if (!kind) continue;
    parts.push(text.slice(at, index), token(kind, found));
    at = index + found.length;
  }
  return [...parts, text.slice(at)];
}

/** Indentation and dashes; a mapping key; the space after it; the rest. */
const YAML_LINE = /^(\s*(?:- +)*)(?:("[^"]*"|'[^']*'|[^\s#"'[{].*?)(:(?:\s+|$)))?(.*)$/s;
/** A value, in which a quoted part may hold "#"; its comment. */
const YAML_VALUE = /^((?:"(?:[^"\\]|\\.)*"|'[^']*')?.*?)((?:^|\s)#.*)?$/s;

function yaml(text) {
  // Lines that are indented further than this belong to a block scalar.
  let block = Infinity;
  return text.split(/(?<=\n)/).flatMap((line) => {
    if (!line.trim() || line.search(/\S/) > block) return token("string", line);
    const [, indent, key = "", colon = "", rest] = YAML_LINE.exec(line);
    const [, value, comment = ""] = YAML_VALUE.exec(rest);
    const opens = /^[|>][+\-\d]*\s*$/.test(value);
    block = opens ? (key ? indent.length : line.search(/\S/)) : Infinity;
    const painted = /^[[{]/.test(value) ? json(value) : [token(kindOf(value.trim()) || (value.trim() && !opens && "string"), value)];
    return [indent, token(key && "member", key), colon, ...painted, token(comment && "comment", comment)];
  });
}

/** The text as nodes with colours. */
export function highlight(text, language) {
  const nodes = document.createDocumentFragment();
  for (const part of { JSON: json, YAML: yaml }[language]?.(text) ?? [text]) {
    if (part) nodes.append(part);
  }
  return nodes;
}

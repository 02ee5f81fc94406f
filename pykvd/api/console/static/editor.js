// The field in which a value is edited: highlighted and checked text, or hexadecimal for binary values.

import { fromHex, fromText, toHex, toText } from "./bytes.js";
import { button, h } from "./dom.js";
import { LineEnds } from "./line-ends.js";
import { highlight, jsonFault, languageOf, yamlFault } from "./syntax.js";
import { formatJson } from "./value.js";

/** Longer texts are not highlighted, and are checked only for the review: typing would lag. */
const LIVE_MAX = 50000;

async function faultOf(text, language) {
  if (language === "Hex") return fromHex(text) ? "" : "This is not hexadecimal.";
  const fault = await { JSON: jsonFault, YAML: yamlFault }[language]?.(text);
  return fault ? `Not valid ${language}: ${fault}` : "";
}

/** An editor for `bytes`, the value of the key `name`. */
export function editor(bytes, name) {
  const text = toText(bytes);
  const isText = text !== null && !text.includes("\0");
  const area = h("textarea", {
    rows: 14,
    spellcheck: "false",
    value: isText ? text : toHex(bytes),
    "aria-label": isText ? "Value" : "Value in hexadecimal",
    oninput: (event) => edited(event.inputType?.startsWith("history")),
    onscroll: () => (copy.scrollTop = area.scrollTop),
  });
  const original = area.value;
  const lineEnds = new LineEnds(isText ? text : original);
  const copy = h("pre", { "aria-hidden": "true" });
  const state = h("span", { role: "status" });
  const syntax = h("select", { "aria-label": "Syntax" }, ["Text", "JSON", "YAML"].map((each) => h("option", {}, each)));
  // A value keeps its syntax while it is edited; that of plain text follows what is typed.
  let fixed = isText && languageOf(text, name) !== "Text";
  syntax.value = languageOf(original, name);
  syntax.addEventListener("change", () => {
    fixed = true;
    look();
  });
  const language = () => (isText ? syntax.value : "Hex");
  const format = button("Format", () => {
    if (!jsonFault(area.value)) area.value = formatJson(area.value);
    edited(false);
  });

  function edited(fromHistory) {
    lineEnds.edited(area.value, area.selectionEnd, fromHistory);
    look();
  }

  async function look() {
    const typed = area.value;
    if (!fixed) syntax.value = languageOf(typed);
    const used = language();
    const live = typed.length <= LIVE_MAX && typed !== "" && used !== "Text";
    format.hidden = used !== "JSON";
    // The line end gives a last, empty line its height.
    copy.replaceChildren(...(live ? [highlight(typed, used), "\n"] : []));
    copy.scrollTop = area.scrollTop;
    const fault = live ? await faultOf(typed, used) : "";
    if (typed !== area.value || used !== language()) return;
    state.className = fault ? "failure" : "note";
    state.textContent = fault || (live && isText ? `Valid ${used}` : "");
  }

  look();
  return {
    area,
    element: h("div", {}, h("div", { class: "editor" }, copy, area), h("div", { class: "line" }, isText && [syntax, format], state)),
    changed: () => area.value !== original,
    /** What the review must explain because the saved text will differ from the typed one, if anything. */
    remark: () => lineEnds.hasJoinedEnds() && "A CR now stands right before an LF. Both are kept, but they read as one line end, so the empty line between them is not shown.",
    /** Resolves to the syntax error that must be confirmed before the value is saved, if any. */
    doubt: () => faultOf(area.value, language()),
    /** The bytes; null if the text is not valid hexadecimal. */
    read: () => (isText ? fromText(lineEnds.restore()) : fromHex(area.value)),
  };
}

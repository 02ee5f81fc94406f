// The field in which a value is edited: highlighted and checked text, or hexadecimal for binary values.

import { equal, fromHex, fromText, toHex, toText } from "./bytes.js";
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

/** The text of a value that can be edited as one; else null. */
const editable = (bytes) => (bytes && !bytes.includes(0) ? toText(bytes) : null);

/** An editor for `bytes`, the value of the key `name`. */
export function editor(bytes, name) {
  const area = h("textarea", {
    rows: 14,
    spellcheck: "false",
    oninput: (event) => edited(event.inputType?.startsWith("history")),
    onscroll: () => (copy.scrollTop = area.scrollTop),
  });
  const copy = h("pre", { "aria-hidden": "true" });
  const state = h("span", { role: "status" });
  const syntax = h("select", { "aria-label": "Syntax", onchange: convert }, ["Text", "JSON", "YAML", "Hex"].map((each) => h("option", {}, each)));
  let [isText, lineEnds] = [true, null];
  load(bytes, editable(bytes));
  syntax.value = isText ? languageOf(area.value, name) : "Hex";
  // A value keeps its syntax while it is edited; that of plain text follows what is typed.
  let fixed = syntax.value !== "Text";
  const read = () => (isText ? fromText(lineEnds.restore()) : fromHex(area.value));
  const format = button("Format", () => {
    if (!jsonFault(area.value)) area.value = formatJson(area.value);
    edited(false);
  });

  /** Show a value as its `text`, or in hexadecimal if that is null. */
  function load(value, text) {
    isText = text !== null;
    area.value = text ?? toHex(value);
    area.ariaLabel = isText ? "Value" : "Value in hexadecimal";
    lineEnds = new LineEnds(text ?? area.value);
  }

  /** Follow the choice of a syntax; the bytes stay the same. */
  async function convert() {
    const value = read();
    const wantsText = syntax.value !== "Hex";
    const isRefused = wantsText && !isText && editable(value) === null;
    if (isRefused) syntax.value = "Hex";
    else if (wantsText !== isText) load(value, wantsText ? editable(value) : null);
    fixed = true;
    await look();
    if (isRefused) state.textContent = "These bytes are not text.";
  }

  function edited(fromHistory) {
    lineEnds.edited(area.value, area.selectionEnd, fromHistory);
    look();
  }

  async function look() {
    const typed = area.value;
    if (!fixed) syntax.value = languageOf(typed);
    const used = syntax.value;
    const live = typed.length <= LIVE_MAX && typed !== "" && used !== "Text";
    format.hidden = used !== "JSON";
    // The line end gives a last, empty line its height.
    copy.replaceChildren(...(live ? [highlight(typed, used), "\n"] : []));
    copy.scrollTop = area.scrollTop;
    const fault = live ? await faultOf(typed, used) : "";
    if (typed !== area.value || used !== syntax.value) return;
    state.className = fault ? "failure" : "note";
    state.textContent = fault || (live && isText ? `Valid ${used}` : "");
  }

  look();
  return {
    element: h("div", {}, h("div", { class: "editor" }, copy, area), h("div", { class: "line" }, syntax, format, state)),
    changed: () => !read() || !equal(read(), bytes),
    /** What the review must explain because the saved text will differ from the typed one, if anything. */
    remark: () => lineEnds.hasJoinedEnds() && "A CR now stands right before an LF. Both are kept, but they read as one line end, so the empty line between them is not shown.",
    /** Resolves to the syntax error that must be confirmed before the value is saved, if any. */
    doubt: () => faultOf(area.value, syntax.value),
    /** The bytes; null if the text is not valid hexadecimal. */
    read,
  };
}

// Asks for a moment of the past: an age, a time, or a revision.

import { act, field } from "./act.js";
import { isPlain } from "./api.js";
import { button, h, only } from "./dom.js";
import { revisionAt } from "./past.js";

const AGES = [
  ["1 minute ago", 60],
  ["10 minutes ago", 600],
  ["1 hour ago", 3600],
  ["1 day ago", 86400],
];

/** Resolves to a revision, or to nothing if the dialog is closed. */
export async function askMoment(title) {
  const timeless = only(!(await isPlain()), "etcd does not record times; pykvd does");
  const when = h("input", { type: "datetime-local", step: 1, ...timeless });
  const revision = h("input", { type: "number", min: 1 });
  let pressedAge = 0;
  const choose = (age) => {
    pressedAge = age;
    when.value = revision.value = "";
    when.form.requestSubmit();
  };
  const read = async () => {
    const moment = pressedAge ? Date.now() - pressedAge * 1000 : new Date(when.value).getTime();
    pressedAge = 0;
    if (!revision.value && Number.isNaN(moment)) throw new Error("Enter a time or a revision.");
    return { done: "", value: Number(revision.value) || (await revisionAt(moment)) };
  };
  const ages = h("div", { class: "actions" }, AGES.map(([text, age]) => button(text, () => choose(age), timeless)));
  return act(title, { content: [ages, field("Time", when), field("or revision", revision)], action: "Show", read });
}

// Asks for a moment of the past: an age, a time, or a revision.

import { isPlain } from "./api.js";
import { button, dialog, failure, h, only } from "./dom.js";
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
  return dialog(title, (close) => {
    const told = h("div", {});
    const settle = async (find) => {
      try {
        close(await find());
      } catch (error) {
        told.replaceChildren(failure(error));
      }
    };
    const when = h("input", { type: "datetime-local", step: 1, ...timeless });
    const revision = h("input", { type: "number", min: 1 });
    const send = (event) => {
      event.preventDefault();
      const number = Number(revision.value);
      if (number >= 1) close(number);
      else if (when.value) settle(() => revisionAt(new Date(when.value).getTime()));
      else told.replaceChildren(failure({ message: "Enter a time or a revision." }));
    };
    return h(
      "form",
      { onsubmit: send, novalidate: true },
      told,
      h("div", { class: "actions" }, AGES.map(([text, age]) => button(text, () => settle(() => revisionAt(Date.now() - age * 1000)), timeless))),
      h("label", { class: "field" }, "Time", when),
      h("label", { class: "field" }, "or revision", revision),
      h("footer", {}, button("Show", undefined, { type: "submit", kind: "primary" })),
    );
  });
}

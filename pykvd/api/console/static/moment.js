// Asks for a moment of the past: an age, a time, or a revision.

import { act, field, NUMBER } from "./act.js";
import { call, isPlain, serverTime } from "./api.js";
import { actions, button, h, only } from "./dom.js";

const AGES = Object.entries({ "1 minute ago": 60, "10 minutes ago": 600, "1 hour ago": 3600, "1 day ago": 86400 });

/** `{revision, oldest}`: the newest revision at a time in milliseconds, and the oldest that can be read. */
export async function revisionAt(moment, signal) {
  const reply = await call("timeline/revision-at", { time_ns: `${Math.round(moment)}000000` }, { signal });
  return { revision: Number(reply.revision), oldest: Number(reply.compact_revision ?? 0) };
}

/** Resolves to a revision, or to nothing if the dialog is closed. */
export async function askMoment(title) {
  const timeless = only(!(await isPlain()), "etcd does not record times; pykvd does");
  const when = h("input", { type: "datetime-local", step: 1, ...timeless });
  const typed = h("input", NUMBER);
  let pressedAge = 0;
  const choose = (age) => {
    pressedAge = age;
    when.value = typed.value = "";
    when.form.requestSubmit();
  };
  const read = async ({ signal }) => {
    const age = pressedAge;
    pressedAge = 0;
    if (typed.value) return { done: "", value: Number(typed.value) };
    if (!age && !when.value) throw new Error("Enter a time or a revision.");
    const now = await serverTime({ signal });
    const moment = age ? now - age * 1000 : new Date(when.value).getTime();
    if (moment > now) throw new Error("That is in the future.");
    const { revision, oldest } = await revisionAt(Math.max(1, moment), signal);
    if (revision < oldest) throw new Error(`That is compacted; choose a later time, or a revision from ${oldest} on.`);
    return { done: "", value: revision };
  };
  const ages = actions(AGES.map(([text, age]) => button(text, () => choose(age), timeless)));
  return act(title, { content: [ages, field("Time", when), field("or revision", typed)], action: "Show", read });
}

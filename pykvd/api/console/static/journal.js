// What a dialog has sent, and the plan that takes it back. changes.js defines plans and their steps.

import { compare, equal, toBase64 } from "./bytes.js";
import { counted } from "./format.js";
import { names } from "./list.js";
import { readKeys } from "./scan.js";

/** Whether a pair has this value. A missing value stands for a missing pair. */
const has = (pair, value) => (pair && value ? equal(pair.value, value) : !pair && !value);

/** The pairs that the keys of `steps` have now, or nulls, by key in base64. A renamed key's old name comes before its new one. */
async function present(steps, signal) {
  const keys = steps.flatMap(({ key, from }) => (from ? [from.key, key] : [key]));
  const pairs = await readKeys(keys.map((key) => ({ key })), { signal });
  return new Map(keys.map((key, at) => [toBase64(key), { key, pair: pairs[at] }]));
}

const pairIn = (state, key) => state.get(toBase64(key)).pair;

const isAsPlanned = (state, { key, value, from }) => has(pairIn(state, key), value) && !(from && pairIn(state, from.key));

/** Whether all keys of `steps` are as those would leave them. */
export async function areAsPlanned(steps, signal) {
  const now = await present(steps, signal);
  return steps.every((step) => isAsPlanned(now, step));
}

/** The steps that a dialog has sent, over all its attempts. Those whose reply was lost are *in doubt*. */
export class Journal {
  /** `{steps, isConfirmed}`, the oldest first. An entry in doubt is one transaction. */
  entries = [];

  add(steps, isConfirmed) {
    if (steps.length) this.entries.push({ steps, isConfirmed });
  }

  /** Confirm each transaction in doubt whose keys are all as it planned them. */
  async resolveDoubts(signal) {
    for (const entry of this.entries.filter(({ isConfirmed }) => !isConfirmed)) {
      entry.isConfirmed = await areAsPlanned(entry.steps, signal);
    }
  }

  /** The plan that takes the confirmed steps back. It names the keys that it leaves out. */
  async undoing(signal) {
    await this.resolveDoubts(signal);
    const now = await present(this.entries.flatMap(({ steps }) => steps), signal);
    // A later attempt may have written a key again, so the steps are taken back in memory, the newest first.
    const wanted = new Map(now);
    const want = (key, pair) => wanted.set(toBase64(key), { key, pair });
    const isTakenBack = (key) => wanted.get(toBase64(key)) !== now.get(toBase64(key));
    const [changed, doubtful] = [new Map(), new Map()];
    for (const { steps, isConfirmed } of this.entries.toReversed()) {
      for (const step of steps) {
        const { key, old, value, from } = step;
        const [pair, source] = [pairIn(wanted, key), from && pairIn(wanted, from.key)];
        if (!isConfirmed) {
          if (isAsPlanned(wanted, step)) doubtful.set(toBase64(key), key);
        } else if (has(pair, value) && (!source || has(source, value))) {
          if (from) want(from.key, source ?? pair);
          want(key, old);
        } else {
          // An earlier Undo may have got this far.
          const isAsBefore = has(pair, old?.value) && (!from || source);
          if (has(pair, value) || !(isAsBefore || isTakenBack(key))) changed.set(toBase64(key), key);
        }
      }
    }
    const steps = [...wanted.values()].flatMap(({ key, pair }) => {
      const old = pairIn(now, key);
      return has(old, pair?.value) && old?.lease === pair?.lease ? [] : { key, old, value: pair?.value ?? null, lease: pair?.lease };
    });
    const left = new Map([...changed, ...doubtful]).size;
    return {
      steps,
      details: [
        names("Left out, because they have changed since:", [...changed.values()].sort(compare)),
        names("Left out, because a reply was lost and another client may have written them:", [...doubtful.values()].sort(compare)),
      ],
      check: async () => left > 0 && `Not taken back: ${counted(left, "key")}.`,
    };
  }
}

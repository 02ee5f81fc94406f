// Writes keys. Every change is one transaction that does nothing if the key is not as it was shown.

import { act, field, keyField, NUMBER, paragraphs } from "./act.js";
import { below, between, call, contact, isSamePair, range, unless } from "./api.js";
import { EMPTY, endsWith, equal, fromShown, show, toBase64 } from "./bytes.js";
import { button, failure, h } from "./dom.js";
import { editor } from "./editor.js";
import { counted } from "./format.js";
import { pairDiff } from "./value.js";

export class ChangedError extends Error {}

export const unchanged = (key, modified) => ({
  key: toBase64(key),
  target: "MOD",
  result: "EQUAL",
  mod_revision: modified,
});

export const putting = (key, value, more) => ({ request_put: { key: toBase64(key), value: toBase64(value), ...more } });

export const deleting = (key, end = EMPTY) => ({ request_delete_range: between(key, end) });

const readKey = async (key, signal) => (await range({ key: toBase64(key) }, { signal, waits: false })).pairs[0];

/**
 * Make a key `wanted`, a `{value, lease}`, if it is still the pair `shown`; null is no key. Throws
 * ChangedError otherwise. The transaction compares only the revision, which a restored store may have given
 * to another value; so the key is read first. Comparing the value too would halve the largest one to edit.
 */
async function writeKey(key, shown, wanted, signal) {
  const now = await readKey(key, signal);
  signal.throwIfAborted();
  if (isSamePair(now, shown)) {
    const lease = wanted && (wanted.lease === shown?.lease ? { ignore_lease: wanted.lease !== "0" } : { lease: wanted.lease });
    const success = [wanted ? putting(key, wanted.value, lease) : deleting(key)];
    if ((await call("kv/txn", { compare: [unchanged(key, shown?.modified ?? 0)], success })).succeeded) return;
  } else if (now && wanted ? now.lease === wanted.lease && equal(now.value, wanted.value) : !now && !wanted) {
    // An earlier attempt has written this, and its reply was lost.
    return;
  }
  throw new ChangedError(`${show(key)} has changed since it was shown; nothing was written. Cancel, and look at it again.`);
}

/** Write an old `{value, lease}` again, unless the key is no longer the pair `shown`. */
export function restore(key, shown, old, done) {
  const write = (wanted, signal) => writeKey(key, shown, wanted, signal).then(() => ({ done }));
  const unleased = { content: paragraphs("Its lease has ended. Without one, the key does not expire."), action: "Restore without a lease", write: ({ signal }) => write({ ...old, lease: "0" }, signal) };
  const hasEnded = ({ reason }) => reason?.includes("lease not found");
  return act(`Restore ${show(key)}`, { action: "Try again", write: ({ signal }) => write(old, signal).catch(unless(hasEnded, unleased)) });
}

/** The choice of a lease: as it is, none, or a new one. `choice(base)` gives the `{lease}` or `{ttl}` of what replaces the pair `base`. */
function leases(pair) {
  const seconds = h("input", { ...NUMBER, required: true, value: 60, "aria-label": "TTL in seconds", class: "short", hidden: true, disabled: true });
  const select = h(
    "select",
    { onchange: () => (seconds.hidden = seconds.disabled = select.value !== "new") },
    pair && h("option", { value: "keep" }, "keep as it is"),
    h("option", { value: "none" }, "none"),
    h("option", { value: "new" }, "new, with a TTL in seconds"),
  );
  return {
    element: h("div", { class: "line" }, h("label", {}, "Lease ", select), seconds),
    choice: (base) => (select.value === "new" ? { ttl: Number(seconds.value) } : { lease: select.value === "keep" && base ? base.lease : "0" }),
  };
}

/** Why a save was refused: the key was the pair `base`, and is `now`. Either may be missing. */
function conflict(base, now, isStoreReplaced) {
  const wentBack = base && now && now.modified <= base.modified;
  if (isStoreReplaced || wentBack) {
    return `The store was restored or replaced. ${now ? "Compare with its value before you save." : "It does not have this key; saving creates it."}`;
  }
  return now ? `Another client wrote it at revision ${now.modified}. Compare with that before you save.` : "Another client deleted it, or its lease has ended. Saving recreates it.";
}

/** Edit the value of `pair`, or of a new key below `prefix`. Resolves to the key that was written. */
export function edit({ pair = null, prefix = EMPTY }) {
  const name = pair ? null : h("input", { value: show(prefix), required: true });
  const value = editor(pair?.value ?? EMPTY, show(pair?.key ?? prefix));
  const lease = leases(pair);
  const form = { content: [name && keyField("Key", name), h("div", { class: "field" }, value.element), lease.element], action: "Review", read: review };
  let base = pair;
  let { replacements } = contact;
  /** What was sent last; it may be written although no reply came. */
  let sent = null;

  async function review({ signal }) {
    const key = pair?.key ?? fromShown(name.value);
    const wanted = { value: value.read(), ...lease.choice(base) };
    if (!wanted.value) throw new Error("This is not hexadecimal. Write each byte as two digits, such as 00 ff.");
    if (!pair && (await readKey(key, signal))) throw new Error(`${show(key)} exists already. Enter another name, or cancel and edit that key.`);
    const doubt = await value.doubt();
    const content = [doubt && failure({ message: doubt }), paragraphs(value.remark(), base ? "This is what changes:" : `This creates the key ${show(key)}:`), pairDiff(base, wanted)];
    return { content, back: form, action: doubt ? "Save anyway" : "Save", write: (context) => save(key, wanted, context) };
  }

  async function save(key, wanted, { signal }) {
    const earlier = sent;
    try {
      wanted.lease ??= (await call("lease/grant", { TTL: wanted.ttl }, { signal })).ID;
      sent = wanted;
      await writeKey(key, base, wanted, signal);
      return { done: `${show(key)} is saved.`, value: key };
    } catch (error) {
      if (!(error instanceof ChangedError)) throw error;
    }
    sent = null;
    if (!pair) return { ...form, notice: `${show(key)} exists already; nothing was written. Enter another name, or cancel and edit that key.` };
    // Show the other change, and compare with that from now on.
    const now = await readKey(key, signal);
    const isOwn = earlier && now && equal(earlier.value, now.value);
    const notice = isOwn ? "Your earlier save was written. Compare with that before you save." : conflict(base, now, replacements !== contact.replacements);
    [base, replacements] = [now, contact.replacements];
    return { ...(await review({ signal })), notice };
  }

  const unsaved = () => value.changed() || (!pair && name.value !== show(prefix));
  return act(pair ? `Edit ${show(pair.key)}` : "New key", form, { wide: true, unsaved });
}

/** Delete one key, if it is as it was shown. */
export function remove(pair) {
  const name = show(pair.key);
  const write = async ({ signal }) => {
    await writeKey(pair.key, pair, null, signal);
    return { done: `${name} is deleted.`, offer: button("Undo", () => restore(pair.key, null, pair, `${name} is restored.`)) };
  };
  return act(`Delete ${name}?`, { content: paragraphs("It can be restored until its history is compacted."), action: "Delete 1 key", kind: "danger", write });
}

/** A box to tick before keys are deleted below what is no folder: `{box, label}`; `{}` for a folder. */
export function consent(prefix, separator) {
  if (endsWith(prefix, separator)) return {};
  const box = h("input", { type: "checkbox", required: true });
  const name = show(prefix);
  const text = name ? `${name} is not a folder. Include all keys with this prefix, such as those below ${name}-other${show(separator)}` : "Include the whole store";
  return { box, label: h("label", { class: "consent" }, box, ` ${text}`) };
}

/** Delete all keys with a prefix: those that were counted, and only if none was written since. */
export function removeAll(prefix, separator) {
  const bounds = below(prefix);
  const count = (signal) => range({ ...bounds, count_only: true }, { signal, waits: false });

  async function review({ signal }) {
    const { count: keys, revision } = await count(signal);
    const { interruptions } = contact;
    const typed = h("input", { inputmode: "numeric" });
    const { box, label } = consent(prefix, separator);
    const recount = async (reason) => ({ ...(await review({ signal })), notice: `${reason}; nothing was deleted. This is the new count:` });
    const write = async () => {
      // The comparison below cannot notice a restore: all keys of a restored store may be older.
      const now = await count(signal);
      if (interruptions !== contact.interruptions) return recount("The store may have been restored");
      if (!now.count) return { done: "No key is left there." };
      const compare = [{ ...bounds, target: "MOD", result: "LESS", mod_revision: revision + 1 }];
      const reply = now.count <= keys && (await call("kv/txn", { compare, success: [{ request_delete_range: bounds }] }));
      if (!reply.succeeded) return recount("Keys were written concurrently");
      return { done: `${counted(Number(reply.responses[0].response_delete_range.deleted ?? 0), "key")} deleted.` };
    };
    return {
      content: [paragraphs(`This deletes ${counted(keys, "key")}. They can be restored until their history is compacted.`), label, keys > 1 && field(`Type ${keys} to confirm`, typed)],
      action: `Delete ${counted(keys, "key")}`,
      kind: "danger",
      ready: () => box?.checked !== false && (keys <= 1 || typed.value.replace(/\D/g, "") === String(keys)),
      write,
    };
  }

  return act(`Delete everything below ${show(prefix) || "the root"}?`, { action: "Count", read: review });
}

// Writes keys. Every change is one transaction that does nothing if the key is not as it was shown.

import { below, call, contact, isSamePair, range } from "./api.js";
import { EMPTY, endsWith, show, toBase64, typable } from "./bytes.js";
import { button, dialog, failure, h, replace, tell } from "./dom.js";
import { editor } from "./editor.js";
import { counted } from "./format.js";
import { valueDiff } from "./value.js";

export class ChangedError extends Error {}

export const unchanged = (key, modified) => ({
  key: toBase64(key),
  target: "MOD",
  result: "EQUAL",
  mod_revision: modified,
});

/**
 * Run operations if the key is still the pair `shown` (null: if there is none). The transaction compares
 * only the revision, which a restored store may have given to another value; so the key is read first.
 * Comparing the value in the transaction would halve the largest value that can be edited.
 */
export async function guarded(key, shown, success) {
  const [now] = (await range({ key: toBase64(key) }, { waits: false })).pairs;
  const reply = isSamePair(now, shown) && (await call("kv/txn", { compare: [unchanged(key, shown?.modified ?? 0)], success }));
  if (!reply || !reply.succeeded) throw new ChangedError(`${show(key)} was modified concurrently; nothing was written.`);
}

export const putting = (key, value, more = {}) => ({
  request_put: { key: toBase64(key), value: toBase64(value), ...more },
});

export const deleting = (key) => ({ request_delete_range: { key: toBase64(key) } });

/** The choice of a lease: as it is, none, or a new one. `choice(base)` gives the fields of a put that replaces the pair `base`. */
function leases(pair) {
  const seconds = h("input", { type: "number", min: 1, value: 60, "aria-label": "TTL in seconds", class: "short" });
  const select = h(
    "select",
    { onchange: () => (seconds.hidden = select.value !== "new") },
    pair && pair.lease !== "0" && h("option", { value: "keep" }, "keep the current one"),
    h("option", { value: "none" }, "none"),
    h("option", { value: "new" }, "new, with a TTL in seconds"),
  );
  seconds.hidden = true;
  return {
    element: h("div", { class: "line" }, h("label", {}, "Lease ", select), seconds),
    async choice(base) {
      if (select.value === "keep") return base ? { ignore_lease: true } : {};
      if (select.value === "none") return {};
      const ttl = Math.max(1, Math.round(Number(seconds.value)) || 60);
      return { lease: (await call("lease/grant", { TTL: ttl })).ID };
    },
  };
}

/** Why a save was refused: the key was the pair `base`, and is `now`. Either may be missing. */
function conflict(base, now, isStoreReplaced) {
  const wentBack = base && now && now.modified <= base.modified;
  if (isStoreReplaced || wentBack) {
    return `The store was restored or replaced. ${now ? "Compare with its value before you save." : "It does not have this key; saving creates it."}`;
  }
  return now ? `Another client wrote it at revision ${now.modified}. Compare with that before you save.` : "Another client deleted it. Saving recreates it.";
}

/** Edit the value of `pair`, or of a new key below `prefix`. Resolves to the key that was written. */
export function edit({ pair = null, prefix = new Uint8Array() }) {
  const title = pair ? `Edit ${show(pair.key)}` : "New key";
  const suggested = typable(prefix);
  const name = pair ? null : h("input", { value: suggested.text, autofocus: true, spellcheck: "false" });
  const field = editor(pair?.value ?? new Uint8Array(), show(pair?.key ?? prefix));
  const unsaved = () => field.changed() || (!pair && name.value !== suggested.text);
  return dialog(
    title,
    (close, cancel) => {
      if (pair) field.area.setAttribute("autofocus", "");
      const lease = leases(pair);
      const form = h("div", {});
      let base = pair;
      let { replacements } = contact;
      const write = () => {
        replace(
          form,
          name && h("label", { class: "field" }, "Key", name),
          h("div", { class: "field" }, field.element),
          lease.element,
          h("footer", {}, button("Cancel", cancel), button("Review", review, { kind: "primary" })),
        );
        (name ?? field.area).focus();
      };
      const review = async () => {
        const bytes = field.read();
        const key = pair?.key ?? suggested.read(name.value);
        const notes = [];
        if (!bytes) notes.push("This is not hexadecimal.");
        if (!key.length) notes.push("A key needs a name.");
        if (notes.length) {
          form.querySelector(".failure")?.remove();
          form.prepend(failure({ message: notes.join(" ") }));
          return;
        }
        const doubt = await field.doubt();
        const remark = field.remark();
        const save = button(doubt ? "Save anyway" : "Save", () => store(key, bytes), { kind: "primary" });
        replace(
          form,
          doubt && failure({ message: doubt }),
          remark && h("p", { class: "note" }, remark),
          h("p", {}, base ? "This is what changes:" : `This creates the key ${show(key)}:`),
          valueDiff(base?.value ?? EMPTY, bytes, ["Current", "New"]),
          h("footer", {}, button("Back", write), save),
        );
        save.focus();
      };
      const store = async (key, bytes) => {
        try {
          const fields = await lease.choice(base);
          await guarded(key, base, [putting(key, bytes, fields)]);
          close(key);
          tell(`${show(key)} is saved.`);
        } catch (error) {
          if (!(error instanceof ChangedError)) {
            form.prepend(failure(error));
            return;
          }
          // Show the other change, and compare with that from now on.
          const [now] = (await range({ key: toBase64(key) })).pairs;
          const message = conflict(base, now, replacements !== contact.replacements);
          base = now;
          replacements = contact.replacements;
          await review();
          form.prepend(failure({ message }));
        }
      };
      write();
      return form;
    },
    { wide: true, unsaved },
  );
}

/** Delete one key, if it is as it was shown. Resolves to whether it was deleted. */
export function remove(pair, restore) {
  return dialog(`Delete ${show(pair.key)}?`, (close) => {
    const form = h("div", {});
    const confirm = button(
      "Delete 1 key",
      async () => {
        try {
          await guarded(pair.key, pair, [deleting(pair.key)]);
          close(true);
          tell(`${show(pair.key)} is deleted.`, button("Undo", () => restore(pair)));
        } catch (error) {
          replace(form.firstChild, failure(error));
        }
      },
      { kind: "danger", autofocus: true },
    );
    form.append(h("div", {}), h("p", {}, "It can be restored until its history is compacted."));
    form.append(h("footer", {}, button("Cancel", () => close()), confirm));
    return form;
  });
}

/** A box to tick before keys are deleted below what is no folder: `{box, label}`; `{}` for a folder. */
export function consent(prefix, separator) {
  if (endsWith(prefix, separator)) return {};
  const box = h("input", { type: "checkbox", required: true });
  const name = show(prefix);
  const text = name ? `${name} is not a folder. Include all keys with this prefix, such as those below ${name}-other${show(separator)}` : "Include the whole store";
  return { box, label: h("label", { class: "consent" }, box, ` ${text}`) };
}

/**
 * Delete all keys with a prefix: those that were counted, and only if none was written since.
 * Resolves to whether they were deleted.
 */
export function removeAll(prefix, separator) {
  return dialog(`Delete everything below ${show(prefix) || "the root"}?`, (close) => {
    const form = h("div", {}, h("p", { role: "status" }, "Counting …"));
    const count = async () => {
      const { count: keys, revision } = await range({ ...below(prefix), count_only: true });
      const { interruptions } = contact;
      const text = `Delete ${counted(keys, "key")}`;
      const typed = h("input", { autofocus: true, inputmode: "numeric" });
      const confirm = button(text, () => run(keys, revision, interruptions), { kind: "danger" });
      const { box, label } = consent(prefix, separator);
      form.oninput = () => {
        confirm.disabled = box?.checked === false || (keys > 1 && typed.value.replace(/\D/g, "") !== String(keys));
      };
      form.oninput();
      replace(
        form,
        h("p", {}, `This deletes ${counted(keys, "key")}. They can be restored until their history is compacted.`),
        label,
        keys > 1 && h("label", { class: "field" }, `Type ${keys} to confirm`, typed),
        h("footer", {}, button("Cancel", () => close()), confirm),
      );
      (box ?? (keys > 1 ? typed : confirm)).focus();
    };
    const recount = async (reason) => {
      await count();
      form.prepend(failure({ message: `${reason}; nothing was deleted. This is the new count:` }));
    };
    const run = async (keys, revision, interruptions) => {
      const bounds = below(prefix);
      try {
        // The comparison below cannot notice a restore: all keys of a restored store may be older.
        const now = await range({ ...bounds, count_only: true }, { waits: false });
        if (interruptions !== contact.interruptions) return await recount("The store may have been restored");
        if (now.count > keys) return await recount("Keys were written concurrently");
        const reply = await call("kv/txn", {
          compare: [{ ...bounds, target: "MOD", result: "LESS", mod_revision: revision + 1 }],
          success: [{ request_delete_range: bounds }],
        });
        if (!reply.succeeded) return await recount("Keys were written concurrently");
        close(true);
        tell(`${counted(Number(reply.responses[0].response_delete_range.deleted ?? 0), "key")} deleted.`);
      } catch (error) {
        form.prepend(failure(error));
      }
    };
    count().catch((error) => replace(form, failure(error)));
    return form;
  });
}

// The quotas of prefixes, on the cluster's page: their use, and dialogs to set and delete them.

import { act, confirm, field, keyField, NUMBER, paragraphs, PREFIX } from "./act.js";
import { call, isLacking } from "./api.js";
import { fromBase64, fromShown, show, toBase64 } from "./bytes.js";
import { button, cell, failure, h, note, table } from "./dom.js";
import { count, size } from "./format.js";
import { refill } from "./list.js";

const UNITS = [["GB", 1e9], ["MB", 1e6], ["kB", 1e3], ["bytes", 1]];

const nameOf = (quota) => show(fromBase64(quota.prefix)) || "all keys";

const listQuotas = async (signal) => (await call("quota/list", {}, { signal })).quotas ?? [];

/** A quota's limits in words. */
const limits = (quota) =>
  quota ? `${[quota.max_bytes && `${count(quota.max_bytes)} bytes`, quota.max_keys && `${count(quota.max_keys)} keys`].filter(Boolean).join(" and ") || "no limit"}${quota.warn ? ", warning only" : ""}` : "none";

/** Fill `container` with the quotas. */
export async function drawQuotas(container, admin, signal) {
  try {
    const quotas = await listQuotas(signal);
    refill(
      container,
      quotas.length
        ? table("Quotas", "quotas", ["Prefix", "Bytes", "Keys", "State", ""], h("tbody", {}, quotas.map((quota) => row(quota, admin))))
        : note(admin ? "No prefix has a quota." : "There are none that you may see."),
      admin && h("div", { class: "actions", "data-key": "actions" }, button("Set a quota …", () => edit(quotas), { symbol: "plus", title: "Limit a prefix" })),
    );
  } catch (error) {
    if (!signal.aborted) refill(container, isLacking(error) ? note("This server has no quotas for prefixes.") : failure(error));
  }
}

function row(quota, admin) {
  const name = nameOf(quota);
  const use = (label, used, most, write) =>
    cell(
      label,
      quota.use_hidden ? "?" : write(used),
      most > 0 && ` of ${write(most)}`,
      most > 0 && !quota.use_hidden && h("meter", { min: 0, max: most, high: most * 0.8, value: used, "aria-label": `${label} of ${name}` }),
    );
  return h(
    "tr",
    { "data-key": name },
    h("td", { class: "name" }, quota.prefix ? h("code", {}, name) : name),
    use("Bytes", Number(quota.used_bytes ?? 0), Number(quota.max_bytes ?? 0), size),
    use("Keys", Number(quota.used_keys ?? 0), Number(quota.max_keys ?? 0), count),
    h("td", {}, quota.counting ? "counting" : quota.warn ? "warns only" : "enforced"),
    h(
      "td",
      {},
      admin && button(`Edit the quota of ${name}`, () => edit([quota], quota), { symbol: "edit", quiet: true }),
      admin && button(`Delete the quota of ${name}`, () => remove(quota), { symbol: "trash", quiet: true }),
    ),
  );
}

/** Edit the quota `chosen`, or set one for any prefix; `quotas` are those that the page shows. */
function edit(quotas, chosen) {
  const prefix = h("input", { ...PREFIX, value: show(fromBase64(chosen?.prefix)), disabled: Boolean(chosen), placeholder: "all keys", oninput: showPresent });
  const most = h("input", { type: "number", min: 0, step: "any", placeholder: "no limit" });
  const unit = h("select", {}, UNITS.map(([text, value]) => h("option", { value, selected: text === "MB" }, text)));
  const keys = h("input", { ...NUMBER, placeholder: "no limit" });
  const warn = h("input", { type: "checkbox" });
  const replaced = h("p", { class: "answer", role: "status" });
  const typed = () => (chosen ? (chosen.prefix ?? "") : toBase64(fromShown(prefix.value)));
  const present = () => quotas.find((quota) => (quota.prefix ?? "") === typed());
  let isTouched = false;

  /** Say which quota would be replaced, and begin with its limits unless the user has entered others. */
  function showPresent() {
    const quota = present();
    replaced.textContent = quota ? `This replaces the present quota: ${limits(quota)}.` : "";
    if (isTouched) return;
    const bytes = Number(quota?.max_bytes ?? 0);
    [, unit.value] = bytes ? UNITS.find(([, each]) => bytes % each === 0) : UNITS[1];
    [most.value, keys.value, warn.checked] = [bytes / unit.value || "", quota?.max_keys ?? "", Boolean(quota?.warn)];
  }

  async function write({ signal }) {
    const bytes = Math.round(most.value * unit.value);
    // To the server, 0 means no limit.
    if (most.value && !(bytes > 0 && bytes <= NUMBER.max)) throw new Error("The maximum size must be at least one byte, and at most 9,000 TB. Leave it empty for no limit.");
    const shown = limits(present());
    quotas = await listQuotas(signal);
    if (limits(present()) !== shown) {
      showPresent();
      throw new Error(`The quota of this prefix has changed to: ${limits(present())}. Check that before you save.`);
    }
    await call("quota/set", { prefix: typed(), max_bytes: bytes, max_keys: Number(keys.value), warn: warn.checked });
    return { done: "The quota is set." };
  }

  showPresent();
  const content = [
    paragraphs("It limits the live keys with the prefix, and the bytes of these keys and their values. Writes over the quota are rejected; deleting and shrinking always succeed, and existing keys may grow a little."),
    keyField("Prefix", prefix),
    replaced,
    h("div", { oninput: () => (isTouched = true) }, field("Maximum size", most), field("Unit ", unit), field("Maximum keys", keys), h("label", {}, warn, " Only warn in the log and the metrics")),
  ];
  return act(chosen ? `Edit the quota of ${nameOf(chosen)}` : "Set a quota", { content, action: "Save", write });
}

const remove = (quota) =>
  confirm(`Delete the quota of ${nameOf(quota)}?`, [`The keys stay, and may grow beyond its limit of ${limits(quota)}.`], "Delete", () => call("quota/delete", { prefix: quota.prefix ?? "" }), "The quota is deleted.");

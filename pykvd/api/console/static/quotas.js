// The quotas of prefixes, on the cluster's page: their use, and dialogs to set and delete them.

import { call, isLacking } from "./api.js";
import { fromBase64, fromShown, show, toBase64 } from "./bytes.js";
import { button, failure, h, replace, table } from "./dom.js";
import { count, size } from "./format.js";
import { confirm } from "./maintenance.js";

const UNITS = [["GB", 1e9], ["MB", 1e6], ["kB", 1e3], ["bytes", 1]];

const nameOf = (quota) => show(fromBase64(quota.prefix)) || "all keys";

/** Fill `container` with the quotas; it is redrawn only if they changed, so that the focus stays. */
export async function drawQuotas(container, admin, signal) {
  const again = () => drawQuotas(container, admin, signal);
  let quotas;
  try {
    ({ quotas = [] } = await call("quota/list", {}, { signal }));
  } catch (error) {
    delete container.dataset.state;
    if (!signal.aborted) replace(container, isLacking(error) ? h("p", { class: "note" }, "This server has no quotas for prefixes.") : failure(error));
    return;
  }
  const state = JSON.stringify([quotas, admin]);
  if (container.dataset.state === state) return;
  container.dataset.state = state;
  const focused = container.contains(document.activeElement) && document.activeElement.title;
  replace(
    container,
    quotas.length
      ? table("Quotas", "quotas", ["Prefix", "Bytes", "Keys", "State", ""], h("tbody", {}, quotas.map((quota) => row(quota, admin, again))))
      : h("p", { class: "note" }, "No prefix has a quota."),
    admin && h("div", { class: "actions" }, button("Set a quota …", () => edit(null, again), { symbol: "plus", title: "Limit a prefix" })),
  );
  if (focused) [...container.querySelectorAll("button")].find((each) => each.title === focused)?.focus();
}

function row(quota, admin, again) {
  const name = nameOf(quota);
  const use = (label, used, most, write) =>
    h(
      "td",
      { "data-label": label },
      quota.use_hidden ? "?" : write(used),
      most > 0 && ` of ${write(most)}`,
      most > 0 && !quota.use_hidden && h("meter", { min: 0, max: most, high: most * 0.8, value: used, "aria-label": `${label} of ${name}` }),
    );
  return h(
    "tr",
    {},
    h("td", { class: "name" }, quota.prefix ? h("code", {}, name) : name),
    use("Bytes", Number(quota.used_bytes ?? 0), Number(quota.max_bytes ?? 0), size),
    use("Keys", Number(quota.used_keys ?? 0), Number(quota.max_keys ?? 0), count),
    h("td", {}, quota.counting ? "counting" : quota.warn ? "warns only" : "enforced"),
    h(
      "td",
      {},
      admin && button(`Edit the quota of ${name}`, () => edit(quota, again), { symbol: "edit", quiet: true }),
      admin && button(`Delete the quota of ${name}`, () => remove(quota, again), { symbol: "trash", quiet: true }),
    ),
  );
}

function edit(quota, again) {
  const bytes = Number(quota?.max_bytes ?? 0);
  const [, factor] = bytes ? UNITS.find(([, each]) => bytes % each === 0) : UNITS[1];
  const prefix = h("input", { value: show(fromBase64(quota?.prefix)), disabled: Boolean(quota), autofocus: !quota, placeholder: "all keys" });
  const most = h("input", { type: "number", min: 0, step: "any", value: bytes / factor || "", autofocus: Boolean(quota), placeholder: "no limit" });
  const unit = h("select", {}, UNITS.map(([text, value]) => h("option", { value, selected: value === factor }, text)));
  const keys = h("input", { type: "number", min: 0, value: quota?.max_keys ?? "", placeholder: "no limit" });
  const warn = h("input", { type: "checkbox", checked: Boolean(quota?.warn) });
  return confirm(
    quota ? `Edit the quota of ${nameOf(quota)}` : "Set a quota",
    ["It limits the live keys with the prefix, and the bytes of these keys and their values. Writes over the quota are rejected; deleting and shrinking always succeed, and existing keys may grow a little."],
    "Save",
    () => {
      const wrong = [most, keys].find((each) => !each.validity.valid);
      if (wrong) throw new Error(wrong.validationMessage);
      return call("quota/set", {
        prefix: quota ? (quota.prefix ?? "") : toBase64(fromShown(prefix.value)),
        // A tiny limit must not round to 0, which means no limit.
        max_bytes: most.value > 0 ? Math.max(1, Math.round(most.value * unit.value)) : 0,
        max_keys: Number(keys.value),
        warn: warn.checked,
      });
    },
    {
      fields: [
        h("label", { class: "field" }, "Prefix", prefix),
        h("label", { class: "field" }, "Maximum size", most),
        h("label", { class: "field" }, "Unit ", unit),
        h("label", { class: "field" }, "Maximum keys", keys),
        h("label", {}, warn, " Only warn in the log and the metrics"),
      ],
      done: "The quota is set.",
      again,
    },
  );
}

const remove = (quota, again) =>
  confirm(`Delete the quota of ${nameOf(quota)}?`, ["The keys stay, and may grow without this limit."], "Delete", () => call("quota/delete", { prefix: quota.prefix ?? "" }), {
    kind: "danger",
    done: "The quota is deleted.",
    again,
  });

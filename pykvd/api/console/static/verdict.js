// The verdict of `pykvctl doctor`, as a banner on every page. It also says when the page is out of date.

import { QUICK_TIMEOUT_MS, probeStore, verdict } from "./api.js";
import { h, icon, replace } from "./dom.js";
import { isOutOfDate } from "./freshness.js";

const POLL_MS = 10000;
const TITLES = { ok: "Healthy", warning: "Warning", critical: "Critical", unknown: "Health unknown" };
const NO_REPORT = { status: "unknown", headline: "The server returned no health report." };

/** A text in which commands stand between backticks. */
const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part));

const finding = ({ severity, text, advice }) =>
  h("li", { class: severity }, h("strong", {}, severity), h("span", {}, text, advice && h("span", { class: "advice" }, withCode(advice))));

/** Keep `banner`, a `details` element, up to date. */
export function showVerdict(banner) {
  const line = h("span", { role: "status" }, "Checking the cluster …");
  const list = h("ul", { tabindex: 0, "aria-label": "Findings" });
  replace(banner, h("summary", {}, line, icon("chevron")), list);
  let report = null;
  let shown = "";
  let timer = 0;
  let asked = 0;

  function draw() {
    const isStale = isOutOfDate();
    const state = JSON.stringify([report, isStale]);
    // Drawn only when it changes, so that a selected command stays selected.
    if (!report || state === shown) return;
    shown = state;
    const { status, headline, findings = [] } = report;
    const [worst, ...others] = findings.filter(({ severity }) => severity === "warning" || severity === "critical");
    const text = worst ? `${worst.text}${others.length ? ` (and ${others.length} more)` : ""}` : headline;
    const health = [h("strong", {}, TITLES[status]), h("span", {}, text)];
    if (isStale) {
      banner.className = status === "critical" ? status : "warning";
      replace(line, icon("refresh"), h("strong", {}, "Out of date"), h("span", {}, "This page may differ from the store. "), status !== "ok" && health);
    } else {
      banner.className = status;
      replace(line, icon(status === "ok" ? "check" : "warning"), health);
    }
    replace(list, worst && h("li", {}, headline), findings.map(finding));
  }

  async function look() {
    clearTimeout(timer);
    const own = (asked += 1);
    if (document.hidden) return;
    // "Healthy" ends when the next verdict is late. A warning stays until it fails: trouble slows the doctor.
    timer = setTimeout(() => {
      if (report?.status === "ok") report = NO_REPORT;
      draw();
    }, QUICK_TIMEOUT_MS);
    const found = await verdict().catch(() => NO_REPORT);
    if (own !== asked) return;
    clearTimeout(timer);
    report = found;
    draw();
    timer = setTimeout(look, POLL_MS);
  }

  const probe = () => document.hidden || probeStore();
  // The findings may name what only the earlier user may see.
  for (const event of ["asking", "forget"]) {
    document.addEventListener(event, () => {
      [report, asked] = [NO_REPORT, asked + 1];
      draw();
    });
  }
  for (const event of ["asking", "session", "contact", "interrupted", "visibilitychange"]) {
    document.addEventListener(event, probe);
    document.addEventListener(event, look);
  }
  for (const event of ["contact", "freshness"]) document.addEventListener(event, draw);
  // The probe has its own timer, so that it does not wait for a verdict that never comes.
  setInterval(probe, POLL_MS);
  probe();
  look();
}

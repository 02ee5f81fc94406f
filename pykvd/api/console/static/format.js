// Formats numbers, sizes and times in the user's locale.

const number = new Intl.NumberFormat();
const short = new Intl.NumberFormat(undefined, { maximumSignificantDigits: 3 });
const moment = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const clock = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const full = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
const relative = new Intl.RelativeTimeFormat(undefined, { numeric: "auto" });
const plural = new Intl.PluralRules("en");

export const count = (value) => number.format(value);

/** `1 key`, `1,234 keys`. */
export const counted = (value, noun) =>
  `${number.format(value)} ${noun}${plural.select(Number(value)) === "one" ? "" : "s"}`;

/** The ID of a lease or member, as pykvctl prints it. */
export const hex = (id) => BigInt.asUintN(64, BigInt(id ?? 0)).toString(16);

/** In decimal units, as pykvctl prints sizes. */
export function size(bytes) {
  const units = ["bytes", "kB", "MB", "GB", "TB"];
  let value = Number(bytes);
  let unit = 0;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1000;
    unit += 1;
  }
  if (unit === 0 && value === 1) return "1 byte";
  return `${short.format(value)} ${units[unit]}`;
}

export function seconds(value) {
  if (value < 0.001) return `${short.format(value * 1e6)} µs`;
  if (value < 1) return `${short.format(value * 1000)} ms`;
  if (value < 120) return `${short.format(value)} s`;
  if (value < 7200) return `${Math.round(value / 60)} min`;
  if (value < 172800) return `${Math.round(value / 3600)} h`;
  return `${Math.round(value / 86400)} d`;
}

export const time = (milliseconds) => moment.format(milliseconds);

/** The time of day with seconds. */
export const exact = (milliseconds) => full.format(milliseconds);

export const hour = (milliseconds) => clock.format(milliseconds);

const STEPS = [
  ["day", 86400],
  ["hour", 3600],
  ["minute", 60],
  ["second", 1],
];

/** `3 minutes ago`. */
export function ago(milliseconds, now = Date.now()) {
  const passed = (milliseconds - now) / 1000;
  for (const [unit, length] of STEPS) {
    if (Math.abs(passed) >= length || unit === "second") {
      return relative.format(Math.trunc(passed / length), unit);
    }
  }
  return "";
}

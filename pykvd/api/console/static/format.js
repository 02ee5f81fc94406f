// Formats numbers, sizes and times in the user's locale.

const short = new Intl.NumberFormat(undefined, { maximumSignificantDigits: 3 });
const relative = new Intl.RelativeTimeFormat(undefined, { numeric: "auto" });

export const count = new Intl.NumberFormat().format;

/** `1 key`, `1,234 keys`. */
export const counted = (value, noun) => `${count(value)} ${noun}${Number(value) === 1 ? "" : "s"}`;

/** The ID of a lease or member, as pykvctl prints it. */
export const hex = (id) => BigInt.asUintN(64, BigInt(id ?? 0)).toString(16);

/** In decimal units, as pykvctl prints sizes. */
export function size(bytes) {
  const units = ["bytes", "kB", "MB", "GB", "TB"];
  const unit = units.findLastIndex((_, at) => bytes >= 1000 ** at);
  return unit < 1 ? counted(Math.round(bytes), "byte") : `${short.format(bytes / 1000 ** unit)} ${units[unit]}`;
}

export function seconds(value) {
  if (value < 0.001) return `${short.format(value * 1e6)} µs`;
  if (value < 1) return `${short.format(value * 1000)} ms`;
  if (value < 120) return `${short.format(value)} s`;
  if (value < 7200) return `${Math.round(value / 60)} min`;
  if (value < 172800) return `${Math.round(value / 3600)} h`;
  return `${Math.round(value / 86400)} d`;
}

/** By how many milliseconds the server's clock is ahead of the browser's. `serverTime` in api.js measures it. */
export const skew = { ms: 0 };

export const now = () => Date.now() + skew.ms;

/** A time of the API in milliseconds; 0 if it is not known. */
export const fromNanos = (nanoseconds = 0) => Number(nanoseconds) / 1e6;

const timeFormat = (style) => new Intl.DateTimeFormat(undefined, style).format;

/** A date and a time of day, with the name of the browser's zone. */
export const time = timeFormat({ dateStyle: "medium", timeStyle: "long" });

/** The time of day with seconds. */
export const exact = timeFormat({ timeStyle: "medium" });

export const hour = timeFormat({ timeStyle: "short" });

const STEPS = Object.entries({ day: 86400, hour: 3600, minute: 60, second: 1 });

const midnightBefore = (milliseconds) => new Date(milliseconds).setHours(0, 0, 0, 0);

/** `3 minutes ago`. Days are those of the calendar, since one day is called "tomorrow" or "yesterday". */
export function ago(milliseconds) {
  const passed = (milliseconds - now()) / 1000;
  const [unit, length] = STEPS.find(([, each]) => Math.abs(passed) >= each) ?? STEPS.at(-1);
  if (unit !== "day") return relative.format(Math.trunc(passed / length), unit);
  return relative.format(Math.round((midnightBefore(milliseconds) - midnightBefore(now())) / 1000 / length), unit);
}

// Keys and values are bytes. This file converts them to text, base64 and URL parts, and back.

const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const encoder = new TextEncoder();

export const EMPTY = new Uint8Array();

export const fromText = (text) => encoder.encode(text);

/** Decode UTF-8; null if the bytes are not valid UTF-8. */
export function toText(bytes) {
  try {
    return strict.decode(bytes);
  } catch {
    return null;
  }
}

export const toBase64 = (bytes) => bytes.toBase64?.() ?? btoa(toLetters(bytes));

/** One character for each byte, so that patterns fit any key. */
export function toLetters(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 0x8000) {
    text += String.fromCharCode(...bytes.subarray(at, at + 0x8000));
  }
  return text;
}

export const fromLetters = (text) => Uint8Array.from(text, (letter) => letter.charCodeAt(0));

export const fromBase64 = (text = "") => Uint8Array.fromBase64?.(text) ?? fromLetters(atob(text));

export function compare(a, b) {
  const length = Math.min(a.length, b.length);
  for (let at = 0; at < length; at += 1) {
    if (a[at] !== b[at]) return a[at] - b[at];
  }
  return a.length - b.length;
}

export const equal = (a, b) => a.length === b.length && compare(a, b) === 0;

export const startsWith = (bytes, prefix) =>
  bytes.length >= prefix.length && compare(bytes.subarray(0, prefix.length), prefix) === 0;

export const endsWith = (bytes, suffix) => bytes.length >= suffix.length && equal(bytes.subarray(bytes.length - suffix.length), suffix);

export function concat(...parts) {
  const all = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let at = 0;
  for (const part of parts) {
    all.set(part, at);
    at += part.length;
  }
  return all;
}

/** The first key after all that begin with `prefix`; a zero byte stands for "no end" in the API. */
export function prefixEnd(prefix) {
  for (let at = prefix.length - 1; at >= 0; at -= 1) {
    if (prefix[at] < 0xff) {
      const end = prefix.slice(0, at + 1);
      end[at] += 1;
      return end;
    }
  }
  return new Uint8Array(1);
}

export const isEnd = (key) => key.length === 1 && key[0] === 0;

/** The range of all keys with a prefix, as `[start, end]`; the empty prefix stands for all keys. */
export const prefixRange = (prefix) => [prefix.length ? prefix : new Uint8Array(1), prefixEnd(prefix)];

/** The smallest key after `key`. */
export const after = (key) => concat(key, new Uint8Array(1));

const hex = (byte) => byte.toString(16).padStart(2, "0");

const UNSEEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]|^\p{Zs}+|(?<!\p{Zs})\p{Zs}+$|\\(?=x[0-9a-f]{2})/giu;
const escaped = (text) => Array.from(fromText(text), (byte) => `\\x${hex(byte)}`).join("");

/** A text as people read it: unprintable characters, spaces at its ends, and a backslash before xNN are shown as \xNN. */
export const visible = (text = "") => text.replace(UNSEEN, escaped);

/** As `visible`, for a key. If that is not UTF-8, only ASCII is text. */
export const show = (bytes) =>
  toText(bytes)?.replace(UNSEEN, escaped) ??
  toLetters(bytes).replace(/[^ -~]|^ | $|\\(?=x[0-9a-f]{2})/gi, (letter) => `\\x${hex(letter.charCodeAt(0))}`);

/** The bytes of a text in which each match of `escape` has the two digits of a byte. */
const decoded = (text, escape) => concat(...text.split(escape).map((part, at) => (at % 2 ? Uint8Array.of(parseInt(part, 16)) : fromText(part))));

/** The inverse of `show`, by which every field reads a key. */
export const fromShown = (text) => decoded(text, /\\x([0-9a-f]{2})/i);

/** Encode any bytes as a part of a URL. */
export const toAddress = (bytes) => toLetters(bytes).replace(/[^\w\-.~/:@!$'()*+,;=]/g, (letter) => `%${hex(letter.charCodeAt(0)).toUpperCase()}`);

export const fromAddress = (text) => decoded(text, /%([0-9a-f]{2})/i);

/** Lines of sixteen bytes: position, hexadecimal, characters. */
export function hexDump(bytes, start = 0) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = bytes.subarray(at, at + 16);
    lines.push(`${(start + at).toString(16).padStart(8, "0")}  ${toHex(row).padEnd(47)}  ${toLetters(row).replace(/[^ -~]/g, ".")}`);
  }
  return lines.join("\n");
}

/** Format bytes as hexadecimal, for editing binary values. */
export const toHex = (bytes) =>
  Array.from(bytes, hex)
    .join(" ")
    .replace(/(.{47}) /g, "$1\n");

/** Parse hexadecimal; null if the text is not valid. */
export function fromHex(text) {
  const digits = text.replace(/\s+/g, "");
  if (digits.length % 2 || /[^0-9a-fA-F]/.test(digits)) return null;
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

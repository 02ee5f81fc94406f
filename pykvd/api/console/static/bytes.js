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

export function toBase64(bytes) {
  if (bytes.toBase64) return bytes.toBase64();
  let text = "";
  for (let at = 0; at < bytes.length; at += 0x8000) {
    text += String.fromCharCode(...bytes.subarray(at, at + 0x8000));
  }
  return btoa(text);
}

export function fromBase64(text = "") {
  if (Uint8Array.fromBase64) return Uint8Array.fromBase64(text);
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}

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

const UNSEEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]|^\p{Zs}+|(?<!\p{Zs})\p{Zs}+$/gu;
const escaped = (text) => Array.from(fromText(text), (byte) => `\\x${hex(byte)}`).join("");

/** A key as people read it: unprintable bytes, and spaces at its ends, are shown as \xNN. */
export function show(bytes) {
  const text = toText(bytes);
  // Of other bytes only ASCII is text.
  return (text ?? Array.from(bytes, (byte) => (byte < 0x80 ? String.fromCharCode(byte) : `\\x${hex(byte)}`)).join("")).replace(UNSEEN, escaped);
}

/** The bytes of a text in which \xNN stands for a byte. */
export const fromShown = (text) =>
  concat(...text.split(/\\x([0-9a-f]{2})/i).map((part, at) => (at % 2 ? Uint8Array.of(parseInt(part, 16)) : fromText(part))));

/**
 * A key for a field of one line, which would drop its line ends: `{text, read}`. `read` gives the bytes
 * of the edited text. Only if the key has unprintable bytes does \xNN stand for a byte there.
 */
export function typable(key) {
  if (show(key) === toText(key)) return { text: show(key), read: fromText };
  // The key's own backslashes must not be read as the start of \xNN.
  const backslash = 0x5c;
  const bytes = Array.from(key).flatMap((byte) => (byte === backslash ? [...fromText("\\x5c")] : byte));
  return { text: show(Uint8Array.from(bytes)), read: fromShown };
}

const PLAIN = /[A-Za-z0-9\-._~/:@!$'()*+,;=]/;

/** Encode any bytes as a part of a URL. */
export const toAddress = (bytes) =>
  Array.from(bytes, (byte) => {
    const character = String.fromCharCode(byte);
    return PLAIN.test(character) ? character : `%${hex(byte).toUpperCase()}`;
  }).join("");

export function fromAddress(text) {
  const parts = [];
  for (const [piece] of text.matchAll(/%[0-9a-fA-F]{2}|[^%]+|%/g)) {
    const escaped = piece.length === 3 && piece[0] === "%";
    parts.push(escaped ? Uint8Array.of(parseInt(piece.slice(1), 16)) : fromText(piece));
  }
  return concat(...parts);
}

/** Lines of sixteen bytes: position, hexadecimal, characters. */
export function hexDump(bytes, start = 0) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = Array.from(bytes.subarray(at, at + 16));
    const digits = row.map(hex).join(" ").padEnd(47);
    const characters = row
      .map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : "."))
      .join("");
    lines.push(`${(start + at).toString(16).padStart(8, "0")}  ${digits}  ${characters}`);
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

// A text area turns CRLF and CR into LF. This file keeps the real line ends of a value while it is edited.

import { lines as compareLines, splitLines } from "./diff.js";

/** A short stand-in for a text that may have a megabyte: its length and its FNV-1a hash. */
function fingerprint(text) {
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at += 1) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
  return `${text.length} ${hash}`;
}

/**
 * How many characters at the start and at the end an edit has left alone: `{head, tail}`.
 * An edit ends at the caret, which tells which of two equal lines was deleted.
 */
function untouched(before, after, caret) {
  const shorter = Math.min(before.length, after.length);
  let tail = 0;
  while (tail < shorter && tail < after.length - caret && before[before.length - 1 - tail] === after[after.length - 1 - tail]) tail += 1;
  let head = 0;
  while (head < shorter - tail && before[head] === after[head]) head += 1;
  return { head, tail };
}

function countLineEnds(text) {
  let found = 0;
  for (let at = text.indexOf("\n"); at >= 0; at = text.indexOf("\n", at + 1)) found += 1;
  return found;
}

/** The whole lines whose ends lie between `head` and `tail`. */
function linesEndingIn(text, { head, tail }) {
  const start = text.slice(0, head).lastIndexOf("\n") + 1;
  return text.slice(start, text.length - tail).split("\n").slice(0, -1);
}

/**
 * The line ends of a text in a text area. An end that no edit touches stays as it is. A line that is
 * moved or rewritten keeps its end, and a new line ends like the line in which it was begun.
 */
export class LineEnds {
  constructor(original) {
    const { lines, ends } = splitLines(original);
    /** What the text area holds. */
    this.text = lines.join("\n");
    /** The real end for each LF in `text`. The list is replaced, never changed: `earlier` shares it. */
    this.ends = ends;
    /** The one kind of end that the value has; null if it mixes them, and only then edits are followed. */
    this.onlyEnd = new Set(ends).size > 1 ? null : (ends[0] ?? "\n");
    /** The ends of the lines that were removed, by line: they may be pasted elsewhere. */
    this.removed = new Map();
    /** The ends of each earlier text, by its fingerprint, for undo and redo. */
    this.earlier = new Map();
  }

  /** Follow one edit, after which the text area holds `text`. `fromHistory` is true for undo and redo. */
  edited(text, caret, fromHistory) {
    if (!this.onlyEnd) {
      this.earlier.set(fingerprint(this.text), this.ends);
      const known = fromHistory ? this.earlier.get(fingerprint(text)) : null;
      this.ends = known ?? this.endsAfterEdit(text, caret);
    }
    this.text = text;
  }

  /** The edited text with its real line ends. */
  restore() {
    let at = 0;
    return this.text.replaceAll("\n", () => this.onlyEnd ?? this.ends[at++]);
  }

  /** Whether an edit has left a CR right before an LF, so that two line ends are saved as one CRLF. */
  hasJoinedEnds() {
    return splitLines(this.restore()).ends.length < countLineEnds(this.text);
  }

  endsAfterEdit(text, caret) {
    const span = untouched(this.text, text, caret);
    const oldLines = linesEndingIn(this.text, span);
    const newLines = linesEndingIn(text, span);
    if (!oldLines.length && !newLines.length) return this.ends;
    const first = countLineEnds(text.slice(0, span.head));
    const last = first + oldLines.length;
    const ends = this.ends.slice(0, first);
    const fallback = this.ends[last] ?? this.ends.at(-1) ?? "\n";
    for (const { line, kept, replaced } of this.match(oldLines, this.ends.slice(first, last), newLines)) {
      const end = kept ?? this.removed.get(line)?.pop() ?? replaced ?? fallback;
      // An LF right after a CR would be read as one CRLF, and the new empty line would vanish.
      const merges = !kept && !line && end === "\n" && ends.at(-1) === "\r";
      ends.push(merges ? "\r" : end);
    }
    return ends.concat(this.ends.slice(last));
  }

  /**
   * For each new line `{line, kept, replaced}`: its end if it was there before, else the end of the
   * line in whose place it stands, if any. Records the other old lines in `removed`.
   */
  match(oldLines, oldEnds, newLines) {
    const matches = [];
    const gone = [];
    let next = 0;
    /** The first old line since the last common one that no new line has replaced yet. */
    let vacant = 0;
    for (const [sign, line] of compareLines(oldLines, newLines)) {
      if (sign === "-") {
        gone.push([line, oldEnds[next++]]);
      } else if (sign === "+") {
        matches.push({ line, replaced: vacant < next ? oldEnds[vacant++] : null });
      } else {
        matches.push({ line, kept: oldEnds[next++] });
        vacant = next;
      }
    }
    // Ends are taken from the back of these lists, and equal lines must get theirs in order.
    for (const [line, end] of gone.reverse()) {
      if (!this.removed.has(line)) this.removed.set(line, []);
      this.removed.get(line).push(end);
    }
    return matches;
  }
}

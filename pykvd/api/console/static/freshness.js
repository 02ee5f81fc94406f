// The one rule by which views stay true to the store: after a break, read again.
//
// A view never continues from a revision that it saw before a break. That revision may be compacted,
// and after a restore it may belong to another history, even with the same cluster ID. A view is out
// of date from the break until it has been read again, and the banner says so.

import { announce, contact, isFinal, isFuture, QUICK_TIMEOUT_MS } from "./api.js";

const RETRY_MS = 3000;
/** The shortest time between two reloads of a view, so that a stream which always breaks causes little load. */
const RELOAD_GAP_MS = 1000;

const outdated = new Set();

/** Whether anything on the page may differ from the store. The event "freshness" announces changes. */
export const isOutOfDate = () => Boolean(contact.lost) || outdated.size > 0;

export function setOutOfDate(owner, isStale) {
  if (outdated.has(owner) === isStale) return;
  if (isStale) outdated.add(owner);
  else outdated.delete(owner);
  announce("freshness");
}

/**
 * Say that the page is out of date while a new watch is overdue, as behind a proxy that buffers streams.
 * The watch goes on. Returns the function to call when the server has confirmed it.
 */
export function expectConfirmation(signal) {
  const timer = setTimeout(() => setOutOfDate(signal, true), QUICK_TIMEOUT_MS);
  const stopWaiting = () => {
    clearTimeout(timer);
    setOutOfDate(signal, false);
  };
  signal.addEventListener("abort", stopWaiting);
  return stopWaiting;
}

/** A function that aborts the signal which it has returned before, and returns a new one. All end with `parents`. */
export function signals(...parents) {
  let controller = null;
  return () => {
    controller?.abort();
    controller = new AbortController();
    return AbortSignal.any([...parents, controller.signal]);
  };
}

/**
 * Reads a part of the page, and reads it again after each interruption, until `signal` is aborted.
 *
 * `read(signal)` reads and draws; its signal is aborted when the next read begins. `fail(error)` shows
 * why a read failed. If the error is final, `fail` must remove the old data. The read is retried after
 * other errors, and while its revision lies in the future. A view with `everyMs` is also read that
 * often, while the tab is visible, and one with `afterWrites` when a dialog has written.
 */
export class View {
  constructor({ signal, read, fail, everyMs = null, afterWrites = false }) {
    Object.assign(this, { signal, read, fail, everyMs });
    this.hasData = false;
    this.attempt = null;
    this.timer = 0;
    this.reloadedAt = -Infinity;
    document.addEventListener("interrupted", () => this.reload(), { signal });
    if (afterWrites) document.addEventListener("written", () => this.refresh(), { signal });
    if (everyMs !== null) document.addEventListener("visibilitychange", () => this.reload(), { signal });
    signal.addEventListener("abort", () => {
      this.cancel();
      setOutOfDate(this, false);
    });
  }

  /** Handle a break: the view is out of date until it has been read again. */
  reload() {
    if (this.signal.aborted) return;
    this.cancel();
    setOutOfDate(this, this.hasData);
    const pause = this.reloadedAt + RELOAD_GAP_MS - performance.now();
    this.timer = setTimeout(() => {
      this.reloadedAt = performance.now();
      this.refresh();
    }, pause);
  }

  /** Read now: at first, and after an action of the user. */
  async refresh() {
    this.cancel();
    if (this.signal.aborted || (this.everyMs !== null && document.hidden)) return;
    this.attempt = new AbortController();
    const { signal } = this.attempt;
    let pause = this.everyMs;
    try {
      await this.read(signal);
      signal.throwIfAborted();
      this.hasData = true;
      setOutOfDate(this, false);
    } catch (error) {
      if (signal.aborted) return;
      this.cancel();
      this.fail(error);
      if (isFinal(error)) this.hasData = false;
      if (!isFinal(error) || isFuture(error) || pause !== null) pause = RETRY_MS;
      setOutOfDate(this, this.hasData);
    }
    if (pause !== null) this.timer = setTimeout(() => this.refresh(), pause);
  }

  cancel() {
    clearTimeout(this.timer);
    this.attempt?.abort();
  }
}

/**
 * Show a part of the page that does not follow changes, such as a key's history, now and anew after
 * each interruption. `show(signal)` must remove the old contents at once, and show its own errors.
 */
export function keepShowing(signal, show, { afterWrites } = {}) {
  new View({ signal, read: (attempt) => void show(attempt), afterWrites }).refresh();
}

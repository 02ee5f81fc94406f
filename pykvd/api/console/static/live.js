// Follows ranges of keys with one stream. Hidden pages hold none: without WebSockets, browsers have few connections.

import { isFinal, pair, streamWatch } from "./api.js";
import { expectConfirmation, setOutOfDate, View } from "./freshness.js";

const WATCHERS = 100;
const SETTLE_MS = 150;
/** How long an old stream stays open beside the new one, to deliver its remaining events. */
const OVERLAP_MS = 1000;

/**
 * A view that follows changes between its reads. When its stream breaks, or its tab was hidden, it is
 * read again, and is out of date until the server has confirmed the new stream.
 *
 * `ranges()` tells what to follow, the most important first: `{level, key, range_end}`, where
 * `level.apply` takes events, some of them twice, and `level.revision` is what it was read at.
 * `signal`, `read` and `fail` are those of `View`.
 *
 * A view with `isPast` shows an earlier revision, which only a restore can change. It holds a stream
 * without events, to notice each break.
 */
export class Live {
  constructor({ signal, read, fail, ranges, isPast = false }) {
    Object.assign(this, { signal, ranges, isPast });
    this.current = null;
    /** The open streams, the newest last. */
    this.streams = [];
    this.followed = new Set();
    this.timer = 0;
    /** Whether the levels are from before a break, so that no stream may start from their revisions. */
    this.isBroken = false;
    this.view = new View({
      signal,
      read: async (reading) => {
        await read(reading);
        reading.throwIfAborted();
        this.isBroken = false;
        if (!this.current) this.renew(0);
      },
      fail: (error) => {
        if (isFinal(error)) setOutOfDate(this, false);
        fail(error);
      },
    });
    document.addEventListener("interrupted", () => this.reload(), { signal });
    document.addEventListener("visibilitychange", () => this.ranges().length > 0 && this.reload(), { signal });
    signal.addEventListener("abort", () => {
      this.drop();
      setOutOfDate(this, false);
    });
  }

  /** Read the view now, and follow it from there. */
  refresh() {
    return this.view.refresh();
  }

  /** Handle a break. A hidden tab is read when it becomes visible. */
  reload() {
    if (this.signal.aborted) return;
    this.isBroken = true;
    this.drop();
    setOutOfDate(this, true);
    if (!document.hidden || !this.ranges().length) this.view.reload();
  }

  drop() {
    clearTimeout(this.timer);
    this.end(this.streams.length);
    this.current = null;
    this.followed.clear();
  }

  /** End the oldest streams: without WebSockets, each takes one of the browser's six connections. */
  end(count) {
    for (const each of this.streams.splice(0, Math.max(0, count))) each.abort();
  }

  /** Handle a change of the ranges to follow. */
  renew(delay = SETTLE_MS) {
    clearTimeout(this.timer);
    if (!this.signal.aborted && !this.isBroken) this.timer = setTimeout(() => this.follow(), delay);
  }

  async follow() {
    const ranges = this.ranges().slice(0, this.isPast ? 1 : WATCHERS);
    if (!ranges.length || document.hidden) {
      this.drop();
      setOutOfDate(this, false);
      return;
    }
    // The newest stream may still be starting; then the older ones are still open.
    if (this.streams.length > 1) this.drop();
    const controller = new AbortController();
    this.current = controller;
    this.streams.push(controller);
    // Ranges that the old stream follows start at the current revision; both run for a while.
    const requests = ranges.map(({ level, key, range_end }) => ({
      create_request: {
        key,
        range_end,
        start_revision: this.isPast || this.followed.has(level) ? 0 : level.revision + 1,
        filters: this.isPast ? ["NOPUT", "NODELETE"] : [],
      },
    }));
    const levels = new Map();
    const confirm = expectConfirmation(controller.signal);
    let begun = 0;
    /** All events from before this stream began are delivered by now, by it or by the old stream. */
    const settle = () => {
      if (!this.streams.includes(controller)) return;
      this.end(this.streams.indexOf(controller));
      for (const level of levels.values()) level.revision = Math.max(level.revision, begun);
    };
    const receive = (message) => {
      if (message.canceled) throw new Error("The server has ended a watch.");
      if (message.created) {
        levels.set(message.watch_id ?? "0", ranges[levels.size].level);
        begun ||= Number(message.header.revision);
        if (levels.size === ranges.length) confirm();
        if (levels.size === ranges.length && this.current === controller) {
          this.followed = new Set(levels.values());
          setOutOfDate(this, false);
          setTimeout(settle, OVERLAP_MS);
        }
      }
      for (const event of message.events ?? []) {
        levels.get(message.watch_id ?? "0").apply({ type: event.type ?? "PUT", pair: pair(event.kv) });
      }
    };
    // However a stream ends, by a compaction, a restart or a proxy, changes may be missing from then on.
    await streamWatch(requests, receive, controller.signal).catch(() => {});
    if (!controller.signal.aborted) this.reload();
  }
}

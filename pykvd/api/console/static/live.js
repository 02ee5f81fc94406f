// Follows ranges of keys with one stream. Hidden pages hold none: browsers have few connections.

import { pair, stream } from "./api.js";

const WATCHERS = 100;
const SETTLE_MS = 150;
const RETRY_MS = 2000;
/** How long an old stream stays open beside the new one, to deliver its remaining events. */
const OVERLAP_MS = 1000;

/**
 * `ranges()` tells what to follow, the most important first: `{level, key, range_end}`, where
 * `level.apply` takes events, some of them twice, and `level.revision` is what it was read at.
 * `stale()` is called when changes are lost to compaction.
 */
export class Live {
  constructor(ranges, stale) {
    this.ranges = ranges;
    this.stale = stale;
    this.current = null;
    /** The open streams, the newest last. */
    this.streams = [];
    this.followed = new Set();
    this.timer = 0;
    this.visible = () => this.renew();
    document.addEventListener("visibilitychange", this.visible);
  }

  stop() {
    this.stopped = true;
    clearTimeout(this.timer);
    this.drop();
    document.removeEventListener("visibilitychange", this.visible);
  }

  drop() {
    this.end(this.streams.length);
    this.current = null;
    this.followed.clear();
  }

  /** End the oldest streams: browsers have six connections to a server, and no more. */
  end(count) {
    for (const each of this.streams.splice(0, Math.max(0, count))) each.abort();
  }

  /** Handle a change of the ranges to follow. */
  renew(delay = SETTLE_MS) {
    clearTimeout(this.timer);
    if (document.hidden) this.drop();
    else if (!this.stopped) this.timer = setTimeout(() => this.follow(), delay);
  }

  async follow() {
    const ranges = this.ranges().slice(0, WATCHERS);
    if (!ranges.length) {
      this.drop();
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
        start_revision: this.followed.has(level) ? 0 : level.revision + 1,
      },
    }));
    const levels = new Map();
    let begun = 0;
    let lost = false;
    /** All events from before this stream began are delivered by now, by it or by the old stream. */
    const settle = () => {
      if (!this.streams.includes(controller)) return;
      this.end(this.streams.indexOf(controller));
      for (const level of levels.values()) level.revision = Math.max(level.revision, begun);
    };
    const receive = (message) => {
      if (message.created && !message.canceled) {
        levels.set(message.watch_id ?? "0", ranges[levels.size].level);
        begun ||= Number(message.header.revision);
        if (levels.size === ranges.length) {
          this.followed = new Set(levels.values());
          setTimeout(settle, OVERLAP_MS);
        }
      } else if (message.canceled) {
        lost ||= Boolean(message.compact_revision);
      }
      for (const event of message.events ?? []) {
        levels.get(message.watch_id ?? "0").apply({ type: event.type ?? "PUT", pair: pair(event.kv) });
      }
      if (lost) controller.abort();
    };
    try {
      await stream("watch", requests, receive, controller.signal);
    } catch {
      // The connection is lost or was ended; the signal shows which.
    }
    this.streams = this.streams.filter((each) => each !== controller);
    if (this.stopped || this.current !== controller) return;
    this.followed.clear();
    this.current = null;
    if (lost) this.stale();
    else if (!document.hidden) this.renew(RETRY_MS);
  }
}

/** The places in a lane of a pool, and the order of those who wait for them. */

import { TIMER_MS_MAX } from "./connection.js";
import { BusyError } from "./errors.js";
import type { Bytes } from "./keys.js";

/** Waiters in order of arrival. */
class Line extends Set<() => void> {
  /** Kept, because a new iterator would step over all deleted waiters. */
  readonly unserved = this.values();
}

/**
 * A semaphore. Those who contend for the same key form a line, and the lines take turns. Otherwise
 * a conflict on any other key would wait behind all rivals for a hot one.
 */
export class Places {
  /** No line is empty. */
  readonly #lines = new Map<Bytes, Line>();
  readonly #waitersByKey = new Map<Bytes, number>();

  constructor(private free: number) {}

  tryTake(): boolean {
    if (this.free === 0) return false;
    this.free--;
    return true;
  }

  /** Waits for a place that is released. */
  wait(deadline: number, keys: readonly Bytes[] = []): Promise<void> {
    const [name = ""] = keys.toSorted((a, b) => this.#waiters(b) - this.#waiters(a));
    const line = this.#lines.get(name) ?? new Line();
    this.#lines.set(name, line);
    this.#count(keys, 1);
    return new Promise((resolve, reject) => {
      const leave = () => {
        clearTimeout(timer);
        this.#count(keys, -1);
        line.delete(grant);
        if (line.size === 0) this.#lines.delete(name);
      };
      const grant = () => {
        leave();
        resolve();
      };
      const expire = () => {
        leave();
        const hint = "make fewer calls at once, or raise maxConnections";
        reject(new BusyError(`all connections were busy until the timeout: ${hint}`));
      };
      const leftMs = Math.max(deadline - performance.now(), 0);
      const timer = setTimeout(expire, Math.min(leftMs, TIMER_MS_MAX));
      line.add(grant);
    });
  }

  release(): void {
    for (const [name, line] of this.#lines) {
      this.#lines.delete(name);
      this.#lines.set(name, line);
      line.unserved.next().value?.();
      return;
    }
    this.free++;
  }

  #waiters(key: Bytes): number {
    return this.#waitersByKey.get(key) ?? 0;
  }

  #count(keys: readonly Bytes[], change: number): void {
    for (const key of keys) {
      const count = this.#waiters(key) + change;
      if (count === 0) this.#waitersByKey.delete(key);
      else this.#waitersByKey.set(key, count);
    }
  }
}

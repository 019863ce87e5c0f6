/** What a snapshot or a transaction has read and written, and the requests for that. */

import { nextTick } from "node:process";
import { DeniedError, InvalidError, TooLargeError } from "./errors.js";
import {
  type Bounds,
  type Bytes,
  contains,
  decode,
  encode,
  encodeBounds,
  toBytes,
} from "./keys.js";
import type { Servers } from "./servers.js";

/** Keys of merged gets. Values of 4 KiB then fill the largest response. */
const BATCH_KEYS_MAX = 4000;
/** Servers reserve no more ranges than this. */
const RESERVED_MAX = 64;

/** Whether a commit checks only its writes for conflicts, or also its reads. */
export type Isolation = "snapshot" | "serializable";

export type Atomic = { op: "add" | "min" | "max"; operand: string };

/** Write of a key, with its value in base64 or its operand in decimal. */
export type Mutation = Atomic | { op: "put"; value: string } | { op: "delete" | "put_commit_ts" };

export interface ReadAnswer {
  start_ts: string;
  pairs: { key: string; value: string }[];
  more?: boolean;
}

/** Gets that are sent as one request. */
interface Batch {
  keys: Set<Bytes>;
  stored: Promise<Map<Bytes, Buffer>>;
}

/** What a snapshot, or one attempt of a transaction, has read and written. */
export class State {
  commitTs: bigint | undefined;
  hasEnded = false;
  /** Only the first mutation of a key can be other than atomic. */
  readonly writes = new Map<Bytes, Mutation[]>();
  readonly readKeys = new Set<Bytes>();
  /** For the range of each scan, the part that counts as read. */
  readonly scans = new Map<Bounds, Bounds>();
  #batch: Batch | undefined;

  constructor(
    private readonly servers: Servers,
    public startTs: bigint | undefined,
    /** Undefined for a snapshot, which may live for long and so records no reads. */
    readonly isolation?: Isolation,
  ) {}

  checkOpen(): void {
    if (this.hasEnded) {
      throw new InvalidError("the transaction has ended: await its calls within the body of `run`");
    }
  }

  /** Reads at the start timestamp, which the first answer sets. */
  async read(method: string, fields: object): Promise<[Map<Bytes, Buffer>, boolean]> {
    for (;;) {
      const request = this.servers.request(method, {
        start_ts: this.startTs?.toString(),
        ...fields,
      });
      const answer = await this.servers.call<ReadAnswer>(request);
      this.startTs ??= BigInt(answer.start_ts);
      // Concurrent first requests get different timestamps, and all but one are repeated.
      if (this.startTs !== BigInt(answer.start_ts)) continue;
      const pairs = answer.pairs.map((it) => [toBytes(decode(it.key)), decode(it.value)] as const);
      return [new Map(pairs), answer.more ?? false];
    }
  }

  /** Reads stored values, together with those that are requested before the next I/O. */
  async fetch(keys: Set<Bytes>): Promise<Map<Bytes, Buffer>> {
    let batch = this.#batch;
    if (!batch || batch.keys.size + keys.size > BATCH_KEYS_MAX) batch = this.#startBatch();
    for (const key of keys) batch.keys.add(key);
    try {
      return await batch.stored;
    } catch (error) {
      // The keys of the others may be the reason.
      const isAboutKeys = error instanceof TooLargeError || error instanceof DeniedError;
      if (isAboutKeys && batch.keys.size > keys.size) return this.#get(keys);
      throw error;
    }
  }

  /** Returns the fields of the commit. */
  encode(retry: string | undefined): object {
    const mutations = [];
    for (const [key, own] of this.writes) {
      for (const mutation of own) mutations.push({ key: encode(key), ...mutation });
    }
    const fields = { start_ts: this.startTs?.toString(), mutations, retry };
    if (this.readKeys.size === 0 && this.scans.size === 0) return fields;
    const reads = this.isolation === "serializable" ? this.#allReads() : this.#readAtomicKeys();
    // Under any isolation, a body that takes the first key of a range has to reserve the range.
    const scanned = [...this.scans.keys()].slice(0, RESERVED_MAX).map(encodeBounds);
    return { reads, scanned, ...fields };
  }

  /** Returns some keys that rivals are likely to have too. A scan's start stands for it. */
  contendedKeys(): Bytes[] {
    const keys = [...this.scans.keys()].map((range) => range.start);
    for (const [key, [first]] of this.writes) {
      if (!(first && "operand" in first) || this.readKeys.has(key)) keys.push(key);
    }
    return keys.slice(0, RESERVED_MAX);
  }

  #startBatch(): Batch {
    const keys = new Set<Bytes>();
    // A tick that a microtask asks for follows all other microtasks, however deep their awaits are.
    const due = Promise.resolve().then(() => new Promise((resolve) => nextTick(resolve)));
    const stored = due.then(() => {
      if (this.#batch?.keys === keys) this.#batch = undefined;
      return this.#get(keys);
    });
    this.#batch = { keys, stored };
    return this.#batch;
  }

  async #get(keys: Set<Bytes>): Promise<Map<Bytes, Buffer>> {
    const [stored] = await this.read("get", { keys: [...keys].map(encode) });
    if (this.isolation) for (const key of keys) this.readKeys.add(key);
    return stored;
  }

  #allReads(): object[] {
    const keys = [...this.readKeys].map((key) => ({ key: encode(key) }));
    return [...keys, ...[...this.scans.values()].map(encodeBounds)];
  }

  /** Returns the keys whose atomic operations may rest on what was read of them. */
  #readAtomicKeys(): object[] {
    const ranges = [...this.scans.values()].sort((a, b) => (a.start < b.start ? 1 : -1));
    const atomic = [...this.writes]
      .filter(([, own]) => own[0]?.op !== "put" && own[0]?.op !== "delete")
      .map(([key]) => key);
    const reads = [];
    let range = ranges.pop();
    for (const key of atomic.sort()) {
      while (range?.end && range.end <= key) range = ranges.pop();
      const isRead = this.readKeys.has(key) || (range && contains(range, key));
      if (isRead) reads.push({ key: encode(key) });
    }
    return reads;
  }
}

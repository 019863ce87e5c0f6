/** Reads and buffered writes of snapshots and transactions. */

import { InvalidError } from "./errors.js";
import {
  type Bounds,
  type Bytes,
  boundsOf,
  contains,
  type Data,
  decode,
  encode,
  encodeBounds,
  type KeyRange,
  toBuffer,
  toBytes,
} from "./keys.js";
import type { Servers } from "./servers.js";

/**
 * The first page is short, because a loop that ends early conflicts with all that it has fetched.
 * The others are as long as servers allow.
 */
const FIRST_PAGE_PAIRS = 128;
const PAGE_PAIRS_MAX = 1024;

/** Whether a commit checks only its writes for conflicts, or also its reads. */
export type Isolation = "snapshot" | "serializable";

/** A key and its value. */
export interface Pair {
  key: Buffer;
  value: Buffer;
}

/** Range, direction and most pairs of a scan. */
export interface ScanOptions extends KeyRange {
  reverse?: boolean;
  limit?: number;
}

type Atomic = { op: "add" | "min" | "max"; operand: bigint };

/** Write of a key, with its value in base64. */
type Mutation = Atomic | { op: "put"; value: string } | { op: "delete" | "put_commit_ts" };

interface ReadAnswer {
  start_ts: string;
  pairs: { key: string; value: string }[];
  more?: boolean;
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
      this.checkOpen();
      const request = { ...fields, start_ts: this.startTs };
      const answer = await this.servers.call<ReadAnswer>(method, request);
      this.startTs ??= BigInt(answer.start_ts);
      // Concurrent first reads get different timestamps, and all but one are repeated.
      if (BigInt(this.startTs) !== BigInt(answer.start_ts)) continue;
      const pairs = answer.pairs.map((it) => [toBytes(decode(it.key)), decode(it.value)] as const);
      return [new Map(pairs), answer.more ?? false];
    }
  }

  /** Returns the fields of the commit. */
  encode(): object {
    const mutations = [...this.writes].flatMap(([key, own]) =>
      own.map((mutation) => ({ ...mutation, key: encode(key) })),
    );
    const checked = this.isolation === "serializable" ? this.#allReads() : this.#readAtomicKeys();
    return { start_ts: this.startTs, mutations, ...(checked.reads.length > 0 && checked) };
  }

  #allReads() {
    const keys = [...this.readKeys].map((key) => ({ key: encode(key) }));
    const reads = [...keys, ...[...this.scans.values()].map(encodeBounds)];
    return { reads, scanned: [...this.scans.keys()].map(encodeBounds) };
  }

  /** Returns the keys whose atomic operations may rest on what was read of them. */
  #readAtomicKeys() {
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
    return { reads };
  }
}

/** Reads at one timestamp. They may run concurrently. */
export class Snapshot {
  constructor(protected readonly state: State) {}

  /** Timestamp of the reads; undefined until the first one has chosen it. */
  get startTs(): bigint | undefined {
    return this.state.startTs;
  }

  /** Returns the value of a key; undefined if it is absent. */
  async get(key: Data): Promise<Buffer | undefined> {
    return (await this.getMany([key]))[0];
  }

  /** Returns the decimal number in a key; 0 if it is absent. */
  async getBigInt(key: Data): Promise<bigint> {
    const value = await this.get(key);
    return value ? toBigInt(value) : 0n;
  }

  /** Returns the values of keys in their order, by one request. */
  async getMany(keys: readonly Data[]): Promise<(Buffer | undefined)[]> {
    const { state } = this;
    state.checkOpen();
    const wanted = keys.map(toBytes).map((key) => ({ key, own: state.writes.get(key)?.slice() }));
    const needed = new Set(
      wanted.filter(({ own }) => !own?.[0] || "operand" in own[0]).map(({ key }) => key),
    );
    const [stored] = needed.size ? await state.read("get", { keys: [...needed].map(encode) }) : [];
    if (state.isolation) for (const key of needed) state.readKeys.add(key);
    return wanted.map(({ key, own }) => apply(stored?.get(key), own));
  }

  /** Yields the pairs of a range, merged with the writes from before this call. */
  scan(options: ScanOptions = {}): AsyncGenerator<Pair, void> {
    this.state.checkOpen();
    const range = boundsOf(options);
    const { reverse = false, limit = Infinity } = options;
    if (limit < 0 || Math.floor(limit) !== limit) {
      throw new InvalidError("the limit of a scan is a whole number, and not negative");
    }
    const own = new Map<Bytes, Mutation[]>();
    for (const [key, mutations] of this.state.writes) {
      if (contains(range, key)) own.set(key, mutations.slice());
    }
    return this.#pairs(range, own, reverse, limit);
  }

  /** Fetches the pages of a scan when they are needed. */
  async *#pairs(range: Bounds, own: Map<Bytes, Mutation[]>, reverse: boolean, limit: number) {
    const upTo = (last: Bytes | undefined): Bounds => {
      if (last === undefined) return range;
      return reverse ? { ...range, start: last } : { ...range, end: `${last}\0` };
    };
    let left = limit;
    let rest = range;
    while (left > 0 && contains(rest, rest.start)) {
      // Each own write may hide a stored pair.
      const size = Math.min(rest === range ? FIRST_PAGE_PAIRS : PAGE_PAIRS_MAX, left + own.size);
      const fields = { range: encodeBounds(rest), limit: size, reverse };
      const [stored, more] = await this.state.read("scan", fields);
      let covered = upTo(more ? [...stored.keys()].at(-1) : undefined);
      const written = [...own.keys()].filter((key) => contains(covered, key));
      const keys = [...new Set([...stored.keys(), ...written])].sort();
      const pairs: Pair[] = [];
      for (const key of reverse ? keys.reverse() : keys) {
        const value = apply(stored.get(key), own.get(key));
        own.delete(key);
        if (value) pairs.push({ key: toBuffer(key), value });
        if (pairs.length === left) {
          covered = upTo(key);
          break;
        }
      }
      if (this.state.isolation) this.state.scans.set(range, covered);
      yield* pairs;
      if (covered === range) return;
      left -= pairs.length;
      rest = reverse ? { ...range, end: covered.start } : { ...range, start: covered.end };
    }
  }
}

/** One attempt of `Client.run`. Its writes are buffered until the commit, and it reads them. */
export class Transaction extends Snapshot {
  /** Commit timestamp, once `run` has committed writes. */
  get commitTs(): bigint | undefined {
    return this.state.commitTs;
  }

  /** Sets a key. Text is stored as UTF-8, and a bigint in decimal. */
  put(key: Data, value: Data | bigint): void {
    const data = Buffer.from(typeof value === "bigint" ? value.toString() : value);
    this.#write(key, { op: "put", value: data.toString("base64") });
  }

  /** Removes a key, if it exists. */
  delete(key: Data): void {
    this.#write(key, { op: "delete" });
  }

  /** Adds to a number without reading it. An absent key counts as 0. */
  add(key: Data, operand: bigint): void {
    this.#write(key, { op: "add", operand: checked(operand) });
  }

  /** Lowers a number to the operand without reading it. An absent key takes the operand. */
  min(key: Data, operand: bigint): void {
    this.#write(key, { op: "min", operand: checked(operand) });
  }

  /** Raises a number to the operand without reading it. An absent key takes the operand. */
  max(key: Data, operand: bigint): void {
    this.#write(key, { op: "max", operand: checked(operand) });
  }

  /** Sets a key to the commit timestamp. The transaction cannot read that key any more. */
  putCommitTs(key: Data): void {
    this.#write(key, { op: "put_commit_ts" });
  }

  #write(key: Data, mutation: Mutation): void {
    this.state.checkOpen();
    const earlier = this.state.writes.get(toBytes(key));
    if (earlier && "operand" in mutation) earlier.push(mutation);
    else this.state.writes.set(toBytes(key), [mutation]);
  }
}

function toBigInt(value: Buffer): bigint {
  const text = value.toString("latin1");
  if (/^[+-]?\d{1,20}$/.test(text)) return BigInt(text);
  throw new InvalidError("the value is no decimal number of 64 bits");
}

function checked(number: bigint): bigint {
  if (typeof number === "bigint" && BigInt.asIntN(64, number) === number) return number;
  throw new InvalidError("expected a bigint that fits into 64 bits with a sign");
}

function combine(number: bigint, { op, operand }: Atomic): bigint {
  if (op === "add") return checked(number + operand);
  return (op === "min" ? operand < number : operand > number) ? operand : number;
}

function apply(stored: Buffer | undefined, mutations: Mutation[] = []): Buffer | undefined {
  let value = stored;
  for (const mutation of mutations) {
    if ("operand" in mutation) {
      value = Buffer.from(`${value ? combine(toBigInt(value), mutation) : mutation.operand}`);
    } else if (mutation.op === "put_commit_ts") {
      throw new InvalidError("a commit timestamp can only be read after the commit");
    } else {
      value = mutation.op === "put" ? decode(mutation.value) : undefined;
    }
  }
  return value;
}

/** Reads and buffered writes of snapshots and transactions. */

import { bytes, type Codec, type Value } from "./codec.js";
import { InvalidError } from "./errors.js";
import {
  asBuffer,
  type Bounds,
  type Bytes,
  boundsOf,
  contains,
  type Data,
  decode,
  encodeBounds,
  type Key,
  type KeyRange,
  RANGE_OPTIONS,
  toBuffer,
  toBytes,
} from "./keys.js";
import { checkNoMoreOptions, checkOptions, type OptionTypes, typeName } from "./options.js";
import type { Atomic, Mutation, State } from "./state.js";

/**
 * The first page is short, because a loop that ends early conflicts with all that it has fetched.
 * The others are as long as servers allow.
 */
const FIRST_PAGE_PAIRS = 128;
const PAGE_PAIRS_MAX = 1024;

/** A key and its value. */
export interface Pair<V = Buffer> {
  key: Buffer;
  value: V;
}

/** Range, direction and most pairs of a scan. */
export interface ScanOptions<K extends Key = Data> extends KeyRange<K> {
  reverse?: boolean;
  limit?: number;
}

const SCAN_OPTIONS: OptionTypes<ScanOptions> = {
  ...RANGE_OPTIONS,
  reverse: "boolean",
  limit: "number",
};

/** Reads at one timestamp. Gets that begin together are sent as one request. */
export class Snapshot<V = Buffer> {
  constructor(
    protected readonly state: State,
    protected readonly codec: Codec<V>,
  ) {}

  /** Timestamp of the reads; undefined until the first one has chosen it. */
  get startTs(): bigint | undefined {
    return this.state.startTs;
  }

  /** Returns the value of a key; undefined if it is absent. */
  async get(key: Key, ...none: []): Promise<V | undefined> {
    checkNoMoreOptions("get", none);
    return (await this.getMany([key]))[0];
  }

  /** Returns the decimal number in a key; 0 if it is absent. */
  async getBigInt(key: Key): Promise<bigint> {
    const [value] = await this.#read([key], bytes);
    return value ? toBigInt(value) : 0n;
  }

  /** Returns the values of keys in their order, by one request. */
  getMany(keys: readonly Key[]): Promise<(V | undefined)[]> {
    return this.#read(keys, this.codec);
  }

  /** Yields the pairs of a range, merged with the writes from before this call. */
  scan(options: ScanOptions<Key> = {}, ...none: []): AsyncGenerator<Pair<V>, void> {
    this.state.checkOpen();
    checkNoMoreOptions("scan", none);
    checkOptions("scan", options, SCAN_OPTIONS);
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

  async #read<T>(keys: readonly Key[], codec: Codec<T>): Promise<(T | undefined)[]> {
    const { state } = this;
    state.checkOpen();
    if (!Array.isArray(keys)) throw new InvalidError(`expected an array, not ${typeName(keys)}`);
    const wanted = keys.map(toBytes).map((key) => ({ key, own: state.writes.get(key)?.slice() }));
    const needed = new Set(
      wanted.filter(({ own }) => !own?.[0] || "operand" in own[0]).map(({ key }) => key),
    );
    const stored = needed.size ? await state.fetch(needed) : undefined;
    return wanted.map(({ key, own }) => {
      const value = apply(stored?.get(key), own);
      return value && codec.decode(value);
    });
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
      this.state.checkOpen();
      // Each own write may hide a stored pair.
      const size = Math.min(rest === range ? FIRST_PAGE_PAIRS : PAGE_PAIRS_MAX, left + own.size);
      const fields = { range: encodeBounds(rest), limit: size, reverse };
      const [stored, more] = await this.state.read("scan", fields);
      let covered = upTo(more ? [...stored.keys()].at(-1) : undefined);
      const written = [...own.keys()].filter((key) => contains(covered, key));
      const keys = [...new Set([...stored.keys(), ...written])].sort();
      const pairs: Pair<V>[] = [];
      for (const key of reverse ? keys.reverse() : keys) {
        const value = apply(stored.get(key), own.get(key));
        own.delete(key);
        if (value) pairs.push({ key: toBuffer(key), value: this.codec.decode(value) });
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
export class Transaction<V = Buffer> extends Snapshot<V> {
  /** Commit timestamp, once `run` has committed writes. */
  get commitTs(): bigint | undefined {
    return this.state.commitTs;
  }

  /** Sets a key. */
  put(key: Key, value: Value<V>, ...none: []): void {
    if (none.length > 0) throw new InvalidError("put has no options, and keys do not expire");
    const data = asBuffer(this.codec.encode(value as V));
    if (!data) throw new InvalidError("a codec has to encode a value as a Uint8Array");
    this.#write(key, { op: "put", value: data.toString("base64") });
  }

  /** Removes a key, if it exists. */
  delete(key: Key, ...none: []): void {
    checkNoMoreOptions("delete", none);
    this.#write(key, { op: "delete" });
  }

  /** Adds to a number without reading it. An absent key counts as 0. */
  add(key: Key, operand: bigint | number, ...none: []): void {
    checkNoMoreOptions("add", none);
    this.#write(key, { op: "add", operand: `${checked(operand)}` });
  }

  /** Lowers a number to the operand without reading it. An absent key takes the operand. */
  min(key: Key, operand: bigint | number): void {
    this.#write(key, { op: "min", operand: `${checked(operand)}` });
  }

  /** Raises a number to the operand without reading it. An absent key takes the operand. */
  max(key: Key, operand: bigint | number): void {
    this.#write(key, { op: "max", operand: `${checked(operand)}` });
  }

  /** Sets a key to the commit timestamp. The transaction cannot read that key any more. */
  putCommitTs(key: Key): void {
    this.#write(key, { op: "put_commit_ts" });
  }

  #write(key: Key, mutation: Mutation): void {
    this.state.checkOpen();
    const written = toBytes(key);
    const earlier = this.state.writes.get(written);
    if (earlier && "operand" in mutation) earlier.push(mutation);
    else this.state.writes.set(written, [mutation]);
  }
}

function toBigInt(value: Buffer): bigint {
  const text = value.toString("latin1");
  if (/^[+-]?\d{1,20}$/.test(text)) return BigInt(text);
  throw new InvalidError("the value is no decimal number of 64 bits");
}

function checked(number: bigint | number): bigint {
  if (Number.isSafeInteger(number)) return BigInt(number);
  if (typeof number === "bigint" && BigInt.asIntN(64, number) === number) return number;
  throw new InvalidError("expected a safe integer, or a bigint of 64 bits with a sign");
}

function combine(number: bigint, { op, operand: digits }: Atomic): bigint {
  const operand = BigInt(digits);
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

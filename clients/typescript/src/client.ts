/** The client. */

import { isGeneratorFunction } from "node:util/types";
import { bytes, type Codec, type Value } from "./codec.js";
import { InvalidError } from "./errors.js";
import { type WatchEvent, type WatchOptions, watch } from "./feed.js";
import { decode, type Key, toKey } from "./keys.js";
import { checkNoMoreOptions, checkOptions, checkType, type OptionTypes } from "./options.js";
import { Run, type RunOptions } from "./run.js";
import { type ServerOptions, Servers } from "./servers.js";
import { type ReadAnswer, State } from "./state.js";
import { type Pair, type ScanOptions, Snapshot, Transaction } from "./transaction.js";

/** Settings of a client. */
export interface ClientOptions<V = Buffer> extends ServerOptions {
  /** Form of the values, such as `json`; by default they are bytes. */
  codec?: Codec<V>;
}

const CLIENT_OPTIONS: OptionTypes<ClientOptions> = {
  tls: "object",
  keyspace: "string",
  timeoutMs: "number",
  maxConnections: "number",
  clusterId: "bigint",
  codec: "object",
};

/** Connections to a cluster. Idle ones do not keep the process alive. */
export class Client<V = Buffer> {
  readonly #servers: Servers;
  readonly #codec: Codec<V>;

  /** Takes the addresses of scheduler members or stores, as a list or with commas. */
  constructor(addresses: string | readonly string[], options: ClientOptions<V> = {}) {
    checkOptions("a client", options, CLIENT_OPTIONS);
    this.#servers = new Servers(addresses, options);
    this.#codec = options.codec || (bytes as Codec<unknown> as Codec<V>);
    if (!this.#codec.encode || !this.#codec.decode) {
      throw new InvalidError('a codec has encode and decode: import { json } from "kiva-client"');
    }
  }

  /** Cluster that the client stays with; undefined until a server has named it. */
  get clusterId(): bigint | undefined {
    const { cluster } = this.#servers;
    return cluster === undefined ? undefined : BigInt(cluster);
  }

  /** Returns the current value of a key; undefined if it is absent. */
  async get(key: Key, ...none: []): Promise<V | undefined> {
    checkNoMoreOptions("get", none);
    const request = this.#servers.request("get", { keys: [toKey(key).toString("base64")] });
    const pair = (await this.#servers.call<ReadAnswer>(request)).pairs[0];
    return pair && this.#codec.decode(decode(pair.value));
  }

  /** Returns the current number in a key; 0 if it is absent. */
  getBigInt(key: Key): Promise<bigint> {
    return this.snapshot().getBigInt(key);
  }

  /** Returns the values of keys at one moment, in their order. */
  getMany(keys: readonly Key[]): Promise<(V | undefined)[]> {
    return this.snapshot().getMany(keys);
  }

  /** Yields the pairs of a range at one moment. */
  scan(options: ScanOptions<Key> = {}, ...none: []): AsyncGenerator<Pair<V>, void> {
    return this.snapshot().scan(options, ...none);
  }

  /** Sets a key, in a transaction of its own. */
  put(key: Key, value: Value<V>, ...none: []): Promise<void> {
    return this.run((txn) => txn.put(key, value, ...none));
  }

  /** Removes a key, in a transaction of its own. */
  delete(key: Key, ...none: []): Promise<void> {
    return this.run((txn) => txn.delete(key, ...none));
  }

  /** Adds to a number exactly once, in a transaction of its own. */
  add(key: Key, operand: bigint | number, ...none: []): Promise<void> {
    return this.run((txn) => txn.add(key, operand, ...none));
  }

  /**
   * Runs `body` in a transaction, commits its writes exactly once, and returns its result.
   *
   * The body runs again after a conflict or a failed commit, so it should have no other effects. If
   * it throws, nothing is written.
   */
  async run<T>(
    body: (txn: Transaction<V>) => T | Promise<T>,
    options: RunOptions = {},
  ): Promise<T> {
    const run = new Run(this.#servers, options);
    try {
      for (;;) {
        const result = await body(new Transaction(run.state, this.#codec));
        if (result && isGeneratorFunction(body)) {
          throw new InvalidError("a body cannot yield: return an array instead");
        }
        if (await run.commit()) return result;
      }
    } finally {
      await run.end();
    }
  }

  /** Returns a new timestamp, which sees all acknowledged commits. */
  timestamp(): Promise<bigint> {
    return this.#servers.timestamp();
  }

  /** Returns the data at a timestamp; by default at the time of the first read. */
  snapshot(ts?: bigint): Snapshot<V> {
    if (ts != null) checkType("a timestamp", ts, "bigint");
    return new Snapshot(new State(this.#servers, ts == null ? undefined : BigInt(ts)), this.#codec);
  }

  /** Decides an `UnknownOutcomeError`: the commit timestamp, or undefined for a rollback. */
  settle(startTs: bigint, key: Key): Promise<bigint | undefined> {
    return this.#servers.settle(startTs, key);
  }

  /** Yields each commit in a range once, in commit order, even if servers fail. */
  watch(options: WatchOptions<Key> = {}, ...none: []): AsyncGenerator<WatchEvent<V>, void> {
    checkNoMoreOptions("watch", none);
    return watch(this.#servers, this.#codec, options);
  }

  /** Removes the GC barrier of a watch that will not resume. */
  release(hold: string): Promise<void> {
    return this.#servers.hold(hold, undefined, 0);
  }

  /** Closes the connections, also those of running calls, and refuses further calls. */
  close(): void {
    this.#servers.close();
  }
}

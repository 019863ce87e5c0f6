/** The client, and the attempts of a transaction. */

import {
  ConflictError,
  InvalidError,
  type KivaError,
  UnavailableError,
  UnknownOutcomeError,
} from "./errors.js";
import { type WatchEvent, type WatchOptions, watch } from "./feed.js";
import { type Data, encode, toBuffer, toBytes } from "./keys.js";
import { Backoff, type ClientOptions, Servers } from "./servers.js";
import { type Isolation, Snapshot, State, Transaction } from "./transaction.js";

/** The servers order rivals, and a reservation holds the others up during this pause. */
const CONFLICT_PAUSE_MS_MAX = 50;
/** A reservation expires after some seconds, so a longer wait for its release gains nothing. */
const RELEASE_MS = 1_000;

/** Settings of a transaction. */
export interface RunOptions {
  /** "snapshot" by default. */
  isolation?: Isolation;
}

/** Connections to a cluster. Idle ones do not keep the process alive. */
export class Client {
  readonly #servers: Servers;

  /** Takes the addresses of scheduler members or stores, as a list or with commas. */
  constructor(addresses: string | readonly string[], options: ClientOptions = {}) {
    this.#servers = new Servers(addresses, options);
  }

  /**
   * Runs `body` in a transaction, commits its writes exactly once, and returns its result.
   *
   * The body runs again after a conflict or a failed commit, so it should have no other effects. If
   * it throws, nothing is written.
   */
  async run<T>(body: (txn: Transaction) => T | Promise<T>, options: RunOptions = {}): Promise<T> {
    const { isolation = "snapshot" } = options;
    if (typeof options !== "object" || !["snapshot", "serializable"].includes(isolation)) {
      throw new InvalidError('expected { isolation: "snapshot" } or { isolation: "serializable" }');
    }
    let retry: string | undefined;
    let isReserved = false;
    let backoff: Backoff | undefined;
    try {
      for (;;) {
        isReserved = retry !== undefined;
        const startTs = isReserved ? await this.#begin(retry) : undefined;
        const state = new State(this.#servers, startTs, isolation);
        const began = performance.now();
        let result: T;
        try {
          result = await body(new Transaction(state));
        } finally {
          state.hasEnded = true;
        }
        // A body that runs makes progress.
        if (backoff) backoff.deadline += performance.now() - began;
        const [firstKey] = state.writes.keys();
        if (firstKey === undefined) return result;
        // A commit without a start timestamp could not be settled.
        state.startTs ??= await this.#begin();
        let failure: KivaError;
        try {
          const fields = { ...state.encode(), retry };
          const answer = await this.#servers.call<{ commit_ts: string }>("commit", fields);
          state.commitTs = BigInt(answer.commit_ts);
          isReserved = false;
          return result;
        } catch (error) {
          if (error instanceof UnknownOutcomeError) {
            state.commitTs = await this.#settleOwn(state.startTs, toBuffer(firstKey));
            if (state.commitTs !== undefined) return result;
            const message = `the commit was rolled back after a failure: ${error.message}`;
            failure = new UnavailableError(message, { cause: error });
          } else if (error instanceof ConflictError) {
            retry = error.retry ?? retry;
            failure = error;
          } else if (error instanceof UnavailableError) {
            failure = error;
          } else {
            throw error;
          }
        }
        backoff ??= new Backoff(this.#servers.timeoutMs, CONFLICT_PAUSE_MS_MAX);
        await backoff.pause(failure);
      }
    } finally {
      // The reservation expires if this fails.
      const release = { mutations: [], retry };
      if (isReserved) await this.#servers.callOnce("commit", release, RELEASE_MS).catch(() => {});
    }
  }

  /** Returns a new timestamp, which sees all acknowledged commits. */
  timestamp(): Promise<bigint> {
    return this.#begin();
  }

  /** Returns the data at a timestamp; by default at the time of the first read. */
  snapshot(ts?: bigint): Snapshot {
    return new Snapshot(new State(this.#servers, ts));
  }

  /** Decides an `UnknownOutcomeError`: the commit timestamp, or undefined for a rollback. */
  async settle(startTs: bigint, key: Data): Promise<bigint | undefined> {
    type Answer = { committed: boolean; commit_ts: string };
    const fields = { start_ts: startTs, key: encode(toBytes(key)) };
    const answer = await this.#servers.call<Answer>("settle", fields);
    return answer.committed ? BigInt(answer.commit_ts) : undefined;
  }

  /** Yields each commit in a range once, in commit order, even if servers fail. */
  watch(options: WatchOptions = {}): AsyncGenerator<WatchEvent, void> {
    return watch(this.#servers, options);
  }

  /** Closes the connections, also those of running calls, and refuses further calls. */
  close(): void {
    this.#servers.close();
  }

  async #begin(retry?: string): Promise<bigint> {
    return BigInt((await this.#servers.call<{ start_ts: string }>("begin", { retry })).start_ts);
  }

  async #settleOwn(startTs: bigint, key: Buffer): Promise<bigint | undefined> {
    try {
      return await this.settle(startTs, key);
    } catch (cause) {
      const message = `the commit may have happened; settle it later: ${cause}`;
      throw Object.assign(new UnknownOutcomeError(message, { cause }), { startTs, key });
    }
  }
}

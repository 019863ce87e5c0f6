/** The attempts of a transaction. */

import {
  ConflictError,
  InvalidError,
  type KivaError,
  UnavailableError,
  UnknownOutcomeError,
} from "./errors.js";
import { toBuffer } from "./keys.js";
import { checkOptions } from "./options.js";
import type { Lane } from "./pool.js";
import { Backoff, type Servers } from "./servers.js";
import { type Isolation, State } from "./state.js";

/** The servers order rivals, and a reservation holds the others up during this pause. */
const CONFLICT_PAUSE_MS_MAX = 50;
/** A reservation expires after some seconds, so a longer wait for its release gains nothing. */
const RELEASE_MS = 1_000;

/** Settings of a transaction. */
export interface RunOptions {
  /** "snapshot" by default. */
  isolation?: Isolation;
  /** Time from the call after which no attempt begins; by default the client's timeout. */
  timeoutMs?: number;
}

/** One transaction: the body runs on `state` until `commit` returns true. `end` follows. */
export class Run {
  state: State;
  readonly #deadline: number;
  /** Token of the last conflict. */
  #retry: string | undefined;
  #isReserved = false;
  #backoff: Backoff | undefined;

  constructor(
    private readonly servers: Servers,
    options: RunOptions,
  ) {
    checkOptions("run", options, { isolation: "string", timeoutMs: "number" });
    const isolation = options.isolation ?? "snapshot";
    const timeoutMs = options.timeoutMs ?? servers.timeoutMs;
    if (isolation !== "snapshot" && isolation !== "serializable") {
      throw new InvalidError('the isolation is "snapshot" or "serializable"');
    }
    if (!(timeoutMs >= 0)) throw new InvalidError("the timeout cannot be negative");
    this.state = new State(servers, undefined, isolation);
    this.#deadline = performance.now() + timeoutMs;
  }

  /** Returns false if the attempt has certainly not committed, and another has begun. */
  async commit(): Promise<boolean> {
    const { state, servers } = this;
    state.hasEnded = true;
    if (state.writes.size === 0) return true;
    // A commit without a start timestamp could not be settled.
    state.startTs ??= await servers.timestamp();
    let failure: KivaError;
    try {
      const request = servers.request("commit", state.encode(this.#retry), this.#lane("commits"));
      state.commitTs = BigInt((await servers.call<{ commit_ts: string }>(request)).commit_ts);
      this.#isReserved = false;
      return true;
    } catch (error) {
      if (error instanceof UnknownOutcomeError) {
        state.commitTs = await this.#settle(state.startTs);
        if (state.commitTs !== undefined) return true;
        const message = `the commit was rolled back after a failure: ${error.message}`;
        failure = new UnavailableError(message, { cause: error });
      } else if (error instanceof ConflictError) {
        this.#retry = error.retry ?? this.#retry;
        failure = error;
      } else if (error instanceof UnavailableError) {
        failure = error;
      } else {
        throw error;
      }
    }
    this.#backoff ??= new Backoff(this.#deadline, CONFLICT_PAUSE_MS_MAX);
    await this.#backoff.pause(failure);
    const startTs = this.#retry ? await this.#waitForTurn(failure) : undefined;
    this.state = new State(servers, startTs, state.isolation);
    return false;
  }

  /** Releases the reservation, if no commit has. It expires if that fails. */
  end(): Promise<unknown> | undefined {
    this.state.hasEnded = true;
    if (!this.#isReserved) return undefined;
    const request = this.servers.request("commit", { mutations: [], retry: this.#retry });
    const deadline = performance.now() + RELEASE_MS;
    return this.servers.callOnce({ ...request, deadline, isCutOff: true }).catch(() => {});
  }

  #lane(withoutTurn: Lane): Lane {
    return this.#isReserved ? "others" : withoutTurn;
  }

  /** Returns the next start timestamp, or throws `failure` at the deadline. */
  async #waitForTurn(failure: KivaError): Promise<bigint> {
    const request = this.servers.request("begin", { retry: this.#retry }, this.#lane("turns"));
    if (!this.#isReserved) request.contended = this.state.contendedKeys();
    this.#isReserved = true;
    try {
      return await this.servers.timestamp({ ...request, deadline: this.#deadline, isCutOff: true });
    } catch (cause) {
      throw cause instanceof UnavailableError ? Object.assign(failure, { cause }) : cause;
    }
  }

  async #settle(startTs: bigint): Promise<bigint | undefined> {
    const [first = ""] = this.state.writes.keys();
    const key = toBuffer(first);
    try {
      return await this.servers.settle(startTs, key);
    } catch (cause) {
      const message = `the commit may have happened; settle it later: ${cause}`;
      throw Object.assign(new UnknownOutcomeError(message, { cause }), { startTs, key });
    }
  }
}

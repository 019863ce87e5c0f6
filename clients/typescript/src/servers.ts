/** Calls of the transaction service, with failover. */

import { setTimeout as sleep } from "node:timers/promises";
import type { ConnectionOptions } from "node:tls";
import type { Address, Connection } from "./connection.js";
import {
  BusyError,
  decodeAnswer,
  InvalidError,
  isServerFailure,
  type KivaError,
  NotSentError,
  TooLargeError,
  UnavailableError,
  WrongClusterError,
} from "./errors.js";
import type { Response } from "./http.js";
import { type Bytes, type Key, toKey } from "./keys.js";
import { checkType } from "./options.js";
import { type Lane, Pool } from "./pool.js";

/**
 * Half of it is the silence after which a server is left. That outlasts the ten seconds in which a
 * server gives up by itself, and names the reason.
 */
const TIMEOUT_MS = 30_000;
/** Pauses double from about the time of a commit to a fraction of an election. */
const PAUSE_MS_MIN = 2;
const PAUSE_MS_MAX = 500;
/** Enough to keep a process busy over some milliseconds of latency, and far below 1,024 files. */
const CONNECTIONS_MAX = 64;
/** The servers' limit. Their refusal can be lost, because they close the connection with it. */
const REQUEST_SIZE_MAX = 16 * 1024 * 1024;

/** Settings of the connections of a client. */
export interface ServerOptions {
  /** Enables TLS. Usually `ca`, `cert` and `key`, with the contents of PEM files. */
  tls?: ConnectionOptions;
  /** Name of a keyspace, under API version 2. */
  keyspace?: string;
  /** Time without progress after which an operation fails; 30 seconds by default. */
  timeoutMs?: number;
  /** Most connections, besides one for each watch; 64 by default. */
  maxConnections?: number;
  /** Cluster to stay with; by default the one that answers first. */
  clusterId?: bigint;
}

export interface Request {
  method: string;
  body: string;
  lane: Lane;
  /** Time at which it stops waiting for a connection, and trying further servers. */
  deadline: number;
  /** True if the deadline also ends the wait for an answer. */
  isCutOff: boolean;
  /** Keys for which it waits behind rivals. */
  contended?: Bytes[];
  /** Chosen when it is sent, because the server may fail while it waits. */
  address: Address;
}

/** Growing pauses, until a deadline. */
export class Backoff {
  #pauseMs = PAUSE_MS_MIN;

  constructor(
    private readonly deadline: number,
    private readonly pauseMsMax = PAUSE_MS_MAX,
  ) {}

  /** Waits, or throws `error` if that would end after the deadline. */
  async pause(error: KivaError): Promise<void> {
    this.#pauseMs = Math.min(2 * this.#pauseMs, this.pauseMsMax);
    const pauseMs = (this.#pauseMs * (1 + Math.random())) / 2;
    if (performance.now() + pauseMs >= this.deadline) throw error;
    await sleep(pauseMs);
  }
}

/** The addresses of a client. All calls go to one of them until it fails. */
export class Servers {
  readonly timeoutMs: number;
  readonly addresses: Address[];
  cluster: string | undefined;
  /** End of every body. */
  readonly #common: string;
  readonly #pool: Pool;
  #current: Address;
  #isClosed = false;

  constructor(addresses: string | readonly string[], options: ServerOptions) {
    if (!Array.isArray(addresses)) checkType("an address", addresses, "string");
    const texts = typeof addresses === "string" ? addresses.split(",") : addresses;
    this.addresses = texts.map(parseAddress);
    this.timeoutMs = options.timeoutMs ?? TIMEOUT_MS;
    if (!this.addresses[0] || !(this.timeoutMs > 0)) {
      throw new InvalidError("a client needs an address, and a timeout above zero");
    }
    this.#current = this.addresses[0];
    this.cluster = options.clusterId?.toString();
    const keyspace = options.keyspace || undefined;
    this.#common = JSON.stringify({ encoding: "base64", keyspace }).slice(1);
    this.#pool = new Pool(options.maxConnections ?? CONNECTIONS_MAX, options.tls);
  }

  request(method: string, fields: object, lane: Lane = "others"): Request {
    const own = JSON.stringify(fields);
    const body = (own === "{}" ? "{" : `${own.slice(0, -1)},`) + this.#common;
    if (body.length > REQUEST_SIZE_MAX) {
      throw new TooLargeError(`a request may have ${REQUEST_SIZE_MAX} bytes: send less at once`);
    }
    const deadline = performance.now() + this.timeoutMs;
    return { method, body, lane, deadline, isCutOff: false, address: this.#current };
  }

  /** Moves on from a server that has failed, unless a concurrent call has done that. */
  leave(address: Address): void {
    if (address !== this.#current) return;
    const after = this.addresses.indexOf(address) + 1;
    this.#current = this.addresses[after % this.addresses.length] ?? address;
  }

  /** Tries the servers in turn until the deadline. A commit is executed at most once. */
  async call<T>(request: Request): Promise<T> {
    let failover: Failover | undefined;
    for (;;) {
      try {
        return await this.callOnce(request);
      } catch (error) {
        if (!isServerFailure(error) || error instanceof BusyError) throw error;
        const mayHaveRun = !(error instanceof NotSentError || error instanceof WrongClusterError);
        if (mayHaveRun && request.method === "commit") {
          this.leave(request.address);
          throw error;
        }
        failover ??= new Failover(this, request.deadline);
        await failover.onFailure(request.address, error);
      }
    }
  }

  /** Calls the current server. */
  async callOnce<T>(request: Request): Promise<T> {
    const lane = this.#pool.lanes[request.lane];
    let connection: Connection | undefined;
    let response: Response;
    if (!lane.tryTake()) await lane.wait(request.deadline, request.contended);
    try {
      const message = this.#route(request);
      connection = this.#pool.take(request.address);
      if (!connection.isReady) await connection.connect(this.#silenceMs(request));
      response = connection.send(message, this.#silenceMs(request));
      while (!response.isComplete) await connection.progress();
      if (response.isReusable && connection.isReady) this.#pool.keep(connection);
      else connection.close();
    } catch (error) {
      connection?.close();
      // The other connections are most likely to the same server, and broken too.
      this.#pool.closeIdle();
      throw error;
    } finally {
      lane.release();
    }
    return this.#decode(response, response.takeBody());
  }

  /** Yields the lines of an endless answer, which has a connection outside of the pool. */
  async *lines<T>(request: Request, signal: AbortSignal | undefined): AsyncGenerator<T> {
    signal?.throwIfAborted();
    const message = this.#route(request);
    const connection = this.#pool.open(request.address);
    const close = () => connection.close();
    signal?.addEventListener("abort", close);
    try {
      await connection.connect(this.#silenceMs(request));
      const response = connection.send(message, this.#silenceMs(request));
      let unfinished = "";
      for (;;) {
        if (response.status === 200 && response.body) {
          const lines = response.takeBody().split("\n");
          lines[0] = unfinished + lines[0];
          unfinished = lines.pop() ?? "";
          for (const line of lines) {
            signal?.throwIfAborted();
            yield this.#decode<T>(response, line);
          }
        } else if (response.isComplete) {
          if (response.status !== 200) this.#decode(response, response.body);
          throw new UnavailableError("the server has ended the stream");
        } else {
          await connection.progress();
        }
      }
    } finally {
      signal?.removeEventListener("abort", close);
      close();
    }
  }

  async timestamp(request = this.request("begin", {})): Promise<bigint> {
    return BigInt((await this.call<{ start_ts: string }>(request)).start_ts);
  }

  async settle(startTs: bigint, key: Key): Promise<bigint | undefined> {
    type Answer = { committed: boolean; commit_ts: string };
    checkType("a timestamp", startTs, "bigint");
    const fields = { start_ts: `${startTs}`, key: toKey(key).toString("base64") };
    const answer = await this.call<Answer>(this.request("settle", fields));
    return answer.committed ? BigInt(answer.commit_ts) : undefined;
  }

  /** Sets a GC barrier; removes it with a TTL of zero. */
  async hold(name: string, ts: bigint | undefined, ttlMs: number): Promise<void> {
    const fields = { name, ts: ts?.toString(), ttl_seconds: Math.ceil(ttlMs / 1000) };
    await this.call(this.request("hold", fields));
  }

  close(): void {
    this.#isClosed = true;
    this.#pool.close();
  }

  /** Directs a request to the current server, and returns its message. */
  #route(request: Request): string {
    if (this.#isClosed) throw new InvalidError("the client is closed");
    request.address = this.#current;
    const { method, address, body } = request;
    const cluster = this.cluster ? `kiva-cluster: ${this.cluster}\r\n` : "";
    return (
      `POST /kiva/v1/txn/${method} HTTP/1.1\r\nhost: ${address.text}\r\n${cluster}` +
      `content-type: application/json\r\ncontent-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`
    );
  }

  /** Returns the time without a byte from the server, after which a request has failed. */
  #silenceMs({ isCutOff, deadline }: Request): number {
    const leftMs = isCutOff ? Math.max(deadline - performance.now(), PAUSE_MS_MIN) : Infinity;
    return Math.min(this.timeoutMs / 2, leftMs);
  }

  /** Returns the fields of an answer, or of one of its lines. The first sets the cluster. */
  #decode<T>({ status, cluster }: Response, body: string): T {
    const fields = decodeAnswer<T>(status, body);
    this.cluster ??= cluster;
    if (cluster === undefined || cluster === this.cluster) return fields;
    throw new WrongClusterError(`it belongs to cluster ${cluster}, not ${this.cluster}`);
  }
}

/** Search for a server that serves a call. */
export class Failover {
  readonly #backoff: Backoff;
  readonly #foreign = new Map<Address, KivaError>();

  constructor(
    private readonly servers: Servers,
    deadline: number,
  ) {
    this.#backoff = new Backoff(deadline);
  }

  /** Leaves a server, and pauses before the next. Throws if it is time to stop. */
  async onFailure(address: Address, cause: KivaError): Promise<void> {
    this.servers.leave(address);
    const message = `${address.text}: ${cause.message}`;
    if (cause instanceof WrongClusterError) {
      this.#foreign.set(address, new WrongClusterError(message));
    }
    // A new cluster at one address is the likely reason why the others are dead.
    const [error = new UnavailableError(message, { cause })] = this.#foreign.values();
    if (this.#foreign.size === this.servers.addresses.length) throw error;
    await this.#backoff.pause(error);
  }
}

function parseAddress(given: string): Address {
  checkType("an address", given, "string");
  const text = given.trim();
  const [, name, ip, digits] = /^(?:([\w.-]+)|\[([\da-f:.]+)\]):(\d+)$/i.exec(text) ?? [];
  const host = name ?? ip;
  const port = Number(digits);
  if (host && port > 0 && port < 2 ** 16) return { host, port, text };
  throw new InvalidError(`"${text}" is no address: expected HOST:PORT`);
}

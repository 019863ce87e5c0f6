/** Calls of the transaction service, with failover. */

import http from "node:http";
import https from "node:https";
import { setTimeout as sleep } from "node:timers/promises";
import type { ConnectionOptions } from "node:tls";
import {
  decodeAnswer,
  InvalidError,
  isServerFailure,
  KivaError,
  NotSentError,
  TooLargeError,
  UnavailableError,
  UnknownOutcomeError,
} from "./errors.js";

/**
 * Half of it is the silence after which a server is left. That outlasts the ten seconds in which a
 * server gives up by itself, and names the reason.
 */
const TIMEOUT_MS = 30_000;
/** Node's timers fire at once above this. */
const TIMER_MS_MAX = 2 ** 31 - 1;
/** A host that is down answers nothing, and should not use up the timeout. */
const CONNECT_MS = 3_000;
/** Pauses double from about the time of a commit to a fraction of an election. */
const PAUSE_MS_MIN = 2;
const PAUSE_MS_MAX = 500;
/** The servers' limit. Their refusal can be lost, because they close the connection with it. */
const REQUEST_SIZE_MAX = 16 * 1024 * 1024;

/** Settings of a client. */
export interface ClientOptions {
  /** Enables TLS. Usually `ca`, `cert` and `key`, with the contents of PEM files. */
  tls?: ConnectionOptions;
  /** Name of a keyspace, under API version 2. */
  keyspace?: string;
  /** Time without progress after which an operation fails; 30 seconds by default. */
  timeoutMs?: number;
}

/** Growing pauses, until a deadline. */
export class Backoff {
  deadline: number;
  #pauseMs = PAUSE_MS_MIN;

  constructor(
    timeoutMs: number,
    private readonly pauseMsMax = PAUSE_MS_MAX,
  ) {
    this.deadline = performance.now() + timeoutMs;
  }

  /** Waits, or throws `error` after the deadline. */
  async pause(error: KivaError): Promise<void> {
    if (performance.now() >= this.deadline) throw error;
    this.#pauseMs = Math.min(2 * this.#pauseMs, this.pauseMsMax);
    await sleep((this.#pauseMs * (1 + Math.random())) / 2);
  }
}

/** The addresses of a client. All calls go to one of them until it fails. */
export class Servers {
  readonly timeoutMs: number;
  readonly #addresses: string[];
  readonly #keyspace: string | undefined;
  readonly #agent: http.Agent;
  #current = 0;
  #isClosed = false;

  constructor(addresses: string | readonly string[], options: ClientOptions) {
    const texts = typeof addresses === "string" ? addresses.split(",") : addresses;
    this.#addresses = texts.map((text) => text.trim());
    for (const text of this.#addresses) {
      if (!/^([\w.-]+|\[[\da-f:.]+\]):\d+$/i.test(text) || !URL.canParse(`http://${text}`)) {
        throw new InvalidError(`"${text}" is no address: expected HOST:PORT`);
      }
    }
    this.timeoutMs = options.timeoutMs ?? TIMEOUT_MS;
    if (texts.length === 0 || !(this.timeoutMs > 0)) {
      throw new InvalidError("a client needs an address, and a timeout above zero");
    }
    this.#keyspace = options.keyspace || undefined;
    this.#agent = options.tls
      ? new https.Agent({ ...options.tls, keepAlive: true })
      : new http.Agent({ keepAlive: true });
  }

  get address(): string {
    return this.#addresses[this.#current] as string;
  }

  /** Moves on from a server that has failed, unless a concurrent call has done that. */
  leave(address: string): void {
    if (address === this.address) this.#current = (this.#current + 1) % this.#addresses.length;
  }

  /** Tries the servers in turn until the timeout. A commit is sent at most once. */
  async call<T>(method: string, fields: object): Promise<T> {
    const backoff = new Backoff(this.timeoutMs);
    for (;;) {
      const address = this.address;
      try {
        return await this.callOnce(method, fields);
      } catch (error) {
        if (!isServerFailure(error)) throw error;
        this.leave(address);
        if (method === "commit" && !(error instanceof NotSentError)) throw error;
        await backoff.pause(new UnavailableError(`${address}: ${error.message}`, { cause: error }));
      }
    }
  }

  /** Calls the current server. */
  async callOnce<T>(method: string, fields: object, silenceMs?: number): Promise<T> {
    let body = "";
    for await (const piece of this.stream(method, fields, { silenceMs })) body += piece;
    return decodeAnswer(200, body);
  }

  /** Calls the current server, and yields the pieces of a successful answer as they arrive. */
  async *stream(
    method: string,
    fields: object,
    { silenceMs = this.timeoutMs / 2, signal }: { silenceMs?: number; signal?: AbortSignal },
  ): AsyncGenerator<string> {
    if (this.#isClosed) throw new InvalidError("the client is closed");
    const body = JSON.stringify(
      { ...fields, encoding: "base64", keyspace: this.#keyspace },
      (_, value) => (typeof value === "bigint" ? value.toString() : value),
    );
    if (body.length > REQUEST_SIZE_MAX) {
      throw new TooLargeError(`a request may have ${REQUEST_SIZE_MAX} bytes: send less at once`);
    }
    const isTls = this.#agent instanceof https.Agent;
    const url = `${isTls ? "https" : "http"}://${this.address}/kiva/v1/txn/${method}`;
    const headers = { "content-type": "application/json" };
    const options = { method: "POST", headers, agent: this.#agent, signal };
    const request = (isTls ? https : http).request(url, options);
    let isConnected = false;
    let timer: NodeJS.Timeout | undefined;
    const allow = (ms: number) => {
      clearTimeout(timer);
      timer = setTimeout(() => request.destroy(new Error("timed out")), Math.min(ms, TIMER_MS_MAX));
    };
    const onConnected = () => {
      isConnected = true;
      allow(silenceMs);
    };
    try {
      allow(Math.min(CONNECT_MS, silenceMs));
      request.once("socket", (socket) => {
        if (!socket.connecting) return onConnected();
        socket.once(isTls ? "secureConnect" : "connect", onConnected);
        // NB: if a server answers before it has read the request, Node leaves the failure of the
        // write without a listener, which would end the process.
        socket.on("error", () => {});
      });
      const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
        request.on("error", reject).once("response", resolve).end(body);
      });
      let refusal = "";
      for await (const piece of response.setEncoding("utf8")) {
        // The time that the consumer takes is no silence of the server.
        clearTimeout(timer);
        if (response.statusCode === 200) yield piece;
        else refusal += piece;
        allow(silenceMs);
      }
      if (response.statusCode !== 200) decodeAnswer(response.statusCode ?? 0, refusal);
    } catch (cause) {
      signal?.throwIfAborted();
      if (cause instanceof KivaError) throw cause;
      if (isConnected) throw new UnknownOutcomeError(`no answer: ${cause}`, { cause });
      throw new NotSentError(`cannot connect: ${cause}`, { cause });
    } finally {
      clearTimeout(timer);
    }
  }

  close(): void {
    this.#isClosed = true;
    this.#agent.destroy();
  }
}

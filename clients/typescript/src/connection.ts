/** A socket with one request at a time. */

import net from "node:net";
import tls from "node:tls";
import { type KivaError, NotSentError, UnknownOutcomeError } from "./errors.js";
import { Response } from "./http.js";

/** Node's timers fire at once above this. */
export const TIMER_MS_MAX = 2 ** 31 - 1;
/** A host that is down answers nothing, and should not use up the timeout. */
const CONNECT_MS = 3_000;
/** Bytes that must move within the allowed silence, so that a slow link does not count as dead. */
const PIECE_SIZE = 64 * 1024;

/** Shared by all sockets, because each read is parsed before the next. */
const buffer = Buffer.allocUnsafe(PIECE_SIZE);

export interface Address {
  host: string;
  port: number;
  text: string;
}

/** It reads ahead by about one piece, and keeps the process alive only while it is awaited. */
export class Connection {
  readonly #socket: net.Socket;
  #response = new Response();
  #isConnected = false;
  #isUploading = false;
  #isPaused = false;
  #failure: KivaError | undefined;
  #waiter: (() => void) | undefined;
  #silenceMs = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(
    readonly address: Address,
    security: tls.ConnectionOptions | undefined,
    private readonly onClose: () => void,
  ) {
    const { host, port } = address;
    const onread = { buffer, callback: (size: number) => this.#onData(size) };
    const target = { host, port, onread };
    const servername = net.isIP(host) ? undefined : host;
    this.#socket = security
      ? tls.connect({ servername, ...security, ...target })
      : net.connect(target);
    this.#socket.setNoDelay().on("error", (error) => this.close(error));
    this.#socket.once(security ? "secureConnect" : "connect", () => {
      this.#isConnected = true;
      this.#wake();
    });
    this.#socket.once("end", () => {
      this.#response.end();
      this.close();
    });
  }

  /** True if it can take a request. A server may refuse the last one before its end. */
  get isReady(): boolean {
    return this.#isConnected && !this.#failure && !this.#isUploading;
  }

  async connect(silenceMs: number): Promise<void> {
    this.#allow(Math.min(CONNECT_MS, silenceMs));
    while (!this.#isConnected) await this.progress();
  }

  /** Sends a request, and returns its answer, which has yet to arrive. */
  send(message: string, silenceMs: number): Response {
    this.#response = new Response();
    this.#allow(silenceMs);
    if (message.length <= PIECE_SIZE) this.#socket.write(message);
    else this.#upload(Buffer.from(message));
    return this.#response;
  }

  /** Waits until bytes have moved or the connection has failed. The next call throws that. */
  progress(): Promise<void> {
    if (this.#failure) throw this.#failure;
    if (this.#isPaused) this.#socket.resume();
    this.#isPaused = false;
    this.#timer?.refresh();
    this.#socket.ref();
    return new Promise((resolve) => {
      this.#waiter = resolve;
    });
  }

  close(cause: NodeJS.ErrnoException = new Error("the connection was closed")): void {
    const isPlain = cause.code === "ERR_SSL_WRONG_VERSION_NUMBER";
    const reason = isPlain ? "the server has no TLS: leave out `tls`" : cause.message || cause.code;
    this.#failure ??= this.#isConnected
      ? new UnknownOutcomeError(`no answer: ${reason}`, { cause })
      : new NotSentError(`cannot connect: ${reason}`, { cause });
    clearTimeout(this.#timer);
    this.#wake();
    this.#socket.destroy();
    this.onClose();
  }

  #allow(silenceMs: number): void {
    if (silenceMs === this.#silenceMs) return;
    this.#silenceMs = silenceMs;
    clearTimeout(this.#timer);
    const expire = () => this.#waiter && this.close(new Error("timed out"));
    this.#timer = setTimeout(expire, Math.min(silenceMs, TIMER_MS_MAX)).unref();
  }

  #upload(rest: Buffer): void {
    const isLast = rest.length <= PIECE_SIZE;
    this.#isUploading = !isLast;
    this.#socket.write(rest.subarray(0, PIECE_SIZE), (error) => {
      if (error || isLast) return;
      this.#timer?.refresh();
      // After the next reads, which may bring a refusal.
      setImmediate(() => this.#failure || this.#upload(rest.subarray(PIECE_SIZE)));
    });
  }

  #onData(size: number): boolean {
    const response = this.#response;
    try {
      if (response.isComplete) throw new Error("the server has sent more than its answer");
      response.feed(buffer.toString("latin1", 0, size));
    } catch (error) {
      this.close(error as Error);
    }
    if (!this.#waiter && !response.isComplete && response.body.length > PIECE_SIZE) {
      this.#isPaused = true;
    }
    this.#wake();
    return !this.#isPaused;
  }

  #wake(): void {
    this.#socket.unref();
    this.#waiter?.();
    this.#waiter = undefined;
  }
}

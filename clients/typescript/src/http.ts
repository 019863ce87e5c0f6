/** Answers in HTTP/1.1, without I/O. `node:http` and undici take twice the CPU for a call. */

/** Longest head of an answer or of a chunk. Proxies allow less. */
const HEAD_SIZE_MAX = 64 * 1024;

/**
 * An answer while it arrives. It ends by its length, its last chunk, or with its connection.
 *
 * Its strings have one character for each byte.
 */
export class Response {
  /** Zero until the head has arrived. */
  status = 0;
  cluster: string | undefined;
  body = "";
  isComplete = false;
  isReusable = false;
  #hasChunks = false;
  #isInTrailer = false;
  /** Missing bytes of the body or of its current chunk. */
  #left = Infinity;
  /** Start of a head whose end is missing. */
  #unparsed = "";

  /** Takes the next bytes, and throws if they are malformed. */
  feed(next: string): void {
    let data = this.#unparsed + next;
    this.#unparsed = "";
    while (data && !this.isComplete) {
      if (!this.status) data = this.#readHead(data);
      else if (this.#left > 0) data = this.#readBody(data);
      else data = this.#readChunkHead(data);
    }
    if (data) this.isReusable = false;
  }

  /** Removes what has arrived of the body. */
  takeBody(): string {
    const { body } = this;
    this.body = "";
    return body;
  }

  /** Handles the orderly end of the connection. */
  end(): void {
    if (this.status && this.#left === Infinity) this.isComplete = true;
  }

  #readHead(data: string): string {
    if (!"HTTP/1.".startsWith(data.slice(0, 7))) {
      throw new Error("the server does not speak HTTP/1: check the port, and the option `tls`");
    }
    const end = data.indexOf("\r\n\r\n");
    if (end < 0) return this.#keep(data);
    const head = data.slice(0, end);
    const status = Number(head.slice(9, 12));
    if (status >= 200) {
      this.status = status;
      this.cluster = /\nkiva-cluster:\s*(\d+)/i.exec(head)?.[1];
      this.#hasChunks = /\ntransfer-encoding:/i.test(head);
      const length = /\ncontent-length:\s*(\d+)/i.exec(head)?.[1];
      this.#left = this.#hasChunks ? 0 : Number(length ?? Infinity);
      this.isComplete = this.#left === 0 && !this.#hasChunks;
      const closes = head.startsWith("HTTP/1.0") || /\nconnection:\s*close/i.test(head);
      this.isReusable = this.#left !== Infinity && !closes;
    }
    return data.slice(end + 4);
  }

  #readBody(data: string): string {
    const piece = data.slice(0, this.#left);
    this.body += piece;
    this.#left -= piece.length;
    this.isComplete = this.#left === 0 && !this.#hasChunks;
    return data.slice(piece.length);
  }

  #readChunkHead(data: string): string {
    const end = data.indexOf("\r\n");
    if (end < 0) return this.#keep(data);
    if (this.#isInTrailer) {
      this.isComplete = end === 0;
    } else if (end > 0) {
      this.#left = Number.parseInt(data.slice(0, end), 16);
      if (!(this.#left >= 0)) throw new Error("a chunk has no size");
      this.#isInTrailer = this.#left === 0;
    }
    return data.slice(end + 2);
  }

  #keep(data: string): string {
    if (data.length > HEAD_SIZE_MAX) throw new Error("the head of the answer is too long");
    this.#unparsed = data;
    return "";
  }
}

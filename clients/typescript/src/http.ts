/** Answers in HTTP/1.1, without I/O. `node:http` and undici take twice the CPU for a call. */

/** Longest head of an answer or of a chunk. Proxies allow less. */
const HEAD_SIZE_MAX = 64 * 1024;
/** Heads that are kept in parsed form. They differ only in their date and their length. */
const RECENT_HEADS = 4;

interface Head {
  text: string;
  status: number;
  cluster: string | undefined;
  hasChunks: boolean;
  length: number;
  closes: boolean;
}

const recentHeads: Head[] = [];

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
    const end = data.indexOf("\r\n\r\n");
    if (end < 0 && "HTTP/1.".startsWith(data.slice(0, 7))) return this.#keep(data);
    const head = parseHead(data.slice(0, end));
    if (head.status >= 200) {
      this.status = head.status;
      this.cluster = head.cluster;
      this.#hasChunks = head.hasChunks;
      this.#left = head.hasChunks ? 0 : head.length;
      this.isComplete = this.#left === 0 && !head.hasChunks;
      this.isReusable = this.#left !== Infinity && !head.closes;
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

function parseHead(text: string): Head {
  for (const head of recentHeads) if (head.text === text) return head;
  if (!text.startsWith("HTTP/1.")) {
    throw new Error("the server does not speak HTTP/1: check the port, and the option `tls`");
  }
  const head = {
    text,
    status: Number(text.slice(9, 12)),
    cluster: /\nkiva-cluster:\s*(\d+)/i.exec(text)?.[1],
    hasChunks: /\ntransfer-encoding:/i.test(text),
    length: Number(/\ncontent-length:\s*(\d+)/i.exec(text)?.[1] ?? Infinity),
    closes: text.startsWith("HTTP/1.0") || /\nconnection:\s*close/i.test(text),
  };
  if (recentHeads.unshift(head) > RECENT_HEADS) recentHeads.pop();
  return head;
}

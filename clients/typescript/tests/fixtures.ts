/** A proxy that records calls and injects faults, and the clients of a test. */

import { randomUUID } from "node:crypto";
import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import type { TestContext } from "node:test";
import { Client } from "kiva-client";

/** Returns a variable that clients/check sets. */
export function setting(name: string): string {
  const value = process.env[`KIVA_TEST_${name}`];
  if (!value) throw new Error(`KIVA_TEST_${name} is not set: run clients/check`);
  return value;
}

export const ADDRESSES = setting("ADDRESSES").split(",");

/** Forwards calls to the first server. */
class FaultyProxy {
  readonly server = http.createServer((request, response) => {
    this.#forward(request, response).catch(() => response.destroy());
  });
  readonly methods: string[] = [];
  readonly fields: Record<string, unknown>[] = [];
  /**
   * For each method, what happens to its next calls: "lose request", "lose answer", "silence",
   * "refuse unread", an HTTP status that replaces the answer, or the type of a watch's last line.
   */
  faults: Record<string, string[]> = {};
  connections = 0;
  address = "";

  async start(): Promise<void> {
    this.server.on("connection", () => this.connections++);
    await once(this.server.listen(0, "127.0.0.1"), "listening");
    this.address = `127.0.0.1:${(this.server.address() as AddressInfo).port}`;
  }

  stop(): void {
    this.server.close().closeAllConnections();
  }

  async #forward(request: http.IncomingMessage, response: http.ServerResponse): Promise<unknown> {
    const method = request.url?.split("/").at(-1) ?? "";
    const fault = this.faults[method]?.shift();
    if (fault === "refuse unread") {
      return response.writeHead(429).end(() => request.socket.destroy());
    }
    const body = await text(request);
    this.methods.push(method);
    this.fields.push(JSON.parse(body));
    if (fault === "silence") return;
    if (fault === "lose request") return response.destroy();
    const headers = { "content-type": "application/json" };
    const upstream = http.request(`http://${ADDRESSES[0]}${request.url}`, {
      method: "POST",
      headers,
    });
    const [answer] = (await once(upstream.end(body), "response")) as [http.IncomingMessage];
    response.once("close", () => answer.destroy());
    if (fault === "lose answer") return response.destroy();
    if (Number(fault)) return response.writeHead(Number(fault)).end("from a proxy");
    response.writeHead(answer.statusCode ?? 0);
    for await (const line of createInterface(answer)) {
      // Chunks need not end where lines do.
      response.write(line.slice(0, 9));
      response.write(`${line.slice(9)}\n`);
      if (fault && JSON.parse(line).type === fault) return response.socket?.end();
    }
    return response.end();
  }
}

/** Returns a prefix for a test, a client behind a proxy, and a direct one as its rival. */
export async function setUp(context: TestContext) {
  const proxy = new FaultyProxy();
  await proxy.start();
  context.after(() => proxy.stop());
  const prefix = `test/${randomUUID()}/`;
  const rival = new Client(ADDRESSES);
  const store = (pairs: Record<string, string | bigint>) =>
    rival.run((txn) => {
      for (const [name, value] of Object.entries(pairs)) txn.put(prefix + name, value);
    });
  const stored = async (name: string) => (await rival.snapshot().get(prefix + name))?.toString();
  return { proxy, prefix, client: new Client(proxy.address), rival, store, stored };
}

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

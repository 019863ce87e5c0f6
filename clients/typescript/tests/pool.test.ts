/** Connections under bursts and proxies. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, TooLargeError } from "kiva-client";
import { setting, setUp } from "./fixtures.js";

const numbers = (length: number) => Array.from({ length }, (_, number) => BigInt(number));

test("a burst stays within the bound", async (t) => {
  const { prefix, proxy } = await setUp(t);
  const client = new Client(proxy.address, { maxConnections: 5 });
  await Promise.all(numbers(80).map((it) => client.put(prefix + it, it)));
  const found = await Promise.all(numbers(80).map((it) => client.getBigInt(prefix + it)));
  assert.deepEqual(found, numbers(80));
  assert.ok(proxy.connections <= 5, `${proxy.connections}`);
});

test("commits that wait leave a connection for reads", async (t) => {
  const { prefix, proxy } = await setUp(t);
  const client = new Client(proxy.address, { maxConnections: 3 });
  proxy.faults.commit = Array(3).fill("silence");
  const adds = Promise.allSettled(numbers(3).map(() => client.add(prefix, 1)));
  for (const _ of numbers(3)) assert.equal(await client.getBigInt(prefix), 0n);
  assert.equal(proxy.methods.filter((it) => it === "commit").length, 1);
  client.close();
  await adds;
});

test("concurrent gets are one request, unless that is too large", async (t) => {
  const { client, prefix, proxy, store } = await setUp(t);
  await store({ 1: 1n, 1999: 1999n });
  const read = (count: number) =>
    client.run((txn) => Promise.all(numbers(count).map((it) => txn.getBigInt(prefix + it))));
  assert.deepEqual((await read(2000)).filter(Boolean), [1n, 1999n]);
  assert.deepEqual(proxy.methods, ["get"]);
  proxy.faults.get = ["413"];
  assert.deepEqual(await read(2), [0n, 1n]);
});

test("nginx works with its default settings", async (t) => {
  const { prefix } = await setUp(t);
  const client = new Client(setting("NGINX_ADDRESS"));
  const events = client.watch({ prefix });
  await events.next();
  await client.put(prefix, Buffer.alloc(500_000));
  // Meanwhile the first watch has more unread bytes than it reads ahead.
  const later = client.watch({ prefix });
  for (const _ of numbers(3)) await later.next();
  await later.return();
  for await (const event of events) {
    if (event.type !== "commit") continue;
    assert.deepEqual(event.changes[0]?.value, await client.get(prefix));
    break;
  }
  await assert.rejects(client.put(prefix, Buffer.alloc(5 << 20)), TooLargeError);
  assert.ok((await client.timestamp()) && client.clusterId);
});

test("the rivals for a hot key let others pass", async () => {
  const { Places } = await import(new URL("lane.js", import.meta.resolve("kiva-client")).href);
  const lane = new Places(0);
  const served: bigint[] = [];
  const waits = numbers(100).map(async (number) => {
    await lane.wait(Infinity, [`order ${number}`, number < 99n ? "hot" : "cold"]);
    served.push(number);
  });
  for (const _ of waits) lane.release();
  await Promise.all(waits);
  assert.deepEqual(served.slice(0, 4), [0n, 1n, 99n, 2n]);
});
